//! Checks that restic is installed, which makes the backups of volumes.

use std::process::{Command, Stdio};

use super::Finding;

const CHECK: &str = "restic";
/// Debian 12 has this version. Earlier ones cannot read compressed repositories.
const MIN_VERSION: (u32, u32) = (0, 14);

/// The output of `restic version`.
pub(super) fn probe() -> Option<String> {
    let output = Command::new("restic")
        .arg("version")
        .stdin(Stdio::null())
        .output()
        .ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Most hosts make no backups. If a stack asks for them, `status` says that restic is missing.
pub(super) fn judge(output: Option<&str>) -> Finding {
    let install = "install the package `restic`, or the program from https://restic.net";
    let Some(output) = output else {
        return Finding::ok(
            CHECK,
            format!("not installed; for backups of volumes, {install}"),
        );
    };
    let version = output.split_whitespace().nth(1).unwrap_or_default();
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    match numbers.next().flatten().zip(numbers.next().flatten()) {
        Some(found) if found >= MIN_VERSION => Finding::ok(CHECK, version),
        _ => Finding::warning(
            CHECK,
            format!("version {version:?}, and backups of volumes need 0.14 or later"),
        )
        .with_fix(install),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn only_an_old_version_is_a_warning() {
        let outputs = [
            None,
            Some("restic 0.14.0 compiled with go1.19.8 on linux/amd64"),
            Some("restic 0.9.6 compiled"),
        ];
        assert_eq!(
            outputs.map(|output| judge(output).verdict),
            [Verdict::Ok, Verdict::Ok, Verdict::Warning]
        );
    }
}
