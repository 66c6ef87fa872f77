//! Properties of all that the gateway parses, for the fuzzer and for a seeded test.

use serde_json::Value;

use crate::check::references::References;
use crate::check::{host_access_of, redact, shape};
use crate::filters::Filters;
use crate::relay::Frames;
use crate::target::{Query, encode, parse_path};
use crate::{routes, splice};

/// Reads bytes in each way that the gateway does.
///
/// # Panics
/// A property does not hold.
pub fn check(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok((_, path)) = parse_path(&text) {
        for (route, name) in ["GET", "POST", "DELETE"]
            .iter()
            .filter_map(|method| routes::find(method, &path))
        {
            assert_eq!(
                route.path_of(name),
                path,
                "an Engine gets the path that was checked"
            );
            assert!(!encode(&path).contains(['?', '#', ' ']));
        }
    }
    if let Ok(query) = Query::parse(&text) {
        assert_eq!(
            Query::parse(query.to_string().trim_start_matches('?')).as_ref(),
            Ok(&query)
        );
    }
    if let Ok(mut body) = serde_json::from_slice::<Value>(bytes) {
        if let Ok(cleaned) = shape::clean(&body, shape::CREATE) {
            assert_eq!(shape::clean(&cleaned, shape::CREATE).as_ref(), Ok(&cleaned));
            assert!(
                !References::of(&cleaned).has_host_paths
                    && cleaned["HostConfig"].get("Privileged").is_none()
            );
        }
        if let Ok(filters) = Filters::of(&Query::default().with("filters", text.as_ref())) {
            filters.admit_event(&body);
        }
        let _ = (host_access_of(&body), References::of(&body));
        redact::container(&mut body);
    }
    if let Ok(listed) = splice::read(bytes, "node") {
        let written = splice::write(&listed);
        assert_eq!(
            serde_json::from_str::<Vec<serde::de::IgnoredAny>>(&written)
                .map(|all| all.len())
                .ok(),
            Some(listed.len())
        );
    }
    let mut frames = Frames::default();
    frames.pass(bytes);
    frames.error("failed");
}

#[test]
fn random_mixtures_of_valid_parts_keep_the_properties() {
    use rand::{RngExt, SeedableRng};
    let seeds = [
        "/v1.41/containers/a%2Fb/json",
        "/images/host:5000/a@sha256:1/push",
        "t=a&filters=%7B%7D&x=+;",
        r#"{"Image":"a","HostConfig":{"Binds":["a:/b"],"privileged":false,"Mounts":[{"Type":"volume","Source":"a"}]}}"#,
        r#"{"label":["a=b"],"event":{"die":true}}"#,
        r#"[{"Names":["/ä"],"Labels":{"a":"b"},"Created":1},{"Labels":{},"Names":["/ä"]},{"Labels":{}}]"#,
    ];
    let parts = [
        "/",
        "..",
        "%",
        "%2e",
        "\"",
        "{}",
        "[]",
        "null",
        "true",
        ":",
        ",",
        "ä",
        "\"/x:/y\",",
        "\"Labels\":{},",
        " ",
    ];
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    for round in 0..20_000 {
        let mut bytes = seeds[round % seeds.len()].as_bytes().to_vec();
        for _ in 0..random.random_range(0..3) {
            let at = random.random_range(0..=bytes.len());
            let end = (at + random.random_range(0..6)).min(bytes.len());
            bytes.splice(at..end, parts[random.random_range(0..parts.len())].bytes());
        }
        check(&bytes);
    }
}
