//! What commands report when no Engine is running or their arguments are invalid. These tests need no Engine.

use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

/// A directory with a compose file, removed on drop.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let path =
            std::env::temp_dir().join(format!("wharfie-no-engine-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a folder can be made");
        std::fs::write(path.join("compose.yaml"), "services: {web: {image: a}}\n")
            .expect("a file can be written");
        Self(path)
    }

    fn wharfie(&self, args: &[&str]) -> Output {
        self.wharfie_with_input(args, Stdio::null())
    }

    fn wharfie_with_input(&self, args: &[&str], input: Stdio) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wharfie"));
        let host = format!("unix://{}/nobody.sock", self.0.display());
        command
            .args(args)
            .current_dir(&self.0)
            .env_clear()
            .env("DOCKER_HOST", host)
            .env("WHARFIE_SOCKET", self.0.join("no-agent.sock"));
        command.stdin(input).output().expect("the binary runs")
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
fn commands_without_an_engine_exit_with_4_and_say_how_to_start_one() {
    let folder = Folder::new("engine");
    for args in [
        &["up", "-d"][..],
        &["up"],
        &["up", "--dry-run"],
        &["plan"],
        &["down"],
        &["-p", "x", "down"],
        &["ps"],
        &["ls"],
        &["logs", "-f"],
        &["scale", "web=2"],
        &["pull"],
        &["exec", "web", "true"],
        &["run", "--rm", "web", "true"],
        &["create"],
        &["start"],
        &["stop"],
        &["restart"],
        &["kill"],
        &["rm", "-f"],
        &["pause"],
        &["unpause"],
        &["wait", "web"],
        &["top"],
        &["stats", "--no-stream"],
        &["cp", "web:/etc/hosts", "."],
        &["images"],
        &["volumes"],
        &["inspect"],
        &["attach", "web"],
        &["export", "-o", "web.tar", "web"],
        &["commit", "web"],
        &["push"],
        &["port", "web", "80"],
        &["events"],
    ] {
        let output = folder.wharfie(args);
        let text = stderr(&output);
        assert_eq!(output.status.code(), Some(4), "{args:?}: {text}");
        assert!(
            text.starts_with("error: the Docker Engine is not running"),
            "{args:?}: {text}"
        );
        assert!(
            text.contains("help: start it with `systemctl start docker`"),
            "{args:?}: {text}"
        );
        assert!(output.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn invalid_arguments_exit_with_2() {
    let folder = Folder::new("usage");
    for args in [
        &["up", "--nope"][..],
        &["up", "--force-recreate", "--no-recreate"],
        &["up", "--build", "--no-build"],
        &["up", "--scale", "web"],
        &["up", "--scale", "nope=2"],
        &["up", "-d", "nope"],
        &["up", "-d", "--abort-on-container-exit"],
        &["up", "--wait-timeout", "3"],
        &["up", "--exit-code-from", "nope"],
        &["down", "nope"],
        &["ps", "nope"],
        &["ps", "--filter", "name=x"],
        &["ps", "--status", "asleep"],
        &["logs", "--tail", "many"],
        &["logs", "--since", "soon"],
        &["scale"],
        &["scale", "web=-1"],
        &["exec", "web"],
        &["run", "-p", "x", "web"],
        &["run", "-v", "a:b", "web"],
        &["port", "web", "http"],
        &["build", "nope"],
        &["wait"],
        &["ls", "--format", "xml"],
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
fn an_unknown_service_is_reported_with_the_known_ones() {
    let folder = Folder::new("service");
    let text = stderr(&folder.wharfie(&["logs", "wbe"]));
    assert!(text.contains("no such service: wbe"), "{text}");
    assert!(text.contains("are: web"), "{text}");
}

#[test]
fn an_unusable_engine_address_is_refused() {
    let folder = Folder::new("address");
    for (address, report) in [
        ("/run/docker.sock", "use unix:///path"),
        ("tcp://127.0.0.1:1", "cannot reach the Docker Engine"),
    ] {
        let output = folder.wharfie(&["-H", address, "ls"]);
        assert_eq!(output.status.code(), Some(4));
        assert!(stderr(&output).contains(report), "{}", stderr(&output));
    }
}

#[test]
fn the_doctor_reports_a_missing_engine() {
    let folder = Folder::new("doctor");
    let output = folder.wharfie(&["doctor", "--state-dir", "state", "--socket", "run/sock"]);
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(1), "{report}{}", stderr(&output));
    for text in [
        "broken   Engine",
        "fix: start it with `systemctl start docker`",
        "state does not exist yet; the agent creates it",
        "ok       memory",
    ] {
        assert!(report.contains(text), "{text:?} is not in\n{report}");
    }
    assert!(stderr(&output).contains("error: 1 check failed"));
    assert!(
        !folder.0.join("state").exists(),
        "the doctor changes nothing"
    );
}

#[test]
fn input_above_its_limit_is_refused() {
    let folder = Folder::new("limits");
    let large = std::fs::File::create(folder.0.join("large")).expect("a file can be written");
    large.set_len(40 << 20).expect("a file can have a hole");
    let secret = "services: {web: {image: a, secrets: [s]}}\nsecrets: {s: {x-wharfie: {command: /bin/cat large}}}\n";
    std::fs::write(folder.0.join("secret.yaml"), secret).expect("a file can be written");
    for (args, limit) in [
        (&["template", "put", "web", "large"][..], "1 MiB"),
        (&["template", "put", "web"], "1 MiB"),
        (&["dockermod", "import", "large"], "1 MiB"),
        (&["restore", "large"], "16 MiB"),
        (&["restore", "/dev/stdin"], "16 MiB"),
        (&["ingress", "import", "large"], "32 MiB"),
        (&["director", "import", "large"], "8 MiB"),
        (&["dns", "import", "-"], "8 MiB"),
        (&["join", "-"], "64 KiB"),
        (&["-f", "secret.yaml", "plan"], "8 MiB"),
    ] {
        let input = std::fs::File::open(folder.0.join("large")).expect("the file exists");
        let output = folder.wharfie_with_input(args, input.into());
        let text = stderr(&output);
        assert!(!output.status.success(), "{args:?}: {text}");
        let expected = format!("larger than the limit of {limit}");
        let words: Vec<&str> = text
            .split_whitespace()
            .filter(|word| *word != "│")
            .collect();
        assert!(words.join(" ").contains(&expected), "{args:?}: {text}");
    }
}

#[test]
fn a_command_that_has_no_dry_run_does_not_run_in_its_place() {
    let folder = Folder::new("dry");
    for command in [
        "secret recovery-key --replace",
        "node drain h2",
        "rollout undo",
        "join TOKEN",
    ] {
        let args = Vec::from_iter(["--dry-run"].into_iter().chain(command.split(' ')));
        let output = folder.wharfie(&args);
        assert_eq!(output.status.code(), Some(2), "{command}");
        assert!(
            stderr(&output).contains("does not support --dry-run"),
            "{command}"
        );
    }
}
