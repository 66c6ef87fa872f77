//! Tests invalid input: a load reports all faults with their locations, in bounded time.
#![allow(clippy::unwrap_used)] // in a test a panic is the right reaction

use std::path::Path;
use std::time::{Duration, Instant};

use wharfie_compose::{Faults, LoadOptions, Loaded, Missing, load, variables};

/// A temporary folder of one test.
struct Folder(std::path::PathBuf);

impl Folder {
    fn new(name: &str, files: &[(&str, &[u8])]) -> Self {
        let dir =
            std::env::temp_dir().join(format!("wharfie-faults-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        for (file, content) in files {
            let path = dir.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        Self(dir)
    }

    fn load(&self) -> Result<Loaded, Faults> {
        load(&LoadOptions {
            working_dir: self.0.clone(),
            ..LoadOptions::default()
        })
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn faults(name: &str, text: &str) -> Vec<String> {
    let folder = Folder::new(name, &[("compose.yaml", text.as_bytes())]);
    let faults = folder.load().expect_err("the file has faults");
    faults.0.iter().map(ToString::to_string).collect()
}

/// Runs a function and checks that it does not hang. The limit is far above the normal duration.
fn in_bounded_time<T>(body: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = body();
    assert!(
        start.elapsed() < Duration::from_secs(20),
        "took {:?}",
        start.elapsed()
    );
    result
}

#[test]
fn all_faults_of_a_file_are_reported_in_order() {
    let found = faults(
        "all",
        "services:\n  web:\n    imagee: nginx\n    ports: nope\n    init: maybe\n    networks: [gone]\n  db:\n    image: 5\n    mem_limit: lots\n",
    );
    let starts = [
        "compose.yaml:3:5: unknown attribute `imagee`",
        "compose.yaml:4:12: `services.web.ports` must be a list",
        "compose.yaml:5:11: `services.web.init`",
        "compose.yaml:8:12: `services.db.image` must be a string",
        "compose.yaml:9:16: `services.db.mem_limit`: invalid size",
    ];
    assert_eq!(found.len(), starts.len(), "{found:#?}");
    for (fault, start) in found.iter().zip(starts) {
        assert!(
            fault.starts_with(start),
            "{fault} does not begin with {start}"
        );
    }
}

#[test]
fn all_invalid_references_are_reported_at_once() {
    let found = faults(
        "refs",
        "services:\n  web:\n    image: a\n    networks: [gone]\n    depends_on: [nobody]\n    secrets: [missing]\n  empty: {}\n",
    );
    assert_eq!(found.len(), 4, "{found:#?}");
    assert!(found[0].starts_with("compose.yaml:4:16: service `web` refers to network `gone`"));
    assert!(found[1].starts_with("compose.yaml:5:18: service `web` depends on service `nobody`"));
    assert!(found[2].starts_with("compose.yaml:6:15: service `web` refers to secret `missing`"));
    assert!(
        found[3].starts_with("compose.yaml:7:3: service `empty` has neither `image` nor `build`")
    );
}

#[test]
fn misspelt_attributes_get_a_suggestion() {
    for (attribute, meant) in [
        ("imag: x", "image"),
        ("x-wharfie: {ingress: {hots: a.lan}}", "host"),
    ] {
        let file = format!("services:\n  a:\n    {attribute}\n");
        let folder = Folder::new("help", &[("compose.yaml", file.as_bytes())]);
        let faults = folder.load().unwrap_err();
        assert_eq!(faults.0[0].help, Some(format!("did you mean `{meant}`?")));
    }
}

#[test]
fn callers_can_tell_what_is_missing() {
    let load = |image: &str, env: &str| {
        let file = format!("services:\n  a:\n    image: {image}\n");
        let files = [("compose.yaml", file.as_bytes()), (".env", env.as_bytes())];
        Folder::new("missing", &files).load()
    };
    let missing = |image, env| {
        load(image, env).unwrap_err().0[0]
            .missing
            .as_deref()
            .cloned()
    };
    assert_eq!(
        missing("${TAG:?}", ""),
        Some(Missing::Variable("TAG".to_owned()))
    );
    assert_eq!(
        missing("x", "A=${TAG:?}"),
        Some(Missing::Variable("TAG".to_owned()))
    );
    let lacks_file = missing("x\n    env_file: gone.env", "");
    assert!(matches!(lacks_file, Some(Missing::EnvFile(path)) if path.ends_with("gone.env")));
    assert_eq!(missing("${required variable", ""), None);
    assert_eq!(
        load("x${TAG}", "").unwrap().unset_warnings,
        ["The \"TAG\" variable is not set. Defaulting to a blank string."]
    );
}

#[test]
fn required_variables_and_files() {
    let found = faults("var", "services:\n  a:\n    image: ${TAG:?say which}\n");
    assert_eq!(
        found,
        ["compose.yaml:3:12: required variable TAG is not set: say which"]
    );
    let found = faults(
        "env",
        "services:\n  a:\n    image: x\n    env_file: [gone.env]\n",
    );
    assert!(
        found[0].starts_with("compose.yaml:4:16: env_file")
            && found[0].contains("gone.env not found"),
        "{found:?}"
    );
}

#[test]
fn cycles() {
    let found = faults(
        "cycle",
        "services:\n  a: {image: x, depends_on: [b]}\n  b: {image: x, depends_on: [c]}\n  c: {image: x, depends_on: [a]}\n",
    );
    assert!(
        found[0].contains("dependency cycle: a -> b -> c -> a"),
        "{found:?}"
    );
    let found = faults(
        "extends",
        "services:\n  a: {extends: b}\n  b: {extends: a}\n",
    );
    assert!(found[0].contains("circular reference"), "{found:?}");
    let folder = Folder::new(
        "include",
        &[
            ("compose.yaml", b"include: [b.yaml]\n"),
            ("b.yaml", b"include: [compose.yaml]\n"),
        ],
    );
    assert!(
        folder
            .load()
            .unwrap_err()
            .to_string()
            .contains("include cycle")
    );
    let found = faults("alias", "services: &s\n  a: *s\n");
    assert!(
        found[0].contains("inside the value it stands for"),
        "{found:?}"
    );
}

#[test]
fn broken_text() {
    let folder = Folder::new(
        "utf8",
        &[("compose.yaml", b"services:\n  a: {image: \xff}\n")],
    );
    let fault = folder.load().unwrap_err().to_string();
    assert!(
        fault.starts_with("compose.yaml:2:14: not valid UTF-8"),
        "{fault}"
    );
    let found = faults("tab", "services:\n\ta: {image: x}\n");
    assert!(
        found[0].starts_with("compose.yaml:2:") && found[0].contains("not valid YAML"),
        "{found:?}"
    );
    let found = faults("twice", "services:\n  a: {image: x}\n  a: {image: y}\n");
    assert_eq!(
        found,
        ["compose.yaml:3:3: `a` is already defined on line 2"]
    );
    let found = faults("empty", "");
    assert_eq!(found, ["the compose file is empty"]);
}

/// A text in UTF-16 with a byte-order mark.
fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let units = std::iter::once(0xfeff).chain(text.encode_utf16());
    units.flat_map(bytes).collect()
}

#[test]
fn utf16_is_read_in_both_byte_orders() {
    for (name, bytes) in [
        ("little", u16::to_le_bytes as fn(u16) -> [u8; 2]),
        ("big", u16::to_be_bytes),
    ] {
        let compose = "services:\n  a: {image: \"é😀$TAG\", env_file: a.env}\n";
        let folder = Folder::new(
            name,
            &[
                ("compose.yaml", &utf16(compose, bytes)),
                (".env", &utf16("TAG=ü\n", bytes)),
                ("a.env", &utf16("A=1\r\nB=ß\r\n", bytes)),
            ],
        );
        let service = &folder.load().unwrap().project.services["a"];
        assert_eq!(service.image, "é😀ü");
        assert_eq!(service.environment["B"].as_deref(), Some("ß"));
        let mut broken = utf16("services:\n  ", bytes);
        broken.push(0);
        let folder = Folder::new(name, &[("compose.yaml", &broken)]);
        let fault = folder.load().unwrap_err().to_string();
        assert_eq!(fault, "compose.yaml:2:3: not valid UTF-16");
    }
}

#[test]
fn unset_variables_of_environment_files_warn_once() {
    let folder = Folder::new(
        "unset",
        &[
            (
                "compose.yaml",
                b"services:\n  a: {image: \"a$GONE$GONE\", env_file: a.env}\n  b: {image: \"x$GONE\", env_file: a.env}\n",
            ),
            (".env", b"A=1\nB=$A$NEVER\n"),
            ("a.env", b"C=$B\n\nD=${LOST}$LOST\n"),
        ],
    );
    let folder_name = folder.0.display().to_string() + "/";
    let warnings: Vec<String> = folder
        .load()
        .unwrap()
        .warnings
        .iter()
        .map(|w| w.replace(&folder_name, ""))
        .collect();
    let unset = |name| format!("The \"{name}\" variable is not set. Defaulting to a blank string.");
    assert_eq!(
        warnings,
        [
            format!(".env:2: {}", unset("NEVER")),
            unset("GONE"),
            format!("a.env:3: {}", unset("LOST")),
        ]
    );
}

#[test]
fn mistakes_in_yaml_are_explained() {
    let web = "services:\n  web:\n    image: nginx\n";
    for (name, text, place, answer) in [
        (
            "colon",
            "services:\n  web:\n    image:nginx\n",
            "3:5",
            "write a space after the colon",
        ),
        (
            "colon-last",
            &format!("{web}    user:me\n"),
            "4:9",
            "write a space after the colon",
        ),
        (
            "colon-first",
            "services:\n  web:\n    image:nginx\n    user: me\n",
            "3:10",
            "write a space after the colon",
        ),
        (
            "dash",
            &format!("{web}    ports:\n      -80:80\n"),
            "5:7",
            "write a space after the dash",
        ),
        (
            "quote",
            "services:\n  web:\n    image: \"nginx\n    ports: [\"80:80\"]\n",
            "3:12",
            "the quote opened at 3:12 is not closed",
        ),
        (
            "quote-last",
            &format!("{web}    labels: {{a: 'it''s', b: 'c}}\n"),
            "4:29",
            "the quote opened at 4:29 is not closed",
        ),
        (
            "tab-first",
            "services:\n\tweb: {image: x}\n",
            "2:1",
            "indent with spaces, not tabs",
        ),
        (
            "tab-later",
            &format!("{web}\tuser: me\n"),
            "4:1",
            "indent with spaces, not tabs",
        ),
        (
            "deeper",
            &format!("{web}      user: me\n"),
            "4:7",
            "this line is indented deeper than the one above",
        ),
        (
            "less",
            &format!("{web}   user: me\n"),
            "4:4",
            "indent it like those lines",
        ),
        (
            "top",
            &format!("{web}ports: [80]\n"),
            "4:1",
            "`ports` belongs inside a service",
        ),
        (
            "beside",
            &format!("{web}  ports: [80]\n"),
            "4:10",
            "`ports` belongs inside a service",
        ),
        (
            "default",
            &format!("{web}    user: ${{UID:1000}}\n"),
            "4:11",
            "for a default write `${UID:-1000}`",
        ),
        (
            "second-colon",
            &format!("{web}    command: a: b\n"),
            "4:15",
            "put the value in quotes",
        ),
        (
            "at",
            &format!("{web}    command: @a\n"),
            "4:14",
            "put the value in quotes",
        ),
        (
            "star",
            &format!("{web}    hostname: *.a.b\n"),
            "4:15",
            "put the value in quotes",
        ),
        (
            "bracket",
            &format!("{web}    ports: [\"80:80\"\n    user: me\n"),
            "4:12",
            "the bracket opened at 4:12 is not closed",
        ),
        (
            "behind-quote",
            "services:\n  web:\n    image: nginx's 'x\n    command: \"a\" b\n",
            "4:18",
            "put the value in quotes",
        ),
        (
            "quote-over-lines",
            "services:\n  web:\n    image: \"nginx\n      user: \"me\"\n",
            "3:12",
            "the quote opened at 3:12 is not closed",
        ),
        (
            "mixed",
            &format!("{web}    environment:\n      A: 1\n      - B=2\n"),
            "6:7",
            "write all lines with a dash",
        ),
        (
            "folder",
            &format!("{web}    volumes: [\"data/x:/x\"]\n"),
            "4:15",
            "for a folder write `./data/x`",
        ),
        (
            "no-break",
            &format!("{web}\u{a0}\u{a0}\u{a0}\u{a0}user: me\n"),
            "4:1",
            "the line begins with no-break spaces",
        ),
    ] {
        let folder = Folder::new(name, &[("compose.yaml", text.as_bytes())]);
        let faults = folder.load().expect_err(name);
        let fault = format!("{} {:?}", faults.0[0], faults.0[0].help);
        assert!(
            fault.starts_with(&format!("compose.yaml:{place}: ")) && fault.contains(answer),
            "{name}: {fault}"
        );
        // With lone carriage returns as line ends the locations differ, but the load still fails
        // cleanly.
        let text = text.replace('\n', "\r");
        let folder = Folder::new(name, &[("compose.yaml", text.as_bytes())]);
        folder.load().expect_err(name);
    }
}

#[test]
fn alias_bombs_and_deep_nesting_are_refused() {
    let mut bomb = "x-a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for i in 1..12 {
        let previous = format!("*a{}, ", i - 1).repeat(9);
        bomb += &format!("x-a{i}: &a{i} [{}]\n", previous.trim_end_matches(", "));
    }
    let found = in_bounded_time(|| faults("bomb", &(bomb + "services: {}\n")));
    assert!(
        found[0].contains("aliases expand to more than"),
        "{found:?}"
    );

    let deep = format!("x-a: {}{}\n", "[".repeat(100_000), "]".repeat(100_000));
    let found = in_bounded_time(|| faults("deep", &deep));
    assert_eq!(found.len(), 1, "{found:?}");

    let mut deep = String::from("x-a:\n");
    for i in 1..2000 {
        deep += &format!("{}a:\n", " ".repeat(i));
    }
    let found = in_bounded_time(|| faults("deep-blocks", &deep));
    assert!(
        found[0].contains("levels deep") || found[0].contains("not valid YAML"),
        "{found:?}"
    );
}

#[test]
fn deeply_nested_defaults_are_bounded() {
    let text = format!(
        "services:\n  a:\n    image: \"{}{}\"\n",
        "${A:-".repeat(100_000),
        "}".repeat(100_000)
    );
    let folder = Folder::new("nested", &[("compose.yaml", text.as_bytes())]);
    let fault = folder.load().unwrap_err().to_string();
    assert!(fault.contains("levels deep"), "{fault}");
    let options = LoadOptions {
        working_dir: folder.0.clone(),
        ..LoadOptions::default()
    };
    let names: Vec<String> = variables(&options).unwrap().into_keys().collect();
    assert_eq!(names, ["A"]);
}

#[test]
fn ten_megabytes_are_refused_and_one_is_read() {
    let service =
        "  s0: {image: x, environment: {A: \"0123456789012345678901234567890123456789\"}}\n";
    let text = |bytes: usize| {
        let mut text = String::from("services:\n");
        let mut i = 0;
        while text.len() < bytes {
            text += &service.replace("s0", &format!("s{i}"));
            i += 1;
        }
        text
    };
    let found = in_bounded_time(|| faults("large", &text(10 << 20)));
    assert!(found[0].contains("larger than"), "{found:?}");
    let folder = Folder::new("one", &[("compose.yaml", text(1 << 20).as_bytes())]);
    in_bounded_time(|| {
        folder
            .load()
            .map(|l| l.project.services.len())
            .expect("it is a valid file")
    });
}

#[test]
fn attributes_are_located_in_short_forms_and_included_files() {
    let folder = Folder::new(
        "places",
        &[
            ("compose.yaml", b"include: [sub/b.yaml]\nservices:\n  a:\n    image: x\n    ports:\n      - 80:80\n"),
            ("sub/b.yaml", b"services:\n  b:\n    image: x\n    privileged: true\n"),
        ],
    );
    let loaded = folder.load().unwrap();
    let place = |path: &str| loaded.locate(path).map(|l| (l.file, l.line, l.column));
    let main = Path::new("compose.yaml").to_owned();
    assert_eq!(
        place("services.a.ports[0].published"),
        Some((main.clone(), 6, 9))
    );
    assert_eq!(place("services.a.hostname"), Some((main, 3, 3)));
    assert_eq!(
        place("services.b.privileged"),
        Some((Path::new("sub/b.yaml").to_owned(), 4, 5))
    );
}

#[test]
fn invalid_x_wharfie_settings_are_rejected() {
    let found = faults(
        "x",
        "x-wharfie: {colour: red}\nservices:\n  a: {image: x, x-wharfie: {nope: 1}}\n",
    );
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(
        found[0].starts_with("compose.yaml:1:13: unknown attribute `colour`"),
        "{found:?}"
    );
    let found = faults(
        "y",
        "x-wharfie: {volumes: gone, singleton: 3}\nservices:\n  a: {image: x, x-wharfie: {when-isolated: no}}\n",
    );
    assert_eq!(found.len(), 3, "{found:?}");
    let good = "volumes: fresh, singleton: true, when-isolated: stop, heal: never";
    let file =
        format!("x-wharfie: {{{good}}}\nservices: {{a: {{image: x, x-wharfie: {{{good}}}}}}}\n");
    let folder = Folder::new("z", &[("compose.yaml", file.as_bytes())]);
    folder.load().expect("all settings are valid");
}

#[test]
fn invalid_pods_are_rejected() {
    let found = faults(
        "pods",
        "x-wharfie: {pod: web}
services:
  web: {image: x, deploy: {replicas: 3}}
  alone:
    image: x
    x-wharfie: {pod: alone}
  lost:
    image: x
    x-wharfie: {pod: nobody}
  side:
    image: x
    ports: [90]
    scale: 2
    x-wharfie: {pod: web}
  behind:
    image: x
    networks: [default]
    x-wharfie: {pod: side}
",
    );
    let all = [
        "compose.yaml:1:13: `pod` applies to a single service: set it there",
        "compose.yaml:6:17: service `alone` cannot be its own sidecar: name another service",
        "compose.yaml:9:22: service `lost` depends on service `nobody`, which is not defined",
        "compose.yaml:9:22: service `lost` shares the network of `nobody`, which is not defined",
        "compose.yaml:12:5: service `side` shares the address of its pod: publish its ports at `web`",
        "compose.yaml:14:17: service `side` runs once in each pod: set the number of replicas at `web`",
        "compose.yaml:18:17: service `behind` is a sidecar of `side`, which is a sidecar itself: write `pod: web`",
        "compose.yaml:18:17: service `behind` shares the network of its pod: leave out `networks` and `network_mode`",
    ];
    assert_eq!(found, all);
    let good = "services: {web: {image: x, scale: 3}, side: {image: x, x-wharfie: {pod: web}}}\n";
    let folder = Folder::new("pod", &[("compose.yaml", good.as_bytes())]);
    let side = &folder.load().unwrap().project.services["side"];
    assert_eq!(side.network_mode, "service:web");
    assert!(side.networks.is_empty() && side.depends_on["web"].restart);
}

#[test]
fn pages_for_errors_need_a_service_and_statuses() {
    let found = faults(
        "error-pages",
        "services:
  web:
    image: x
    x-wharfie:
      ingress:
        - {path: /a, error-pages: {status: [404, 500-599], service: web, path: '/{status}'}}
        - {path: /b, error-pages: {status: 200, service: gone, path: /x}}
",
    );
    let starts = [
        "compose.yaml:7:44: \"200\" is not an HTTP error status",
        "compose.yaml:7:49: `error-pages` names service `gone`",
    ];
    assert_eq!(found.len(), starts.len(), "{found:#?}");
    for start in starts {
        assert!(found.iter().any(|f| f.starts_with(start)), "{found:#?}");
    }
}

#[test]
fn invalid_firewall_rules_are_rejected() {
    let found = faults(
        "firewall",
        "services:
  vpn:
    image: x
    x-wharfie:
      firewall:
        default: reject
        egress:
          - {interface: tun0, colour: red}
          - {protocol: tcpp, ports: 53}
          - {cidr: 10.0.0.0/40}
          - {interface: a/b}
          - {interface: fifteen-letters*}
",
    );
    let starts = [
        "compose.yaml:6:18: `services.vpn.x-wharfie.firewall.default` cannot be `reject`",
        "compose.yaml:8:31: unknown attribute `colour`",
        "compose.yaml:9:24: `services.vpn.x-wharfie.firewall.egress[1].protocol` cannot be `tcpp`",
        "compose.yaml:10:20: `services.vpn.x-wharfie.firewall.egress[2].cidr` cannot be `10.0.0.0/40`",
        "compose.yaml:11:25: `services.vpn.x-wharfie.firewall.egress[3].interface` cannot be `a/b`",
        "compose.yaml:12:25: `services.vpn.x-wharfie.firewall.egress[4].interface` cannot be `fifteen-letters*`",
    ];
    assert_eq!(found.len(), starts.len(), "{found:#?}");
    for (fault, start) in found.iter().zip(starts) {
        assert!(
            fault.starts_with(start),
            "{fault} does not begin with {start}"
        );
    }
    let found = faults(
        "firewall-refs",
        "x-wharfie: {firewall: {ingress: [{service: nobody}]}}
services:
  vpn:
    image: x
    x-wharfie:
      firewall:
        egress:
          - {service: [vpn, gone]}
          - {network: nowhere, ports: 0}
          - {cidr: 10.0.0.1, service: vpn}
          - {protocol: icmp, ports: 90-80}
  web:
    image: x
    network_mode: service:vpn
    x-wharfie: {firewall: {}}
",
    );
    let starts = [
        "compose.yaml:1:44: a firewall rule names service `nobody`",
        "compose.yaml:8:29: a firewall rule names service `gone`",
        "compose.yaml:9:23: a firewall rule names network `nowhere`",
        "compose.yaml:9:39: \"0\" is not a port",
        "compose.yaml:10:14: a firewall rule has both `cidr` and `service`",
        "compose.yaml:11:30: a firewall rule has `ports`, but protocol icmp has no ports",
        "compose.yaml:11:37: \"90-80\" is not a port",
        "compose.yaml:15:17: service `web` cannot have a firewall of its own: it shares the network of `vpn`",
    ];
    assert_eq!(found.len(), starts.len(), "{found:#?}");
    for start in starts {
        assert!(
            found.iter().any(|f| f.starts_with(start)),
            "none of {found:#?} begins with {start}"
        );
    }
    // Valid rules.
    let folder = Folder::new(
        "firewall-good",
        &[(
            "compose.yaml",
            b"services:
  vpn:
    image: x
    x-wharfie:
      affinity: client
      firewall:
        default: drop
        log: true
        egress:
          - interface: tun0
          - {protocol: [tcp, udp], ports: [1198, 53]}
          - {protocol: tcp, ports: 22}
        ingress:
          - {protocol: tcp, ports: 8000-8010, network: default, action: accept}
",
        )],
    );
    folder.load().expect("all settings are valid");
}

#[test]
fn endless_files_are_refused() {
    let found = in_bounded_time(|| {
        faults(
            "zero",
            "services:\n  a:\n    image: x\n    env_file: /dev/zero\n",
        )
    });
    assert!(found[0].contains("larger than"), "{found:?}");
}

#[test]
fn mistakes_in_jobs_have_their_place() {
    let labels = "labels:\n      ofelia.job-exec.x.command: ls\n      ofelia.job-exec.x.schedule:";
    for (attribute, place, expected) in [
        (
            "x-wharfie:\n      schedule: 0 25 * * *",
            ":6:17",
            "field 2 (hour) cannot be `25`",
        ),
        (
            "x-wharfie:\n      schedule:\n        name: b\n        cron: 0 0 31 2 *",
            ":8:",
            "never due",
        ),
        (
            "x-wharfie:\n      schedule: {time-zone: Berlin}",
            ":6:",
            "not a time zone",
        ),
        (
            "x-wharfie:\n      schedule: {timeout: -1s}",
            ":6:",
            "cannot be negative",
        ),
        (
            "x-wharfie:\n      schedule: {after: b}",
            ":6:",
            "`b`, which is not a job",
        ),
        (
            "x-wharfie:\n      schedule: [{after: b}, {name: b, after: a}]",
            ":6:",
            "cycle of jobs: a -> b -> a",
        ),
        (
            "x-wharfie:\n      schedule: ['@daily', '@hourly']",
            ":6:",
            "two jobs are called `a`",
        ),
        (
            "x-wharfie:\n      identity: {lifetime: 1m}",
            ":6:",
            "audience",
        ),
        (
            "x-wharfie:\n      identity: {audience: vault, lifetime: 25h}",
            ":6:",
            "from 10s to 24h",
        ),
        (
            "x-wharfie:\n      notify: ops@example.org",
            ":6:",
            "an http:// or https:// URL",
        ),
        (
            "x-wharfie:\n      ingress: {path: /a, rate-limit: {per: 1s}}",
            ":6:",
            "needs `requests`",
        ),
        (
            "x-wharfie:\n      wait-for: {mount: data}",
            ":6:",
            "an absolute path",
        ),
        (&format!("{labels} daily"), ":7:", "is not a schedule"),
        (
            &format!("{labels} '@daily'\n      ofelia.job-exec.x.slack-webhook: x"),
            ":8:",
            "not supported",
        ),
    ] {
        let text = format!(
            "x-wharfie: {{job-labels: ofelia}}\nservices:\n  a:\n    image: x\n    {attribute}\n"
        );
        let found = faults("jobs", &text);
        assert!(
            found.len() == 1 && found[0].contains(place) && found[0].contains(expected),
            "{attribute}: {found:?}"
        );
    }
}

#[test]
fn too_many_tasks_are_refused_at_their_attribute() {
    let service =
        |name: &str, attribute: &str| format!("  {name}:\n    image: a\n    {attribute}\n");
    let refusal = |services: &[String]| {
        let found = faults("tasks", &format!("services:\n{}", services.concat()));
        assert_eq!(found.len(), 1, "{found:?}");
        found.concat()
    };
    let found = refusal(&[service("web", "deploy: {replicas: 2000000000}")]);
    assert!(found.contains("compose.yaml:4:14"), "{found}");
    assert!(
        found.contains("web has 2000000000 tasks, and the limit is 50000"),
        "{found}"
    );

    let found = refusal(&[service("web", "scale: 9223372036854775807")]);
    assert!(found.contains("compose.yaml:4:5"), "{found}");

    let pods = [
        service("side", "x-wharfie: {pod: web}"),
        service("web", "scale: 50000"),
    ];
    let text = format!("services:\n{}", pods.concat());
    Folder::new("most-tasks", &[("compose.yaml", text.as_bytes())])
        .load()
        .unwrap();
    let found = refusal(&[pods.concat(), service("db", "init: true")]);
    assert!(found.contains("compose.yaml:7:5"), "{found}");
    assert!(
        found.contains("stack has 100001 tasks, and the limit is 100000"),
        "{found}"
    );
}

#[test]
fn a_negative_wait_is_refused() {
    let text = "services:\n  web:\n    image: x\n    x-wharfie: {move-after: -5m}\n";
    let found = faults("negative-wait", text).concat();
    assert!(found.contains("cannot be negative"), "{found}");
}

fn warnings(name: &str, text: &str) -> Vec<String> {
    let folder = Folder::new(name, &[("compose.yaml", text.as_bytes())]);
    folder.load().expect("the file has no faults").warnings
}

#[test]
fn settings_without_effect_get_a_warning() {
    let misplaced = "compose.yaml:4:14: `x-wharfie` has no effect in `services.a.deploy`: it belongs directly in a \
                     service, a volume, a secret or a config, or at the top of the file";
    let misspelt =
        |key| format!("compose.yaml:4:5: `{key}` has no effect: did you mean `x-wharfie`?");
    for (attribute, expected) in [
        ("deploy: {x-wharfie: {heal: never}}", Some(misplaced.into())),
        ("x-warfie: {heal: never}", Some(misspelt("x-warfie"))),
        ("x-Wharfie: {heal: never}", Some(misspelt("x-Wharfie"))),
        ("x-wharfie: {heal: never}", None),
        ("x-wharfie2: {heal: never}", None),
        ("x-casaos: {title: a}", None),
    ] {
        let text = format!("services:\n  a:\n    image: x\n    {attribute}\n");
        assert_eq!(warnings("ignored", &text), Vec::from_iter(expected));
    }
}

#[test]
fn jobs_that_ofelia_ran_at_other_times_get_a_warning() {
    let denver = "environment: {TZ: America/Denver}";
    for (ofelia, schedule, expected) in [
        (
            denver,
            "0 0 3 * * *",
            Some("`CRON_TZ=America/Denver 0 0 3 * * *`"),
        ),
        (denver, "CRON_TZ=America/Denver 0 0 3 * * *", None),
        (denver, "@every 1h", None),
        (
            "volumes: ['/etc/localtime:/etc/localtime']",
            "@daily",
            Some("runs in UTC"),
        ),
        (
            "init: true",
            "0 3 * * *",
            Some("as `0 0 3 * * *`, but Ofelia 0.3 as `0 3 * * * *`"),
        ),
        ("init: true", "0 0 3 * * *", None),
    ] {
        let text = format!(
            "x-wharfie: {{job-labels: ofelia}}
services:
  ofelia: {{image: mcuadros/ofelia, {ofelia}}}
  a: {{image: x, labels: {{ofelia.job-exec.x.command: ls, ofelia.job-exec.x.schedule: '{schedule}'}}}}"
        );
        let found = warnings("ofelia", &text);
        assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
        assert!(
            found.concat().contains(expected.unwrap_or_default()),
            "{found:?}"
        );
    }
}

fn with_setting(setting: &str) -> String {
    format!("services:\n  a:\n    image: x:16\n    x-wharfie:\n      {setting}\n")
}

#[test]
fn ordinary_values_mean_what_their_authors_expect() {
    let load = |setting: &str| {
        let folder = Folder::new(
            "ordinary",
            &[("compose.yaml", with_setting(setting).as_bytes())],
        );
        let loaded = folder.load().unwrap();
        (
            loaded.project.services["a"].extensions.clone(),
            loaded.warnings.concat(),
        )
    };
    for (ordinary, exact) in [
        (
            "ingress: https://a.org",
            "ingress: {host: a.org, redirect: https}",
        ),
        ("ingress: [http://a.org/b]", "ingress: a.org/b"),
        (
            "ingress: {host: a.org, redirect: true}",
            "ingress: https://a.org",
        ),
        (
            "updates: {versions: 16, schedule: weekly}",
            "updates: {versions: '16', schedule: '@weekly'}",
        ),
        ("updates: false", "updates: off"),
        ("schedule: daily", "schedule: '@daily'"),
        ("failover: true", "failover: auto"),
        ("backup: /srv/b", "backup: {to: /srv/b}"),
        (
            "notify: {command: cat >>log}",
            "notify: {command: [/bin/sh, -ec, 'cat >>log']}",
        ),
        ("verify: sql 'a > b;'", "verify: [sql, 'a > b;']"),
        ("verify: daily", "verify: [daily]"),
        ("rate: 1k", "rate: 1024"),
    ] {
        assert_eq!(load(ordinary), (load(exact).0, String::new()), "{ordinary}");
    }
    for bare in ["rate: 50", "ingress: {host: a.org, max-body: '50'}"] {
        assert!(
            load(bare).1.contains("is only 50 bytes; write 50m"),
            "{bare}"
        );
    }
    assert_eq!(load("rate: 50b").1, "");
}

#[test]
fn the_error_for_an_unclear_value_shows_a_valid_one() {
    for (setting, valid) in [
        ("every: 60", "such as 5m"),
        ("every: 5min", "such as 5m"),
        ("move-after: 5min", "1m30s"),
        ("updates: true", "`notify`, `auto`"),
        ("updates: {versions: 1.10}", "in quotes"),
        ("heal: true", "auto, always, never"),
        ("backup: nas", "/mnt/backups"),
        ("backup: true", "/mnt/backups"),
        ("ingress: https://", "shop.example.org/cart"),
    ] {
        let found = faults("unclear", &with_setting(setting)).concat();
        assert!(
            found.contains("compose.yaml:5:") && found.contains(valid),
            "{found}"
        );
    }
}

#[test]
fn a_command_fails_with_any_of_its_parts() {
    for (line, succeeds) in [
        ("echo 'a  b' | grep 'a  b'", true),
        ("false || true", true),
        ("false | cat", false),
        ("false; true", false),
    ] {
        let text = with_setting(&format!("before-snapshot: {line}"));
        let loaded = Folder::new("pipe", &[("compose.yaml", text.as_bytes())])
            .load()
            .unwrap();
        let words = &loaded.project.services["a"].extensions["x-wharfie"]["before-snapshot"];
        let mut words = words
            .as_array()
            .unwrap()
            .iter()
            .map(|word| word.as_str().unwrap());
        let output = std::process::Command::new(words.next().unwrap())
            .args(words)
            .output()
            .unwrap();
        assert_eq!(output.status.success(), succeeds, "{line}: {output:?}");
    }
}

#[test]
fn an_override_file_replaces_the_commands_of_settings() {
    for key in [
        "before-rollout",
        "before-snapshot",
        "after-snapshot",
        "verify",
    ] {
        let file = |name: &str| {
            let text =
                format!("services: {{web: {{image: i, x-wharfie: {{{key}: echo {name}}}}}}}");
            (format!("/p/{name}").into(), text)
        };
        let loaded = load(&LoadOptions {
            files: vec!["/p/base".to_owned(), "/p/over".to_owned()],
            file_system: wharfie_compose::FileSystem::Memory([file("base"), file("over")].into()),
            ..LoadOptions::default()
        });
        let settings = &loaded.unwrap().project.services["web"].extensions["x-wharfie"];
        assert_eq!(settings[key], serde_json::json!(["echo", "over"]));
    }
}
