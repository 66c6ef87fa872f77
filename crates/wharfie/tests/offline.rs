//! Commands that need no Engine (`config`, `version`, `completion`), usage errors, and their exit codes.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

/// A directory of its own, removed on drop.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let path =
            std::env::temp_dir().join(format!("wharfie-offline-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a folder can be made");
        Self(path)
    }

    fn wharfie(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("the binary runs")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wharfie"));
        command
            .args(args)
            .current_dir(&self.0)
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("HOME", "/root")]);
        command
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0); // best effort: it is in the temporary directory
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn every_fault_is_shown_with_its_position_and_source_line() {
    let folder = Folder::new("faults");
    std::fs::write(
        folder.0.join("compose.yaml"),
        "services:\n  web:\n    image: a\n    colour: red\n    ports: [x]\n",
    )
    .expect("written");
    let output = folder.wharfie(&["config"]);
    let text = stderr(&output);
    assert_eq!(output.status.code(), Some(2), "{text}");
    for part in [
        "compose.yaml:4:5",
        "colour: red",
        "compose.yaml:5:13",
        "ports: [x]",
        "2 errors",
    ] {
        assert!(text.contains(part), "{part} is not in:\n{text}");
    }
    assert!(
        !text.contains('\x1b'),
        "colours outside a terminal:\n{text}"
    );
}

#[test]
fn usage_errors_exit_with_2() {
    let folder = Folder::new("usage");
    std::fs::write(
        folder.0.join("compose.yaml"),
        "services: {web: {image: a}}\n",
    )
    .expect("written");
    for args in [
        &["nope"][..],
        &["config", "--nope"],
        &["config", "--services", "--images"],
        &["config", "--hash", "web", "--no-interpolate"],
        &["config", "nope"],
        &["config", "--hash", "nope"],
        &["-f", "missing.yaml", "config"],
        &["-p", "Not Valid", "config"],
        &["completion", "nope"],
    ] {
        let output = folder.wharfie(args);
        assert_eq!(
            output.status.code(),
            Some(2),
            "{args:?}: {}",
            stderr(&output)
        );
        assert!(
            !output.stderr.is_empty() && output.stdout.is_empty(),
            "{args:?}"
        );
    }
}

#[test]
fn a_missing_compose_file_is_reported_with_advice() {
    let folder = Folder::new("none");
    let output = folder.wharfie(&["config"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("-f"), "{}", stderr(&output));
}

#[test]
fn config_reads_standard_input_and_writes_to_a_file() {
    let folder = Folder::new("stdin");
    let mut child = folder
        .command(&["-p", "x", "-f", "-", "config", "-o", "out.yaml"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    child
        .stdin
        .take()
        .expect("piped")
        .write_all(b"services: {web: {image: a}}\n")
        .expect("written");
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success() && output.stdout.is_empty());
    let text = std::fs::read_to_string(folder.0.join("out.yaml")).expect("written");
    assert!(text.starts_with("name: x\n"), "{text}");
}

#[test]
fn config_shows_services_that_are_named_like_its_commands() {
    let folder = Folder::new("named");
    let compose = "services:\n  ls: {image: a}\n  rm: {image: b}\n";
    std::fs::write(folder.0.join("compose.yaml"), compose).expect("written");
    for (service, image) in [("ls", "image: a"), ("rm", "image: b")] {
        let output = folder.wharfie(&["config", service]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(image), "{text}{}", stderr(&output));
    }
    let output = folder.wharfie(&["config", "create"]);
    assert_eq!(output.status.code(), Some(2), "{}", stderr(&output));
}

#[test]
fn a_closed_pipe_is_no_error() {
    let folder = Folder::new("pipe");
    let mut child = folder
        .command(&["completion", "bash"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(
        (output.status.code(), stderr(&output)),
        (Some(0), String::new())
    );
}

#[test]
fn version_and_completion_need_no_engine() {
    let folder = Folder::new("version");
    let short = folder.wharfie(&["version", "--short"]);
    assert_eq!(
        String::from_utf8_lossy(&short.stdout).trim(),
        env!("CARGO_PKG_VERSION")
    );
    let json = folder.wharfie(&["version", "-f", "json"]);
    let value: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON");
    assert_eq!(value["version"], concat!("v", env!("CARGO_PKG_VERSION")));
    for shell in ["bash", "zsh", "fish"] {
        let output = folder.wharfie(&["completion", shell]);
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains("wharfie"),
            "{shell}"
        );
    }
}

#[test]
fn a_shell_completes_commands_and_services() {
    let folder = Folder::new("complete");
    let compose = "services: {web: {image: a}, worker: {image: a}, db: {image: a}}";
    std::fs::write(folder.0.join("compose.yaml"), compose).expect("written");
    let complete = |words: &[&str]| {
        let mut command = folder.command(&[&["--", "wharfie"], words].concat());
        let output = command
            .env("WHARFIE_COMPLETE", "fish")
            .output()
            .expect("it runs");
        assert_eq!(stderr(&output), "");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        Vec::from_iter(
            text.lines()
                .filter_map(|line| line.split('\t').next())
                .map(str::to_owned),
        )
    };
    assert_eq!(complete(&["roll"]), ["rollout"]);
    assert_eq!(complete(&["logs", "w"]), ["web", "worker"]);
    assert_eq!(complete(&["scale", "d"]), ["db"]);
    assert_eq!(complete(&["-f", "missing.yaml", "logs", "w"]), [""; 0]);

    std::fs::write(folder.0.join("a:b.yaml"), "services: {wiki: {image: a}}").expect("written");
    let words_of_bash = ["wharfie", "--file", "=", "a", ":", "b.yaml", "logs", "w"];
    let output = folder
        .command(&[&["--"][..], &words_of_bash].concat())
        .envs([("WHARFIE_COMPLETE", "bash"), ("_CLAP_COMPLETE_INDEX", "7")])
        .output()
        .expect("it runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "wiki");
}

#[test]
fn init_writes_a_valid_file_and_replaces_none() {
    let folder = Folder::new("init");
    let _ = std::fs::remove_file(folder.0.join("compose.yaml"));
    let refusal = || {
        let output = folder.wharfie(&["init"]);
        assert!(!output.status.success());
        stderr(&output)
    };
    assert!(refusal().contains("the folder with your Dockerfile"));
    for (base, order) in [
        ("node:22", "order: start-first"),
        ("ghost:5", "order: stop-first"),
    ] {
        std::fs::write(
            folder.0.join("Dockerfile"),
            format!("FROM {base}\nEXPOSE 80"),
        )
        .expect("written");
        let printed = folder.wharfie(&["init", "--dry-run"]).stdout;
        assert!(String::from_utf8_lossy(&printed).contains(order), "{base}");
    }
    let dockerfile = "\u{feff}FROM a\r\nENV D=/a\r\nVOLUME [\"$D/b\", \"/a-b\", \"/1 #x\"]\r\n";
    std::fs::write(folder.0.join("Dockerfile"), dockerfile).expect("written");
    assert!(refusal().contains("--port"));
    let written = folder.wharfie(&["init", "--port", "81", "--domain", "https://*.a.org/"]);
    assert!(written.status.success(), "{}", stderr(&written));
    assert!(stderr(&folder.wharfie(&["init", "--port", "82"])).contains("exists already"));
    let config = folder.wharfie(&["compose", "config", "--format", "json"]);
    assert_eq!(stderr(&config), "");
    let project: serde_json::Value = serde_json::from_slice(&config.stdout).expect("JSON");
    let web = &project["services"]["web"];
    assert_eq!(project["volumes"].as_object().map(|all| all.len()), Some(3));
    assert_eq!(web["volumes"][0]["target"], "/1 #x");
    assert_eq!(web["deploy"]["update_config"]["order"], "stop-first");
    assert_eq!(
        web["x-wharfie"]["ingress"],
        serde_json::json!([{"host": ["*.a.org"], "port": 81, "redirect": "https"}])
    );
}

#[test]
fn near_misses_in_files_are_named() {
    let folder = Folder::new("near-misses");
    let config = |compose: &str, variables: &str| {
        std::fs::write(folder.0.join("compose.yaml"), compose).expect("written");
        std::fs::write(folder.0.join(".env"), variables).expect("written");
        let output = folder.wharfie(&["config"]);
        String::from_utf8_lossy(&output.stdout).into_owned() + &stderr(&output)
    };
    let web = "services:\n  web:\n    image: a\n";
    let cases = [
        (
            format!("{web}    command: run\u{a0}now\n"),
            "",
            "compose.yaml:4:17: this is a no-break space",
        ),
        (
            format!("{web}    restart:\u{a0}always\n"),
            "",
            "no-break space",
        ),
        (
            format!("name: магазин\n{web}"),
            "",
            "is named after its directory",
        ),
        (
            format!("{web}    user: $A-$B\n"),
            "A=one\rB=two\r",
            "user: one-two\n",
        ),
    ];
    for (compose, variables, expected) in cases {
        let output = config(&compose, variables);
        assert!(output.contains(expected), "{expected} is not in:\n{output}");
    }
}
