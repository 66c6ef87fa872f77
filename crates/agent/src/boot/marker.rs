//! Files in the runtime directory that say what was done since the boot. They outlive a restart of the agent. Each
//! begins with the id of the boot, since a runtime directory may be on a disk.

use std::fs;

use tracing::warn;
use wharfie_settings::Settings;

use crate::boot_id::boot_id;

/// The text of a marker, if it was written since the boot.
pub(super) fn read(settings: &Settings, marker: &str) -> Option<String> {
    let text = fs::read_to_string(settings.socket.with_extension(marker)).ok()?;
    text.strip_prefix(boot_id()).map(str::to_owned)
}

/// Writes a marker.
pub(super) fn write(settings: &Settings, marker: &str, text: &str) {
    let path = settings.socket.with_extension(marker);
    let created = path.parent().map_or(Ok(()), crate::runtime_dir::create);
    if let Err(e) = created.and_then(|()| fs::write(&path, [boot_id(), text].concat())) {
        warn!("cannot write {}: {e}", path.display());
    }
}
