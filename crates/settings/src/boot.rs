//! Settings of the things that a host starts by itself.

use std::path::{Path, PathBuf};

use wharfie_api::Fault;
use wharfie_compose::Invalid;

use super::{FILE, Given, Start, default_socket, is_root};

/// Extension of the file beside the agent's socket which says that the boot hook has run.
pub const PREPARED_MARKER: &str = "prepared";
/// Extension of the file beside the agent's socket which says that dom0 was started.
pub const DOM0_MARKER: &str = "dom0";
/// Extension of the file beside the agent's socket which says that systemd has started the Engine. It has its address.
pub const ENGINE_MARKER: &str = "engine";

/// Settings of stack files and dom0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BootSettings {
    /// Whether this agent is in charge of the host's boot.
    pub enabled: bool,
    /// Absolute directory of the stack files.
    pub stacks_dir: PathBuf,
    /// Image of dom0, if that is switched on.
    pub dom0: Option<String>,
}

impl BootSettings {
    pub(super) fn resolve(start: &Start, given: &Given) -> Result<Self, Fault> {
        let flags = &start.flags;
        let is_asked = start.file.is_some()
            || flags.stacks_dir.is_some()
            || flags.runtime_dir.is_some()
            || flags.dom0.is_some();
        // A second agent on a host, such as a developer's, must not start the stacks of the first.
        let is_of_host = || is_root() && start.socket == default_socket();
        let file = start.file.as_deref().unwrap_or(Path::new(FILE));
        let dir = given.stacks_dir.clone();
        let dir = dir.unwrap_or_else(|| file.with_file_name("stacks"));
        let dom0 = given.dom0.as_deref().filter(|image| !image.is_empty());
        let dom0 = dom0.map(parse_image).transpose();
        Ok(Self {
            enabled: !start.background && (is_asked || is_of_host()),
            stacks_dir: std::path::absolute(dir)
                .map_err(|e| Fault::usage(format!("stacks-dir: {e}")))?,
            dom0: dom0.map_err(|why| Fault::usage(format!("dom0: {why}")))?,
        })
    }
}

/// Checks that a text can be the name of an image.
pub fn parse_image(text: &str) -> Result<String, Invalid> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-:/@".contains(c);
    let is_part = |part: &str| part.starts_with(|c: char| c.is_ascii_alphanumeric());
    if text.chars().all(is_allowed) && text.split('/').all(is_part) {
        return Ok(text.to_owned());
    }
    Err(Invalid(format!(
        "{text:?} is not an image name such as dom0:latest"
    )))
}
