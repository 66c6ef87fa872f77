//! Decrypts files with the program `sops`.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use wharfie_core::git::SopsFormat;

/// The exit code of `unshare` if it does not find the program.
const NOT_FOUND: i32 = 127;
/// The exit code of `sops` if no key fits.
const NO_KEY: i32 = 128;

/// Decrypts a file with age keys. `home` is a directory without other keys.
///
/// A file can name key services, which `sops` would call with the credentials of the node. It therefore gets no network.
pub(super) fn decrypt(
    file: &Path,
    format: SopsFormat,
    keys: &str,
    home: &Path,
) -> io::Result<Vec<u8>> {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--net", "sops", "--config", "/dev/null", "--decrypt"]);
    command
        .args([
            "--input-type",
            format.name(),
            "--output-type",
            format.name(),
        ])
        .arg(file);
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
        .env("SOPS_AGE_KEY", keys)
        .env("HOME", home)
        .env("GNUPGHOME", home);
    let ended = command.stdin(Stdio::null()).output();
    let ended = ended.map_err(|e| {
        io::Error::other(format!(
            "it is encrypted, and unshare (util-linux) cannot be run: {e}"
        ))
    })?;
    let why = match ended.status.code() {
        Some(0) => return Ok(ended.stdout),
        Some(NOT_FOUND) => "sops is not installed: install it on all nodes".to_owned(),
        Some(NO_KEY) => "not for the key that the stack has: `wharfie git set` takes another one with --sops-key-file".to_owned(),
        _ => {
            let errors = String::from_utf8_lossy(&ended.stderr);
            format!("sops fails: {}", errors.lines().next().unwrap_or_default())
        }
    };
    Err(io::Error::other(format!("it is encrypted, and {why}")))
}
