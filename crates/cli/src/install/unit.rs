//! The systemd units.

use std::path::Path;

use wharfie_settings::{RUNTIME_DIR, STATE_DIR};

use super::{Directories, PROGRAM};

/// Fills in the template of a unit.
pub(super) fn text(template: &str, directories: &Directories) -> String {
    let Directories { state, runtime } = directories;
    // systemd fails if it cannot create a directory, as on a read-only root. The agent creates other ones itself.
    let is_unused = |line: &&str| {
        line.starts_with("StateDirectory") && state != Path::new(STATE_DIR)
            || line.starts_with("RuntimeDirectory") && runtime != Path::new(RUNTIME_DIR)
    };
    let lines = template.split_inclusive('\n').filter(|l| !is_unused(l));
    let mounts = [state, runtime].map(|dir| quoted(&dir.to_string_lossy()));
    lines
        .collect::<String>()
        .replace("@PROGRAM@", PROGRAM)
        .replace("@DIRECTORIES@", &mounts.join(" "))
}

/// Drop-in files that give the agent's unit and the boot unit of the package these directories. `None` for the defaults.
pub(super) fn drop_ins(directories: &Directories) -> Option<[String; 2]> {
    let Directories { state, runtime } = directories;
    // An empty value resets the option.
    let resets: String = [
        (state != Path::new(STATE_DIR)).then_some("StateDirectory=\n"),
        (runtime != Path::new(RUNTIME_DIR)).then_some("RuntimeDirectory=\n"),
    ]
    .into_iter()
    .flatten()
    .collect();
    let mounts = text(DROP_IN, directories);
    (!resets.is_empty()).then(|| [format!("{mounts}\n[Service]\n{resets}"), mounts])
}

/// Escapes a path for a list in a systemd unit.
fn quoted(path: &str) -> String {
    let escaped = path.replace('%', "%%").replace('\\', "\\\\");
    if escaped.contains([' ', '\t', '"', '\'', ';']) {
        format!("\"{}\"", escaped.replace('"', "\\\""))
    } else {
        escaped
    }
}

const DROP_IN: &str = "\
# Written by `wharfie install`, for state-dir and runtime-dir in the settings.
[Unit]
RequiresMountsFor=@DIRECTORIES@
";

/// The hook has a unit of its own, since it may need privileges that the agent does not have.
pub(super) const BOOT: &str = "\
# Written by `wharfie install`. Put changes into a drop-in file: systemctl edit wharfie-boot
[Unit]
Description=Wharfie, host name and boot hook
Documentation=man:wharfie-agent(1)
RequiresMountsFor=@DIRECTORIES@
Before=docker.service wharfie.service

[Service]
Type=oneshot
RemainAfterExit=yes
# `wharfie status` reports a failure. A failed unit would run again at each start of the agent.
ExecStart=-@PROGRAM@ agent --prepare-host
";

/// The agent's unit. The end-to-end tests read the file too, and run their agents with its restrictions.
pub(super) const AGENT: &str = include_str!("wharfie.service");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_starts_the_program() {
        let text = text(AGENT, &(&wharfie_settings::Given::default()).into());
        assert!(text.contains("\nExecStart=/usr/local/bin/wharfie agent\n"));
        assert!(!text.contains('@') || text.contains("~@clock") && !text.contains("@PROGRAM"));
    }

    #[test]
    fn special_characters_in_paths_are_escaped() {
        assert_eq!(quoted("/a b/50%"), "\"/a b/50%%\"");
    }
}
