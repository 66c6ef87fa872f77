//! The restrictions of the installed systemd unit, for the agents of the tests. They are read from the unit itself.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use wharfie_lab::{EngineKind, Host};

use crate::engines::shared_host;
use crate::stack::{ask_agent, wait_until, wharfie};

const UNIT: &str = include_str!("../../../cli/src/install/wharfie.service");

/// All that systemd gives the unit, as far as programs look at it. Without `User=` there is no `HOME`.
const ENVIRONMENT: [(&str, &str); 2] = [
    (
        "PATH",
        "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    ),
    ("LANG", "C.UTF-8"),
];

/// The directives that [`restricted`] and [`agent`] apply.
const APPLIED: [&str; 3] = ["CapabilityBoundingSet", "NoNewPrivileges", "UMask"];

/// Restrictions that are seccomp filters of systemd. Only `make test-boot`, `test-nodes` and `test-stock` have them. Each
/// is listed with its value and the reason why it does not hinder the agent, so a new value needs a new review.
const NOT_APPLIED: [(&str, &str); 7] = [
    ("LockPersonality=yes", "the agent never calls personality"),
    ("MemoryDenyWriteExecute=yes", "it generates no code"),
    ("RestrictRealtime=yes", "it sets no scheduling policy"),
    (
        "RestrictNamespaces=net mnt",
        "it enters only network namespaces",
    ),
    (
        "RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK AF_PACKET",
        "it opens no other sockets",
    ),
    (
        "SystemCallArchitectures=native",
        "it is built for the host's user space",
    ),
    (
        "SystemCallFilter=~@clock @cpu-emulation @obsolete @reboot @swap",
        "it only reads the clock, which is not in @clock",
    ),
];

/// Directives that forbid nothing.
const NOT_RESTRICTING: [&str; 17] = [
    "Type",
    "ExecStart",
    "ExecReload",
    "Restart",
    "RestartSec",
    "TimeoutStopSec",
    "WatchdogSec",
    "WatchdogSignal",
    "KillMode",
    "OOMPolicy",
    "OOMScoreAdjust",
    "LimitNOFILE",
    "StateDirectory",
    "StateDirectoryMode",
    "RuntimeDirectory",
    "RuntimeDirectoryMode",
    "RuntimeDirectoryPreserve",
];

/// The lines of the section `[Service]`.
fn directives() -> impl Iterator<Item = &'static str> {
    let section = UNIT.lines().skip_while(|line| *line != "[Service]").skip(1);
    let section = section.take_while(|line| !line.starts_with('['));
    section.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The value of a directive that the unit has once.
fn value(name: &str) -> &'static str {
    let values = directives().filter_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let values: Vec<&str> = values.collect();
    assert_eq!(values.len(), 1, "{name}");
    values[0]
}

/// A command with the capabilities of the unit. An agent that it starts in the background inherits them.
pub(crate) fn restricted(host: &Host, program: impl AsRef<OsStr>) -> Command {
    let capabilities = value("CapabilityBoundingSet").to_lowercase();
    let capabilities = capabilities.replace("cap_", "+").replace(' ', ",");
    let mut command = host.command("setpriv");
    command.args([
        "--inh-caps=-all",
        &format!("--bounding-set=-all,{capabilities}"),
    ]);
    command.args((value("NoNewPrivileges") == "yes").then_some("--no-new-privs"));
    command.arg(program);
    command
}

/// The command `wharfie agent`, with the umask and the environment of the unit too.
pub(crate) fn agent(host: &Host, program: impl AsRef<OsStr>) -> Command {
    let script = format!(r#"umask {} && exec "$0" agent "$@""#, value("UMask"));
    let mut command = restricted(host, "sh");
    command.args(["-c", &script]).arg(program);
    let of_lab = command.get_envs();
    let of_lab = Vec::from_iter(
        of_lab.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))),
    );
    command
        .env_clear()
        .envs(of_lab)
        .envs(ENVIRONMENT)
        .current_dir("/");
    command
}

#[test]
fn each_restriction_of_the_unit_is_applied_or_has_a_reason() {
    for line in directives() {
        let (name, _) = line.split_once('=').unwrap();
        let has_reason = NOT_APPLIED.iter().any(|(listed, _)| *listed == line);
        assert!(
            has_reason || APPLIED.contains(&name) || NOT_RESTRICTING.contains(&name),
            "the unit has {line}: apply it to the agents of the tests, or list it with a reason"
        );
    }
    for (listed, _) in NOT_APPLIED {
        assert!(directives().any(|line| line == listed), "{listed} is gone");
    }
}

#[test]
fn the_umask_does_not_close_the_directory_of_the_socket() {
    let Some(host) = shared_host(EngineKind::default()) else {
        return;
    };
    let dir = host.dir().join("umask");
    let mut command = agent(&host, wharfie());
    command.args(["--config", "/dev/null", "--engine", "unix:///no-engine"]);
    command.arg("--state-dir").arg(dir.join("state"));
    command.env("WHARFIE_SOCKET", dir.join("run/w.sock"));
    let agent = host.machine().spawn(command).unwrap();
    wait_until(|| ask_agent(&dir.join("run/w.sock"), "GET", "/v1/info"));
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.id())).unwrap();
    agent.kill().unwrap();
    assert!(
        status.contains("Umask:\t0077") && status.contains("NoNewPrivs:\t1"),
        "{status}"
    );
    assert_eq!(dir.join("run").metadata().unwrap().mode() & 0o777, 0o755);
}

/// Without the lease the agent still updates a secret, but a reader may get a mix of both contents.
#[test]
fn the_unit_allows_a_lease_on_the_secret_of_another_user() {
    let Some(host) = shared_host(EngineKind::default()) else {
        return;
    };
    let file = host.dir().join("leased");
    std::fs::write(&file, "").unwrap();
    std::os::unix::fs::chown(&file, Some(999), Some(999)).unwrap();
    let script =
        "import fcntl, sys; fcntl.fcntl(open(sys.argv[1], 'r+'), fcntl.F_SETLEASE, fcntl.F_WRLCK)";
    let mut command = restricted(&host, "/usr/bin/python3");
    let output = command.args(["-c", script]).arg(file).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
