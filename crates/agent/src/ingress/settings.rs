//! Checks and stores the settings of the proxy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use wharfie_api::ingress::{OldProxyChoice, SetIngress};
use wharfie_core::Stack;
use wharfie_core::ingress::old_proxy::OLD_PROXY;
use wharfie_core::ingress::traefik::{IMPORTED, Setup};
use wharfie_core::ingress::{self, Acme, SETTINGS, Settings, port_owner, publisher};
use wharfie_edge::forward::Port;

use super::IngressManager;
use super::certificates::{CertificateManager, Wanted};
use crate::error::AgentError;

/// Time in which all nodes close the ports that the old proxy has given up.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl IngressManager {
    /// Checks and stores new settings.
    pub(super) async fn set(&self, mut request: SetIngress) -> Result<(), AgentError> {
        let before = self.context.cache.ingress();
        let stored = before.settings.as_ref().and_then(|old| old.acme.as_ref());
        if let Some((new, old)) = request.settings.acme.as_mut().zip(stored)
            && !request.knows_dns
        {
            new.dns = new.dns.take().or_else(|| old.dns.clone());
            if new.directory == old.directory && new.account_key_id.is_empty() {
                new.account_key_id.clone_from(&old.account_key_id);
                new.prefers_tls |= old.prefers_tls;
            }
        }
        // Certificates and public names may use different providers, and a file for one must not take the other's secrets.
        if request.settings.acme.is_some()
            && request.settings.publish_dns.is_some()
            && let Some(new) = &mut request.credentials
        {
            let stored = self.certificates.credentials().await;
            for (name, secret) in stored.unwrap_or_default() {
                new.entry(name).or_insert(secret);
            }
        }
        self.check_settings(&request).await?;
        let new = &mut request.settings;
        let note = "ingress init";
        self.certificates
            .claim_files(&mut new.certificate_files)
            .await?;
        let old_proxy = match request.traefik {
            None => self.read_old_proxy(new, request.old_proxy).await?,
            Some(_) => None,
        };
        if request.dry_run {
            if request.issues_certificates {
                self.issue_certificates(&request).await?;
            }
            return Ok(());
        }
        self.certificates
            .store_new_files(&new.certificate_files, before.settings.as_ref())
            .await?;
        if let Some(credentials) = &request.credentials {
            self.certificates.store_credentials(credentials).await?;
        }
        // The protection comes before the routes.
        if let Some(old) = &old_proxy {
            self.write(OLD_PROXY, Some(old), note).await?;
        }
        if let Some(setup) = &request.traefik {
            self.write(IMPORTED, Some(setup), "ingress import").await?;
        }
        if new.publish_dns.is_some() {
            self.create_dns_mark().await?;
        }
        self.write(SETTINGS, Some(&*new), note).await?;
        if before.traefik.is_some() && request.old_proxy == Some(OldProxyChoice::Ignore) {
            self.write(IMPORTED, None::<&Setup>, note).await?;
        }
        if request.credentials.is_some() || stored != new.acme.as_ref() {
            let is_other =
                stored.map(|old| &old.directory) != new.acme.as_ref().map(|new| &new.directory);
            self.certificates.retry_failed_orders(is_other).await?;
        }
        self.certificates
            .remove_files_from(new.certificate_files.len())
            .await
    }

    /// Issues the certificates that the routes of a request need, so that HTTPS works from its first moment.
    async fn issue_certificates(&self, request: &SetIngress) -> Result<(), AgentError> {
        let all = self.context.cache.stacks();
        let stacks: Vec<&Stack> = all.values().map(|e| &*e.stack).collect();
        let mut surroundings = self.context.route_surroundings();
        let imported = request.traefik.clone().map(Arc::new);
        surroundings.traefik = imported.or(surroundings.traefik);
        let table = ingress::table(&stacks, &surroundings, &request.settings);
        let wanted = Wanted::of(&request.settings, &table.routes);
        self.certificates.issue_missing(&wanted).await
    }

    async fn check_settings(&self, request: &SetIngress) -> Result<(), AgentError> {
        let new = &request.settings;
        new.limits.check().map_err(AgentError::invalid)?;
        if new.http == new.https {
            return Err(AgentError::invalid("HTTP and HTTPS need different ports"));
        }

        if let Some(publishing) = &new.publish_dns {
            publishing.check()?;
            self.context.check_all_are_upgraded("`--publish-dns`")?;
        }
        self.certificates
            .check_credentials(new, request.credentials.as_ref())
            .await?;
        let before = self.context.ingress_settings().and_then(|old| old.acme);
        if let Some(code) = new.acme.as_ref().and_then(Acme::lego_provider)
            && before.as_ref().and_then(Acme::lego_provider) != Some(code)
        {
            CertificateManager::check_lego(code).await?;
        }
        let is_checked = |port: u16| !request.dry_run || !request.released_ports.contains(&port);
        let all = self.context.cache.stacks();
        let stacks: Vec<&Stack> = all.values().map(|e| &*e.stack).collect();
        let mut surroundings = self.context.route_surroundings();
        let present = self
            .context
            .cache
            .ingress()
            .settings
            .as_ref()
            .map(|old| ingress::table(&stacks, &surroundings, old).further_ports());
        surroundings.traefik = request
            .traefik
            .clone()
            .map(Arc::new)
            .or(surroundings.traefik);
        let further = ingress::table(&stacks, &surroundings, new).further_ports();
        let published = {
            let of_further = further.iter().flat_map(|(port, udp)| {
                stacks
                    .iter()
                    .filter_map(|s| Some((publisher(s, *port, *udp)?, *port)))
            });
            let mut all = stacks
                .iter()
                .filter_map(|stack| port_owner(stack, new))
                .chain(of_further);
            all.find(|(_, port)| is_checked(*port))
        };
        if let Some((owner, port)) = published {
            return Err(AgentError::failed(format!("{owner} publishes port {port}"))
                .help("remove it from `ports` of the service, or choose another port with --http or --https"));
        }
        let is_needed = |port, udp| {
            further.contains(&(port, udp)) || !udp && [new.http, new.https].contains(&port)
        };
        if let Some(taken) = self
            .networks
            .ambassadors
            .ports(&self.networks.vantage())
            .iter()
            .find(|f| is_needed(f.port, f.udp))
        {
            return Err(
                AgentError::failed(format!("{} has port {}", taken.owner, taken.port))
                    .help("remove it, or choose another port with --http or --https"),
            );
        }
        let mut ports: Vec<Port> = self.context.new_proxy_ports(new);
        let added = further
            .iter()
            .filter(|port| present.as_ref().is_none_or(|all| !all.contains(port)));
        ports.extend(added.map(|&(number, udp)| Port { udp, number }));
        let released = &request.released_ports;
        if request.dry_run {
            // Every agent has the ports of a stack, and gives them up with it.
            let is_of_stack = |port: &Port| {
                stacks
                    .iter()
                    .any(|s| publisher(s, port.number, port.udp).is_some())
            };
            ports.retain(|port| !(released.contains(&port.number) && is_of_stack(port)));
            return self.context.check_ports_but(ports, released).await;
        }
        // The agents close them a moment after the stack has changed.
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let checked = self.context.check_ports(ports.clone()).await;
            if checked.is_ok() || released.is_empty() || Instant::now() >= deadline {
                return checked;
            }
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
    }

    pub(super) async fn release(&self) -> Result<(), AgentError> {
        let objects = self.context.cache.ingress();
        if objects.settings.iter().any(|s| s.publish_dns.is_some()) {
            return Err(AgentError::failed(
                "the records of public names would stop following the nodes",
            )
            .help("if you want that, run `wharfie ingress init --publish-dns none` first"));
        }
        let stacks = self.context.cache.extended_stacks();
        if objects.traefik.is_some() && objects.settings.is_some() {
            let own = stacks
                .values()
                .filter(|e| ingress::is_on(std::iter::once(&*e.stack), None));
            let users = own.map(|e| format!("stack {}", e.stack.project.name));
            let users = Vec::from_iter(
                users.chain((!objects.added.is_empty()).then(|| "`ingress add`".to_owned())),
            );
            if !users.is_empty() {
                return Err(AgentError::failed(format!(
                    "the imported sites would stop, and Traefik could not start: routes of {} keep the proxy at ports 80 and 443",
                    users.join(", ")
                ))
                .help("move the proxy instead: `wharfie ingress init --http 8080 --https 8443 --old-proxy ignore --labels none`"));
            }
        }
        self.write(SETTINGS, None::<&Settings>, "ingress release")
            .await?;
        self.certificates.remove_files_from(0).await
    }
}
