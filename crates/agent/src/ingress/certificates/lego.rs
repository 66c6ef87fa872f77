//! Orders a certificate with the program `lego`. It gets a request, so the certificate's key is in no file.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Component, Path};
use std::process::{Output, Stdio};
use std::time::Duration;
use std::{fs, io};

use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::process::Command;
use wharfie_core::ingress::Acme;
use wharfie_core::ingress::certificates::{Credentials, Order};
use wharfie_core::ingress::lego::{ACCOUNTS, Run, is_provider};

use super::CertificateManager;
use super::order::OrderError;
use crate::error::AgentError;
use crate::executors::blocking;
use crate::ingress::dns_providers::command::last_line;

/// Some providers take half an hour until their servers have a record.
const ORDER_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const HELP_TIMEOUT: Duration = Duration::from_secs(30);
/// The agent's variables that lego gets.
const INHERITED: &str = "PATH HTTP_PROXY HTTPS_PROXY NO_PROXY http_proxy https_proxy no_proxy SSL_CERT_FILE SSL_CERT_DIR";
const INSTALL: &str =
    "install it on every node, from https://go-acme.github.io/lego or as Debian's package lego";

/// Texts by their relative paths.
type Files = BTreeMap<String, String>;

fn lego() -> Command {
    let inherited = INHERITED
        .split(' ')
        .filter_map(|name| Some((name, std::env::var_os(name)?)));
    let mut command = Command::new("lego");
    command.env_clear().envs(inherited);
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn output(command: &mut Command, timeout: Duration) -> Result<Output, String> {
    match tokio::time::timeout(timeout, command.output()).await {
        Ok(output) => {
            output.map_err(|error| format!("the program lego cannot be started: {error}"))
        }
        Err(_) => Err(format!("lego did not end within {} s", timeout.as_secs())),
    }
}

/// The cause of a failure. Versions of lego differ in the stream that has their log.
fn cause(output: &Output, credentials: &Credentials) -> String {
    let log = if output.stderr.trim_ascii().is_empty() {
        &output.stdout
    } else {
        &output.stderr
    };
    last_line(log, credentials)
}

fn write_files<'f>(
    top: &Path,
    files: impl Iterator<Item = (&'f String, &'f String)>,
) -> io::Result<()> {
    for (name, content) in files {
        let mut parts = Path::new(name).components();
        if !parts.all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::other(format!("{name:?} is not a relative path")));
        }
        let path = top.join(name);
        let mut directories = fs::DirBuilder::new();
        directories.recursive(true).mode(0o700);
        directories.create(path.parent().unwrap_or(top))?;
        fs::write(path, content)?;
    }
    Ok(())
}

/// Adds the files below a relative path, if there is one.
fn read_files(top: &Path, below: &Path, files: &mut Files) -> io::Result<()> {
    let path = top.join(below);
    if path.is_dir() {
        for entry in path.read_dir()? {
            read_files(top, &below.join(entry?.file_name()), files)?;
        }
    } else if path.exists() {
        files.insert(below.display().to_string(), fs::read_to_string(path)?);
    }
    Ok(())
}

/// Runs lego in a new directory. Updates the accounts, and returns its output and the certificate.
async fn run_in(
    directory: &Path,
    run: &Run,
    accounts: &mut Files,
) -> Result<(Output, Option<String>), String> {
    let failed = |error: io::Error| format!("lego's files in {}: {error}", directory.display());
    blocking(|| write_files(directory, run.files.iter().chain(&*accounts))).map_err(failed)?;
    let mut command = lego();
    command.current_dir(directory).env("HOME", directory);
    command.args(&run.arguments).envs(&run.variables);
    let output = output(&mut command, ORDER_TIMEOUT).await?;
    let storage = Path::new(run.storage);
    let mut issued = Files::new();
    blocking(|| {
        read_files(directory, &storage.join("accounts"), accounts)?;
        read_files(directory, &storage.join("certificates"), &mut issued)
    })
    .map_err(failed)?;
    issued.retain(|name, _| name.ends_with(".crt") && !name.ends_with(".issuer.crt"));
    Ok((output, issued.into_values().next()))
}

impl CertificateManager {
    /// Checks that this node has lego, and that it knows a provider.
    pub(in crate::ingress) async fn check_lego(code: &str) -> Result<(), AgentError> {
        let unknown = || AgentError::invalid(format!("lego has no DNS provider {code:?}"));
        if !is_provider(code) {
            return Err(unknown());
        }
        let help = output(lego().args(["dnshelp", "-c", code]), HELP_TIMEOUT).await;
        let help = help.map_err(|why| {
            AgentError::failed(format!("DNS provider {code} needs lego, but {why}")).help(INSTALL)
        })?;
        if !help.status.success() {
            return Err(unknown().help("`lego dnshelp` lists them; a later version may have more"));
        }
        Ok(())
    }

    /// Returns the certificate for the order's key with its issuers, in PEM format.
    pub(super) async fn obtain_with_lego(
        &self,
        name: &str,
        order: &mut Order,
        acme: &Acme,
    ) -> Result<String, OrderError> {
        let _alone = self.lego.lock().await;
        let help = output(lego().arg("--help"), HELP_TIMEOUT).await;
        let help = help.map_err(|why| OrderError::Delayed(format!("{why}: {INSTALL}")))?;
        let key = KeyPair::generate()?;
        order.key = key.serialize_pem();
        let mut params = CertificateParams::new([name.to_owned()])?;
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key)?.pem()?;
        // An earlier run may have created the account meanwhile.
        let stored = self.stored().await;
        let help = String::from_utf8_lossy(&help.stdout);
        let run = Run::new(&help, acme, &stored.credentials, request);

        // The runtime directory is in memory. A killed agent may have left files there, and a lego that still writes.
        let top = self.context.settings.borrow().socket.with_extension("lego");
        let top = std::path::absolute(&top).unwrap_or(top);
        let remove = || _ = blocking(|| fs::remove_dir_all(&top));
        remove();
        let mut accounts = stored.lego_accounts.clone();
        let directory = top.join(format!("{:08x}", rand::random::<u32>()));
        let result = run_in(&directory, &run, &mut accounts).await;
        remove();

        let chain = match result {
            Ok((output, Some(chain))) if output.status.success() => Ok(chain),
            Ok((output, _)) => Err(format!("lego: {}", cause(&output, &stored.credentials))),
            Err(why) => Err(why),
        };
        if chain
            .as_ref()
            .is_err_and(|why| why.contains("accountDoesNotExist"))
        {
            accounts.clear();
        }
        if accounts != stored.lego_accounts {
            let bytes = serde_json::to_vec(&accounts).unwrap_or_default();
            let written = self.secrets.store(ACCOUNTS, Some(&bytes), "lego's account");
            written.await?;
        }
        // lego does not say whether the authority has counted a failure, so each has the long pause.
        chain.map_err(OrderError::Refused)
    }
}
