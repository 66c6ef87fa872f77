//! Hosts that got Wharfie from its Debian package. The package manager owns the program, the units, the manual pages and
//! the completions there. `scripts/package-deb` uses the same paths.

use std::path::{Path, PathBuf};

use wharfie_client::failure::Failure;

use super::{Content, Directories, ENABLED_LINK, Item, Outcome, path_below, put, unit};

/// Path of the package's program.
pub(crate) const PROGRAM: &str = "/usr/bin/wharfie";
/// Path of the package's unit.
pub(crate) const UNIT: &str = "/lib/systemd/system/wharfie.service";
/// The command that installs another version on such a host.
pub(crate) const UPGRADE_COMMAND: &str = "apt-get install ./wharfie_VERSION_ARCH.deb";
/// Drop-in files that adapt the package's units to the directories in the settings.
const DROP_INS: [&str; 2] = [
    "/etc/systemd/system/wharfie.service.d/directories.conf",
    "/etc/systemd/system/wharfie-boot.service.d/directories.conf",
];

/// Whether the package is installed below a root directory.
pub(crate) fn is_installed(root: &Path) -> bool {
    let exists = |path| path_below(root, Path::new(path)).exists();
    exists(UNIT) && exists(PROGRAM)
}

/// Fails unless `program` is the package's. A copy in `/usr/local` would hide every later version of the package.
pub(crate) fn check_program(root: &Path, program: &Path) -> Result<(), Failure> {
    let item = Item {
        path: PROGRAM.into(),
        content: Content::Program(program.to_owned()),
    };
    if put(root, &item, true)? == Outcome::Same {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{PROGRAM} belongs to the package wharfie, and this is another program"
    ))
    .help(format!(
        "upgrade the package with `{UPGRADE_COMMAND}`, or remove it first with `apt-get remove wharfie`"
    )))
}

/// The files that `wharfie install` adds to the package.
pub(crate) fn items(directories: &Directories, enable: bool) -> Vec<Item> {
    let mut items = Vec::new();
    if let Some(texts) = unit::drop_ins(directories) {
        let files = DROP_INS.into_iter().zip(texts);
        items.extend(files.map(|(path, text)| Item::file(path, text)));
    }
    if enable {
        items.push(Item {
            path: ENABLED_LINK.into(),
            content: Content::Symlink(UNIT.into()),
        });
    }
    items
}

/// All paths that [`items`] may have.
pub(crate) fn paths() -> impl Iterator<Item = PathBuf> {
    DROP_INS.into_iter().chain([ENABLED_LINK]).map(Into::into)
}
