//! `wharfie ingress init`: the settings of the proxy.

use clap::{Args, ValueEnum};
use ipnet::IpNet;
use wharfie_api::ingress::{IngressStatus, OldProxyChoice, SetIngress};
use wharfie_api::routes;
use wharfie_client::failure::Failure;
use wharfie_compose::units::{parse_bytes, parse_duration};
use wharfie_core::NodeId;
use wharfie_core::ingress::{AccessLog, CertificateFiles, LabelKind, Settings, definition};

use super::acme::AcmeOptions;
use super::public_dns::{self, PublicDnsOptions};
use crate::context::Context;
use crate::control::Control;

use crate::output;

/// Enables the proxy, or changes its settings. Omitted options keep their values.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie ingress init\n  wharfie ingress init --http 8080 --https 8443\n  wharfie ingress init --labels traefik,nginx-proxy,caddy\n  wharfie ingress init --access-log json\n  wharfie ingress init --acme it@example.org --acme-dns cloudflare --acme-credentials token.txt\n  wharfie ingress init --publish-dns cloudflare --dns-credentials token.txt"
)]
pub(super) struct Init {
    /// Port for HTTP on each node; 0 for none [default: 80]
    #[arg(long, value_name = "PORT")]
    http: Option<u16>,
    /// Port for HTTPS on each node; 0 for none [default: 443]
    #[arg(long, value_name = "PORT")]
    https: Option<u16>,
    /// Tools whose labels and variables define routes, separated by commas
    #[arg(long, value_name = "TOOL", value_delimiter = ',')]
    labels: Vec<Tool>,
    /// What to do about logins and redirects that are set on the old Traefik, Caddy or nginx-proxy itself [default: read, when
    /// its labels are switched on]
    #[arg(long, value_enum, value_name = "ACTION")]
    old_proxy: Option<OldProxy>,
    /// Proxy whose X-Forwarded headers are trusted, as an address or a range (repeatable)
    #[arg(long, value_name = "RANGE", value_parser = range)]
    trust: Vec<IpNet>,
    /// Load balancer that begins each connection with a PROXY header (repeatable)
    #[arg(long, value_name = "RANGE", value_parser = range)]
    proxy_protocol: Vec<IpNet>,
    /// Access log on each node, in access.log of the state directory
    #[arg(long, value_enum, value_name = "FORMAT")]
    access_log: Option<Log>,
    #[command(flatten)]
    acme: AcmeOptions,
    #[command(flatten)]
    public_dns: PublicDnsOptions,
    /// Certificate and key, as PEM files on this node; all nodes serve them and pick up changes (repeatable; "none"
    /// removes all)
    #[arg(long, value_name = "CHAIN,KEY")]
    certificate: Vec<String>,
    /// Whether Traefik's labels apply without traefik.enable=true [default: false]
    #[arg(long, value_name = "BOOL")]
    exposed_by_default: Option<bool>,
    /// Maximum size of a request's headers [default: 64k]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    max_header: Option<u32>,
    /// How long a connection may wait for its next request [default: 75s]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    idle_timeout: Option<u32>,
    /// How long the body of a request may pause [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    body_timeout: Option<u32>,
    /// Maximum connections of one client to a node; 0 for half of all that the node accepts [default: 0]
    #[arg(long, value_name = "NUMBER")]
    client_connections: Option<u32>,
}

/// A tool whose conventions define routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Tool {
    Traefik,
    NginxProxy,
    Caddy,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OldProxy {
    /// Take them over, and stop if a part cannot be read
    Read,
    /// Take them over, and do without the parts that cannot be read
    Accept,
    /// Take nothing over, and forget what was taken over
    Ignore,
}

/// Format of the access log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Log {
    Off,
    Json,
    Combined,
}

fn range(text: &str) -> Result<IpNet, String> {
    definition::range(text)
        .ok_or_else(|| "write an address or a range, as in 10.0.0.0/8".to_owned())
}

fn bytes(text: &str) -> Result<u32, String> {
    u32::try_from(parse_bytes(text)?).map_err(|_| "it is too large".to_owned())
}

pub(super) fn seconds(text: &str) -> Result<u32, String> {
    u32::try_from(parse_duration(text)? / 1_000_000_000)
        .map_err(|_| "it is out of range".to_owned())
}

/// Tells where the certificates of public host names come from.
fn describe_certificates(settings: &Settings) -> String {
    let Some(acme) = &settings.acme else {
        return "certificates for public host names are not ordered or renewed any more".to_owned();
    };
    let authority = acme.directory.split('/').nth(2).unwrap_or(&acme.directory);
    let proof = if acme.dns.is_some() {
        "a DNS record proves each name"
    } else if settings.http == 0 || acme.prefers_tls {
        "each name must point to a node, with port 443 open"
    } else {
        "each name must point to a node, with port 80 open"
    };
    format!(
        "every public host name in a route gets a certificate from {authority}, which is renewed automatically\n\
         {proof}; `wharfie status` shows orders that fail"
    )
}

impl Init {
    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let control = Control::acting(context).await?;
        let agent = control.agent();
        let before: IngressStatus = agent.call(routes::INGRESS_LS).await?;
        let mut settings = before.settings.unwrap_or_default();
        let acme_before = settings.acme.clone();
        let publishing_before = settings.publish_dns.clone();
        self.apply_to(&mut settings);
        self.acme.apply_to(&mut settings)?;
        self.public_dns.apply_to(&mut settings)?;
        let credentials = self.acme.credentials(&settings)?;
        self.set_certificates(&mut settings)?;
        let request = SetIngress {
            settings,
            dry_run: context.dry_run(),
            old_proxy: self.old_proxy.map(|choice| match choice {
                OldProxy::Read => OldProxyChoice::Read,
                OldProxy::Accept => OldProxyChoice::Accept,
                OldProxy::Ignore => OldProxyChoice::Ignore,
            }),
            credentials,
            knows_dns: true,
            ..SetIngress::default()
        };
        if request.credentials.is_some()
            || request
                .settings
                .acme
                .as_ref()
                .is_some_and(|acme| acme.dns.is_some())
        {
            // An agent without this route would drop them.
            agent.call(routes::INGRESS_TRAEFIK).await?;
        }
        agent.send(routes::INGRESS_INIT, &request).await?;
        let after: IngressStatus = agent.call(routes::INGRESS_LS).await?;
        let new = after
            .notes
            .iter()
            .filter(|note| !before.notes.contains(note));
        new.for_each(|note| output::warn(note));
        let Settings { http, https, .. } = request.settings;
        output::line(&format!(
            "{}every node answers HTTP at port {http} and HTTPS at port {https}",
            if context.dry_run() {
                "dry run, nothing was changed: "
            } else {
                ""
            }
        ))?;
        if request.settings.acme != acme_before {
            output::line(&describe_certificates(&request.settings))?;
        }
        if request.settings.publish_dns != publishing_before {
            output::line(&public_dns::describe(&request.settings))?;
        }
        Ok(())
    }

    fn set_certificates(&self, settings: &mut Settings) -> Result<(), Failure> {
        if !self.certificate.is_empty() {
            settings.certificate_files.clear();
        }
        for files in self.certificate.iter().filter(|files| *files != "none") {
            // Links stay as they are: tools that renew certificates change them.
            let paths = files
                .split(',')
                .map(|file| Ok(std::path::absolute(file)?.display().to_string()));
            let paths: std::io::Result<_> = paths.collect();
            settings.certificate_files.push(CertificateFiles {
                node: NodeId::default(),
                paths: paths.map_err(|e| Failure::usage(format!("--certificate {files}: {e}")))?,
            });
        }
        Ok(())
    }

    fn apply_to(&self, settings: &mut Settings) {
        settings.http = self.http.unwrap_or(settings.http);
        settings.https = self.https.unwrap_or(settings.https);
        settings.exposed_by_default = self
            .exposed_by_default
            .unwrap_or(settings.exposed_by_default);
        let limits = &mut settings.limits;
        limits.header_bytes = self.max_header.unwrap_or(limits.header_bytes);
        limits.idle_secs = self.idle_timeout.unwrap_or(limits.idle_secs);
        limits.body_secs = self.body_timeout.unwrap_or(limits.body_secs);
        limits.client_connections = self.client_connections.unwrap_or(limits.client_connections);
        if !self.labels.is_empty() {
            let kinds = self.labels.iter().filter_map(|tool| match tool {
                Tool::Traefik => Some(LabelKind::Traefik),
                Tool::NginxProxy => Some(LabelKind::NginxProxy),
                Tool::Caddy => Some(LabelKind::Caddy),
                Tool::None => None,
            });
            settings.labels = kinds.collect();
        }
        if !self.trust.is_empty() {
            settings.trusted.clone_from(&self.trust);
        }
        if !self.proxy_protocol.is_empty() {
            settings.proxy_protocol.clone_from(&self.proxy_protocol);
            settings.proxy_protocol_is_optional = false;
        }
        match self.access_log {
            None => {}
            Some(Log::Off) => settings.access_log = AccessLog::Off,
            Some(Log::Json) => settings.access_log = AccessLog::Json,
            Some(Log::Combined) => settings.access_log = AccessLog::Combined,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_are_not_given_keep_their_values() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            init: Init,
        }
        let mut settings = Settings::default();
        let mut apply = |line: &str| {
            let words = ["init"].into_iter().chain(line.split_whitespace());
            let read = <Line as clap::Parser>::try_parse_from(words).unwrap();
            read.init.apply_to(&mut settings);
            settings.clone()
        };
        apply("--http 8080 --labels traefik,caddy --trust 10.0.0.1");
        let both = apply("--https 8443");
        assert_eq!((both.http, both.https, both.labels.len()), (8080, 8443, 2));
        assert_eq!(both.trusted[0].to_string(), "10.0.0.1/32");
        apply("--max-header 8k --idle-timeout 2m");
        let limits = apply("--client-connections 9").limits;
        assert_eq!(
            (
                limits.header_bytes,
                limits.idle_secs,
                limits.client_connections
            ),
            (8_192, 120, 9)
        );
        assert!(apply("--labels none").labels.is_empty());
    }
}
