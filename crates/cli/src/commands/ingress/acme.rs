//! The options of `wharfie ingress init` for a certificate authority.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use wharfie_client::failure::Failure;
use wharfie_compose::text::without_mark;
use wharfie_core::ingress::certificates::{
    ACCOUNT_KEY, CLOUDFLARE_API, Credentials, DnsProvider, LETS_ENCRYPT,
};
use wharfie_core::ingress::{Acme, Settings, lego};

use crate::input;

const MAX_CREDENTIALS_BYTES: usize = 64 << 10;
const MAX_WAIT_SECS: u32 = 3_600;

#[derive(Debug, Args)]
pub(super) struct AcmeOptions {
    /// E-mail address for ordering public certificates by ACME, which accepts the CA's terms; "none" disables it
    #[arg(long, value_name = "MAIL")]
    acme: Option<String>,
    /// URL of the CA's ACME directory [default: that of Let's Encrypt]
    #[arg(long, value_name = "URL")]
    acme_server: Option<String>,
    /// File with the root certificate for verifying the ACME server [default: those of the system]
    #[arg(long, value_name = "FILE")]
    acme_roots: Option<PathBuf>,
    /// Prove names by DNS records: cloudflare, rfc2136:SERVER, lego:PROVIDER, command:PROGRAM, zone (the cluster's own) or none
    #[arg(long, value_name = "PROVIDER", value_parser = provider)]
    acme_dns: Option<ProviderChoice>,
    /// File with the secrets for the DNS provider and the CA, as lines of NAME=VALUE; "-" for standard input
    #[arg(long, visible_alias = "dns-credentials", value_name = "FILE")]
    acme_credentials: Option<PathBuf>,
    /// Resolver for finding aliases and authoritative servers (repeatable) [default: those of the host]
    #[arg(long, value_name = "ADDRESS", value_parser = resolver)]
    acme_dns_resolver: Vec<SocketAddr>,
    /// Wait this long for a DNS record, instead of asking its authoritative servers
    #[arg(long, value_name = "DURATION", value_parser = super::init::seconds)]
    acme_dns_wait: Option<u32>,
    /// Key id for external account binding; the key is ACME_EAB_HMAC in the credentials
    #[arg(long, value_name = "ID")]
    acme_eab: Option<String>,
}

/// A provider, or none.
#[derive(Debug, Clone)]
pub(super) struct ProviderChoice(pub(super) Option<DnsProvider>);

pub(super) fn provider(text: &str) -> Result<ProviderChoice, String> {
    Ok(ProviderChoice(Some(
        match text.split_once(':').unwrap_or((text, "")) {
            ("none", "") => return Ok(ProviderChoice(None)),
            ("zone", "") => DnsProvider::Zone,
            ("cloudflare", "") => DnsProvider::Cloudflare(CLOUDFLARE_API.to_owned()),
            ("cloudflare", api) if api.starts_with("https://") => {
                DnsProvider::Cloudflare(api.to_owned())
            }
            ("rfc2136", server) if !server.is_empty() => DnsProvider::rfc2136(server),
            ("lego", code) if lego::is_provider(code) => DnsProvider::Lego(code.to_owned()),
            ("command", program) if program.starts_with('/') => {
                DnsProvider::Command(program.to_owned())
            }
            _ => return Err(
                "write cloudflare, rfc2136:ns.example.org, lego:route53, command:/absolute/path, zone or none"
                    .to_owned(),
            ),
        },
    )))
}

fn resolver(text: &str) -> Result<SocketAddr, String> {
    let plain = || Some(SocketAddr::new(text.parse::<IpAddr>().ok()?, 53));
    text.parse()
        .ok()
        .or_else(plain)
        .ok_or_else(|| "write an address, as in 9.9.9.9 or 9.9.9.9:53".to_owned())
}

/// Reads a `.env` file, or a key file of BIND. A file with only a token gives the variable `sole`.
fn read_credentials(text: &str, sole: Option<&str>) -> Result<Credentials, String> {
    let text = without_mark(text);
    if let Some(key) = wharfie_import::traefik::read_key_file(text) {
        return Ok(key.into());
    }
    let word = text.trim();
    if let Some(name) = sole
        && !word.is_empty()
        && !word.trim_end_matches('=').contains(['=', ' ', '\n'])
    {
        return Ok([(name.to_owned(), word.to_owned())].into());
    }
    Ok(wharfie_compose::parse_credentials(text)?
        .into_iter()
        .collect())
}

impl AcmeOptions {
    /// Changes the settings.
    pub(super) fn apply_to(&self, settings: &mut Settings) -> Result<(), Failure> {
        match self.acme.as_deref() {
            Some("none") => settings.acme = None,
            Some(mail) if !mail.contains('@') => {
                return Err(
                    Failure::usage(format!("--acme: {mail:?} is not a mail address"))
                        .help("it is the contact of the account at the certificate authority"),
                );
            }
            Some(mail) => {
                let acme = settings.acme.get_or_insert_with(|| Acme {
                    directory: LETS_ENCRYPT.to_owned(),
                    ..Acme::default()
                });
                mail.clone_into(&mut acme.email);
            }
            None => {}
        }
        let has_dns_options = !self.acme_dns_resolver.is_empty() || self.acme_dns_wait.is_some();
        let Some(acme) = &mut settings.acme else {
            let texts = [&self.acme_server, &self.acme_eab].map(Option::is_some);
            if texts.contains(&true)
                || self.acme_roots.is_some()
                || self.acme_dns.is_some()
                || has_dns_options
            {
                return Err(Failure::usage(
                    "the options that begin with --acme- need --acme with a mail address",
                ));
            }
            return Ok(());
        };
        self.set_authority(acme)?;
        match &self.acme_dns {
            Some(ProviderChoice(Some(provider))) => {
                acme.dns.get_or_insert_default().provider = provider.clone()
            }
            Some(ProviderChoice(None)) => acme.dns = None,
            None => {}
        }
        if has_dns_options {
            let dns = acme.dns.as_mut().ok_or_else(|| {
                Failure::usage("--acme-dns-resolver and --acme-dns-wait need --acme-dns")
            })?;
            if self.acme_dns_wait > Some(MAX_WAIT_SECS) {
                return Err(Failure::usage("--acme-dns-wait must be at most 1h"));
            }
            dns.wait_secs = self
                .acme_dns_wait
                .or(dns.wait_secs)
                .filter(|seconds| *seconds > 0);
            if !self.acme_dns_resolver.is_empty() {
                dns.resolvers.clone_from(&self.acme_dns_resolver);
            }
        }
        Ok(())
    }

    /// Reads the new credentials for these settings, if there are any.
    pub(super) fn credentials(&self, settings: &Settings) -> Result<Option<Credentials>, Failure> {
        let Some(path) = &self.acme_credentials else {
            return Ok(None);
        };
        let acme = settings.acme.as_ref();
        if acme.is_none() && settings.publish_dns.is_none() {
            return Err(Failure::usage(
                "credentials need --acme with a mail address, or --publish-dns",
            ));
        }
        let sole = if settings
            .dns_providers()
            .any(|p| matches!(p, DnsProvider::Cloudflare(_)))
        {
            Some("CF_DNS_API_TOKEN")
        } else {
            acme.is_some_and(|acme| !acme.account_key_id.is_empty())
                .then_some(ACCOUNT_KEY)
        };
        let (name, text) =
            input::read_argument(path, MAX_CREDENTIALS_BYTES, "it takes lines of NAME=VALUE")?;
        read_credentials(&text, sole)
            .map(Some)
            .map_err(|why| Failure::usage(format!("{name}: {why}")))
    }

    fn set_authority(&self, acme: &mut Acme) -> Result<(), Failure> {
        if let Some(url) = &self.acme_server {
            if !url.starts_with("https://") {
                return Err(Failure::usage(format!(
                    "--acme-server: {url:?} is not an https:// URL"
                )));
            }
            if acme.directory != *url {
                // They belong to the former authority.
                acme.roots.clear();
                acme.account_key_id.clear();
            }
            acme.directory.clone_from(url);
        }
        if let Some(file) = &self.acme_roots {
            let read = input::read_text(file, input::MAX_TEXT_BYTES);
            acme.roots = read
                .map_err(|e| Failure::usage(format!("{} cannot be read: {e}", file.display())))?;
            if !acme.roots.contains("BEGIN CERTIFICATE") {
                return Err(Failure::usage(format!(
                    "{} has no certificate in PEM format",
                    file.display()
                )));
            }
        }
        if let Some(id) = &self.acme_eab {
            acme.account_key_id.clone_from(id);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_people_save_them() {
        let read = |text| {
            read_credentials(text, Some("TOKEN"))
                .map(|all| Vec::from_iter(all.iter().map(|(k, v)| format!("{k}={v}"))))
        };
        for text in [
            "abc\n",
            "\u{feff}abc\r\n",
            "TOKEN=abc",
            "TOKEN=abc # until June",
            "# mine\r\nexport TOKEN = \"abc\"\r\n\r\n",
        ] {
            assert_eq!(read(text).unwrap(), ["TOKEN=abc"], "{text:?}");
        }
        assert_eq!(read("YWJj/+==\n").unwrap(), ["TOKEN=YWJj/+=="]);
        let key =
            read("key \"acme\" {\n\talgorithm hmac-sha256;\n\tsecret \"YWJj\";\n};\n").unwrap();
        assert_eq!(
            key,
            [
                "RFC2136_TSIG_ALGORITHM=hmac-sha256",
                "RFC2136_TSIG_KEY=acme",
                "RFC2136_TSIG_SECRET=YWJj"
            ]
        );
        assert_eq!(read("A='b$sesame'").unwrap(), ["A=b$sesame"]);
        for text in ["A=b\nmy sesame", "A=b\nsesame", "A=b\nC=d$sesame"] {
            let error = read(text).unwrap_err();
            assert!(
                error.starts_with("line 2 is not NAME=VALUE") && !error.contains("sesame"),
                "{error}"
            );
        }
    }
}
