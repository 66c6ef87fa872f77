//! A Traefik's configuration means the same in each of its forms, and no protection is left out in silence.
#![allow(clippy::unwrap_used)] // a panic is how a test fails

use std::path::PathBuf;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use wharfie_core::ingress::Settings;
use wharfie_import::traefik::{
    Files, Takeover, Traefik, is_static, read_acme_json, translate, translate_files,
};

const FLAGS: &str = "--entryPoints.web.address=:80 --entrypoints.web.http.redirections.entrypoint.to=secure
    --entryPoints.secure.address :443 --entryPoints.secure.http.tls --entryPoints.secure.http.middlewares=a@file,b@file
    --providers.docker.exposedByDefault=false --providers.file.directory=/rules";
const YAML: &str = "
entryPoints:
  web: {address: ':80', http: {redirections: {entryPoint: {to: secure}}}}
  secure:
    address: ':443'
    http: {tls: {}, middlewares: [a@file, b@file]}
providers: {docker: {exposedByDefault: false}, file: {directory: /rules}}
";
const TOML: &str = r#"
entryPoints.web = {address = ":80", http.redirections.entryPoint.to = "secure"}
[entryPoints.secure]
address = ":443"
http = {tls = {}, middlewares = ["a@file", "b@file"]}
[providers]
docker.exposedByDefault = false
file.directory = "/rules"
"#;

/// Translates a Traefik on the host's network. Words without a dash in front are flags' values, or variables.
fn take_over(words: &str, texts: &[(&str, &str)]) -> Result<Takeover, String> {
    let is_variable = |word: &&str| word.starts_with(char::is_uppercase);
    let (variables, flags): (Vec<_>, Vec<_>) = words.split_whitespace().partition(is_variable);
    let variables = variables.iter().filter_map(|line| line.split_once('='));
    let traefik = Traefik {
        arguments: flags.into_iter().map(str::to_owned).collect(),
        variables: variables.map(|(k, v)| (k.into(), v.into())).collect(),
        directory: "/".into(),
        ..Traefik::default()
    };
    let mut files = Files::default();
    loop {
        let result = translate(&traefik, &files, &Settings::default());
        let missing = files.take_missing();
        if missing.is_empty() {
            return result;
        }
        for path in missing {
            let all = texts
                .iter()
                .map(|&(name, text)| (PathBuf::from(name), text.into()));
            let below = all.filter(|(name, _)| name.starts_with(&path)).collect();
            files.insert(path, Ok(below));
        }
    }
}

#[test]
fn flags_variables_and_files_mean_the_same() {
    let expected = take_over(FLAGS, &[]).unwrap();
    let entry = &expected.setup.entry_points["secure"];
    assert_eq!(entry.middlewares, ["a@file", "b@file"]);
    assert!(!entry.tls.is_empty() && expected.setup.entry_points["web"].redirect.is_some());
    let variables = "TRAEFIK_ENTRYPOINTS_WEB_ADDRESS=:80 TRAEFIK_ENTRYPOINTS_SECURE_ADDRESS=:443
        TRAEFIK_ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_TO=secure TRAEFIK_ENTRYPOINTS_SECURE_HTTP_TLS=true
        TRAEFIK_ENTRYPOINTS_SECURE_HTTP_MIDDLEWARES=a@file,b@file TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT=false
        TRAEFIK_PROVIDERS_FILE_DIRECTORY=/rules";
    let from_windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let mut all = vec![take_over(variables, &[])];
    for (name, text) in [("/etc/traefik/traefik.yml", YAML), ("/traefik.toml", TOML)] {
        all.push(take_over("", &[(name, text)]));
        all.push(take_over("", &[(name, &from_windows(text))]));
    }
    for taken in all.into_iter().map(Result::unwrap) {
        assert_eq!(taken.setup, expected.setup, "{}", taken.taken[0]);
        assert_eq!(taken.settings, expected.settings);
    }
}

#[test]
fn the_variables_of_the_default_rule_are_kept() {
    let rule = "providers: {docker: {exposedByDefault: false, defaultRule: 'Host(`{{ .Name }}.{{ env \"DOMAIN\" }}`)'}}";
    let taken = take_over("DOMAIN=a.org TOKEN=secret", &[("/traefik.yml", rule)]).unwrap();
    assert!(
        !taken.gaps.concat().contains("defaultRule"),
        "{:?}",
        taken.gaps
    );
    assert_eq!(
        taken.setup.variables,
        [("DOMAIN".to_owned(), "a.org".to_owned())].into()
    );
}

#[test]
fn what_may_protect_a_site_is_a_gap() {
    let rules = ("/rules/a.yml", "http: {middlewares: {a: {compress: {}}}}");
    assert_eq!(take_over(FLAGS, &[rules]).unwrap().gaps, [""; 0]);
    let dns = "--certificatesResolvers.r.acme.dnsChallenge.provider=exec";
    for (more, file, gap) in [
        (
            "--entryPoints.lan.address=10.0.0.1:81",
            "",
            "only at 10.0.0.1",
        ),
        ("--entryPoints.web.forwardedHeaders.insecure", "", "--trust"),
        ("--providers.redis.endpoints=a:1", "", "providers.redis"),
        ("--providers.docker.constraints=Tag(`a`)", "", "constraints"),
        (dns, "", "--acme-dns command:"),
        (&dns.replace("exec", "ovh"), "", "--acme-credentials"),
        (
            "--entryPoints.lb.address=:81 --entryPoints.lb.proxyProtocol.trustedIPs=0.0.0.0/0",
            "",
            "secure would believe",
        ),
        (
            "--certificatesResolvers.r.acme.caServer=https://step-ca:9000/x --certificatesResolvers.r.acme.tlsChallenge",
            "",
            "reach step-ca",
        ),
        ("", "http: [", "/rules/b.yml"),
        ("", "{{ range until 2 }}{{ end }}", "/rules/b.yml"),
    ] {
        let files = [rules, ("/rules/b.yml", file)];
        let gaps = take_over(&format!("{FLAGS} {more}"), &files).unwrap().gaps;
        assert!(gaps.iter().any(|g| g.contains(gap)), "{gap}: {gaps:?}");
    }
}

#[test]
fn a_malformed_static_file_is_known_as_one_and_names_its_line() {
    for (name, text, line) in [
        ("/traefik.yml", YAML.replace("':443'", "':443' x"), 5),
        ("/traefik.toml", TOML.replace("\":443\"", ":443"), 4),
    ] {
        assert!(is_static(name.as_ref(), &text), "{name}");
        let why = take_over("", &[(name, &text)]).unwrap_err();
        assert!(why.starts_with(&format!("{name}: line {line}: ")), "{why}");
    }
    for (name, text) in [
        (
            "a.yml",
            "http:\n  routers:\n    a:\n      entryPoints: [{{ env \"A\" }}",
        ),
        (
            "a.toml",
            "[http.routers.a]\nentryPoints = [{{ env \"A\" }}]",
        ),
    ] {
        assert!(!is_static(name.as_ref(), text), "{name}");
    }
}

#[test]
fn files_above_a_limit_name_it() {
    let many = String::from_iter((0..100_001).map(|n| format!("a{n} = 1\n")));
    let large = format!("a = '{}'", "x".repeat(2 << 20));
    for (text, limit) in [(many, "limit of 100000 values"), (large, "limit of 2 MiB")] {
        let gaps = take_over(FLAGS, &[("/rules/a.toml", &text)]).unwrap().gaps;
        assert!(gaps.iter().any(|gap| gap.contains(limit)), "{gaps:?}");
    }
}

#[test]
fn files_of_the_host_replace_those_of_the_container() {
    let mut before = take_over(
        FLAGS,
        &[("/rules/a.yml", "http: {routers: {admin: {rule: x}}}")],
    )
    .unwrap();
    before.setup.mounts = [("/etc/auth".into(), "/srv/auth".into())].into();
    let mut files = Files::default();
    let rules = "http: {middlewares: {a: {basicAuth: {usersFile: /etc/auth/users}}}}";
    for (path, text) in [("/srv/b.yml", rules), ("/srv/auth/users", "ann:x")] {
        files.insert(path.into(), Ok([(path.into(), text.into())].into()));
    }
    let after = translate_files(
        &Traefik::default(),
        &files,
        "/srv/b.yml".as_ref(),
        (&before.settings, &before.setup),
    );
    assert_eq!(after.setup.files["/etc/auth/users"], "ann:x");
    assert_eq!(
        after.gaps,
        ["http.routers.admin is in none of these files, and would be removed"]
    );
}

#[test]
fn credentials_are_taken_and_not_shown() {
    let words = "--certificatesResolvers.r.acme.dnsChallenge.provider=cloudflare CF_DNS_API_TOKEN_FILE=/token";
    let taken = take_over(words, &[("/token", "t0ken\n")]).unwrap();
    assert_eq!(taken.credentials["CF_DNS_API_TOKEN"], "t0ken");
    let shown = (
        taken.taken,
        taken.notes,
        taken.gaps,
        taken.settings,
        taken.setup,
    );
    assert!(!format!("{shown:?}").contains("t0ken"));
}

#[test]
fn other_providers_keep_their_variables_for_lego() {
    let words = "--certificatesResolvers.r.acme.dnsChallenge.provider=route53 AWS_REGION=eu AWS_SHARED_CREDENTIALS_FILE=/aws
        LEGO_DISABLE_CNAME_SUPPORT=true DB_PASSWORD=other";
    let taken = take_over(words, &[("/aws", "[default]")]).unwrap();
    assert_eq!(
        taken.settings.acme.unwrap().lego_provider(),
        Some("route53")
    );
    assert_eq!(
        Vec::from_iter(taken.credentials.iter().map(|(k, v)| format!("{k}={v}"))),
        [
            "AWS_REGION=eu",
            "LEGO_DISABLE_CNAME_SUPPORT=true",
            "file:AWS_SHARED_CREDENTIALS_FILE=[default]"
        ]
    );
}

#[test]
fn certificates_of_traefik_are_read() {
    let certificate = |domain: &str| {
        format!(r#"{{{domain}, "certificate": "Q0VSVA==", "key": "S0VZ", "Store": "default"}}"#)
    };
    let new = format!(
        r#"{{"le": {{"Account": {{}}, "Certificates": [{}]}}, "other": {{"Certificates": null}}}}"#,
        certificate(r#""domain": {"main": "A.org", "sans": ["b.org"]}"#)
    );
    let found = read_acme_json(&format!("\u{feff}{new}")).unwrap();
    assert_eq!(
        (found[0].name.as_str(), found[0].pem.as_str()),
        ("a.org", "CERT\nKEY")
    );
    let old = r#"{"Certificates": [{"Domain": {"Main": "a.org"}, "Certificate": "Q0VSVA==", "Key": "S0VZ"}]}"#;
    assert_eq!(read_acme_json(old).unwrap().len(), 1);
    for (text, why) in [
        ("{}", "it has no certificates"),
        ("[1", "it is not valid JSON"),
        (r#"{"Certificates": [{"domain": {}}]}"#, "cannot be read"),
    ] {
        let refused = read_acme_json(text).unwrap_err();
        assert!(refused.contains(why), "{refused}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(43), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_file_of_the_provider_changes_no_setting(
        is_toml in any::<bool>(),
        at in any::<prop::sample::Index>(),
        damage in "(\\PC|[\n\\[\\]{}\"'.:=&*]|\\{\\{ env \"A\" \\}\\}){1,6}",
    ) {
        let (name, text) = if is_toml { ("/rules/a.toml", TOML) } else { ("/rules/a.yml", YAML) };
        let mut text = text.to_owned();
        text.insert_str(at.index(text.len()), &damage);
        let (clean, damaged) = (take_over(FLAGS, &[]).unwrap(), take_over(FLAGS, &[(name, &text)]).unwrap());
        prop_assert_eq!(damaged.settings, clean.settings);
        prop_assert_eq!(damaged.setup.entry_points, clean.setup.entry_points);
    }
}
