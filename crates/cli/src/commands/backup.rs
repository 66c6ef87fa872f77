//! `wharfie backup` and `wharfie restore`.

use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use clap::Args;
use wharfie_api::routes;
use wharfie_api::secrets::{self, MAX_BACKUP_BYTES};
use wharfie_client::failure::Failure;

use crate::context::Context;
use crate::{input, output};

/// Longest recovery key that is read, with the text around it.
const MAX_KEY_BYTES: u64 = 64 << 10;

/// Writes the desired state of the cluster to a file: stacks, secrets, configs, and settings.
///
/// The file is encrypted; only the recovery key decrypts it (`wharfie secret recovery-key`). Images and
/// volumes are not part of it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie backup cluster.backup")]
pub(crate) struct Backup {
    /// File to write ("-" is standard output)
    #[arg(value_name = "FILE")]
    file: String,
}

/// Restores a backup into this cluster or host, and brings its stacks up.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie restore cluster.backup --key recovery.key\n  wharfie restore cluster.backup < recovery.key"
)]
pub(crate) struct Restore {
    /// The backup
    #[arg(value_name = "FILE")]
    file: String,
    /// File with the recovery key ("-" is standard input)
    #[arg(long, value_name = "FILE", default_value = "-")]
    key: String,
    /// Overwrite stacks, secrets and configs that exist under the same names
    #[arg(long)]
    replace: bool,
}

/// Reads a recovery key from a file or standard input.
pub(super) fn read_key(file: &str) -> Result<String, Failure> {
    let mut key = Vec::new();
    let (name, read) = match file {
        "-" => (
            "standard input",
            std::io::stdin().take(MAX_KEY_BYTES).read_to_end(&mut key),
        ),
        _ => (
            file,
            std::fs::File::open(file).and_then(|f| f.take(MAX_KEY_BYTES).read_to_end(&mut key)),
        ),
    };
    read.map_err(|e| Failure::usage(format!("cannot read the recovery key from {name}: {e}")))?;
    // Windows saves text as UTF-16. The key itself has only ASCII characters.
    key.retain(|byte| *byte != 0);
    Ok(String::from_utf8_lossy(&key).into_owned())
}

impl Backup {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        if context.dry_run() {
            return Ok(output::lines([format!("write {}", self.file)])?);
        }
        let backup: String = context.agent().call(routes::BACKUP).await?;
        if backup.len() > MAX_BACKUP_BYTES {
            output::warn(&format!(
                "the backup is larger than {} MiB, so `wharfie restore` cannot restore it: remove large configs and secrets, and make another one",
                MAX_BACKUP_BYTES >> 20
            ));
        }
        if self.file == "-" {
            return Ok(output::print_raw(&backup)?);
        }
        let write = || {
            // A draft, so that a full disk does not destroy the last backup.
            let draft = format!("{}.new", self.file);
            let mut options = std::fs::OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600);
            let mut file = options.open(&draft)?;
            file.write_all(backup.as_bytes())?;
            file.sync_all()?;
            std::fs::rename(&draft, &self.file)
        };
        write().map_err(|e| Failure::failed(format!("cannot write {}: {e}", self.file)))
    }
}

impl Restore {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let help = "name a file that `wharfie backup` wrote without a warning";
        let backup = input::read_file(Path::new(&self.file), MAX_BACKUP_BYTES);
        let backup = backup.map_err(|e| input::cannot_read(&self.file, &e, help))?;
        let backup = String::from_utf8(backup);
        let backup =
            backup.map_err(|_| Failure::usage(format!("{} is not a backup", self.file)))?;
        if context.dry_run() {
            return Ok(output::lines([format!("restore {}", self.file)])?);
        }
        let request = secrets::Restore {
            backup,
            key: read_key(&self.key)?,
            replace: self.replace,
        };
        let agent = context.agent();
        let restored: secrets::Restored = agent.send(routes::RESTORE, &request).await?;
        for (kind, names) in restored.objects {
            output::line(&format!("{kind}: {}", names.join(", ")))?;
        }
        Ok(())
    }
}
