//! Machines of a lab with a root file system of their own, on which tests may install programs and boot systemd.

use std::process::Command;

use anyhow::{Result, ensure};
use wharfie_lab::{EngineKind, Machine};

use crate::WAIT_TIMEOUT;
use crate::engines::{SharedHost, own_host};
use crate::stack::{CommandOutput, wait_until, wharfie};

const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A host with an empty root file system. The program under test is `/wharfie`.
pub(crate) struct System {
    pub(crate) host: SharedHost,
    /// That host, or a client in its lab.
    pub(crate) machine: Machine,
    /// A process in the namespaces of the system.
    pid: u32,
}

impl System {
    pub(crate) fn new() -> Option<Self> {
        let host = own_host(EngineKind::Debian)?;
        Some(Self::on(host.machine().clone(), host))
    }

    pub(crate) fn on(machine: Machine, host: SharedHost) -> Self {
        let mut command = machine.command("unshare");
        command.args(["--mount", "sh", "-c", include_str!("boot_root.sh"), "sh"]);
        command.arg(machine.dir()).arg(wharfie()).env("PATH", PATH);
        let holder = machine.spawn(command).unwrap();
        holder.wait_for_output("ready\n", WAIT_TIMEOUT).unwrap();
        let pid = holder.id();
        Self { host, machine, pid }
    }

    fn command(&self, namespaces: &[&str], script: &str) -> Command {
        let mut command = self.machine.command("nsenter");
        command
            .arg(format!("--target={}", self.pid))
            .args(namespaces);
        command.args(["sh", "-ec", script, "sh"]);
        command.env_clear().env("PATH", PATH);
        command
    }

    /// Runs a script until it ends, with any exit code.
    pub(crate) fn output(&self, script: &str) -> CommandOutput {
        let output = self.command(&["--mount", "--pid"], script).output();
        CommandOutput::new(script, output.unwrap())
    }

    pub(crate) fn run(&self, script: &str) -> Result<String> {
        let output = self.command(&["--mount", "--pid"], script).output()?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "{script}: {said}");
        Ok(said)
    }

    #[track_caller]
    pub(crate) fn ok(&self, script: &str) -> String {
        self.run(script).unwrap()
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, script: &str, text: &str) {
        wait_until(|| {
            let said = self.run(script)?;
            ensure!(said.contains(text), "{script}: {said}");
            Ok(())
        });
    }

    pub(crate) fn append(&self, path: &str, content: &str) {
        self.ok(&format!(
            "mkdir -p $(dirname {path}); cat >>{path} <<'END'\n{content}\nEND"
        ));
    }

    pub(crate) fn boot_systemd(&mut self) {
        let mut command = self.command(&["--mount"], include_str!("boot_systemd.sh"));
        let (lab, name) = (self.host.lab().name(), self.machine.name());
        command.arg(format!("{lab}/{name}/init"));
        let parent = self.host.spawn(command).unwrap();
        self.pid = wait_until(|| {
            ensure!(parent.is_running(), "{}", parent.log());
            let child = ["-xP", &parent.id().to_string(), "systemd"];
            Ok(self.host.run("pgrep", child)?.trim().parse()?)
        });
    }
}
