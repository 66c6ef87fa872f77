//! Certificates for the names in routes. One node orders them, and all nodes serve them.

mod account;
mod authority;
mod client;
mod credentials;
mod delays;
mod dns;
mod due;
mod files;
mod findings;
mod lego;
mod order;
mod replace;
mod self_check;
mod stored;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::info;
use wharfie_api::ingress::ImportedCertificate;
use wharfie_api::time::show as date;
use wharfie_core::ingress::certificates::{
    Challenge, Issuer, Order, file_position, issuer, order_name, secret_name,
};
use wharfie_core::ingress::{Acme, CERTIFICATE, CertificateFiles, Filter, Route, Rule, Settings};
use wharfie_core::model::condition::Code;
use wharfie_core::model::report::NetworkFault;
use wharfie_proxy::Certificate;

use crate::context::{Context, now};
use crate::error::AgentError;
use crate::network::NetworkManager;
use crate::secrets::SecretManager;
use crate::zone::ZoneManager;
use account::{OpenAccount, Renewals};
pub(crate) use authority::Authority;
use delays::Delays;
use stored::{AUTHORITY, Stored, StoredCertificate};

/// Begins the paths that authorities ask for (RFC 8555 section 8.3).
pub(super) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// Source of the faults in the node's report.
const FAULT_SOURCE: &str = "certificates";

/// The names that need certificates, and where they come from.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Wanted {
    pub(super) names: BTreeSet<String>,
    /// Those of the names that the cluster's own authority certifies, although they may be public.
    own_ca: BTreeSet<String>,
    pub(super) acme: Option<Acme>,
    pub(super) files: Vec<CertificateFiles>,
}

impl Wanted {
    /// The certificates that routes need.
    pub(super) fn of(settings: &Settings, routes: &[Route]) -> Self {
        Self {
            names: match settings.https {
                0 => BTreeSet::new(),
                _ => wharfie_core::ingress::certificates::names(routes),
            },
            own_ca: wharfie_core::ingress::certificates::names_of_own_ca(routes),
            acme: settings.acme.clone(),
            files: settings.certificate_files.clone(),
        }
    }

    /// The kind of authority for a name.
    fn issuer(&self, name: &str) -> Option<Issuer> {
        if self.own_ca.contains(name) {
            Some(Issuer::Cluster)
        } else {
            issuer(name, self.acme.as_ref())
        }
    }

    /// The names that an authority has to certify. A wildcard stands for the names below it, unless its order fails.
    fn names_of<'w>(
        &'w self,
        kind: Issuer,
        stored: &'w Stored,
    ) -> impl Iterator<Item = &'w String> {
        self.names.iter().filter(move |name| {
            let wildcard = name
                .split_once('.')
                .map(|(_, parent)| format!("*.{parent}"));
            let is_covered = wildcard.is_some_and(|wildcard| {
                wildcard != **name
                    && self.names.contains(&wildcard)
                    && [Some(kind), Some(Issuer::Acme)].contains(&self.issuer(&wildcard))
                    && stored
                        .orders
                        .get(&wildcard)
                        .is_none_or(|order| order.failures == 0)
            });
            self.issuer(name) == Some(kind) && !is_covered
        })
    }
}

/// Manages the certificates of the cluster.
pub(crate) struct CertificateManager {
    context: Arc<Context>,
    networks: Arc<NetworkManager>,
    secrets: Arc<SecretManager>,
    pub(super) zone: Arc<ZoneManager>,
    /// Follows the proxy's configuration, so it is empty after a start and late after a change. Requests bring their own.
    wanted: watch::Sender<Wanted>,
    /// Signalled when a certificate or an order may have changed, or the nodes that are up.
    changed: watch::Sender<()>,
    stored: Mutex<Option<(StoreState, Arc<Stored>)>>,
    account: tokio::sync::Mutex<Option<OpenAccount>>,
    /// Locked while lego runs. Its runs share one account, and some providers keep only one record for a name.
    lego: tokio::sync::Mutex<()>,
    delays: Delays,
    renewals: Renewals,
}

/// Answers an authority that checks whether the cluster controls a name.
fn answer_route(token: &str, answer: &str) -> Route {
    Route {
        name: "certificate order".to_owned(),
        rule: Rule::Path(format!("{CHALLENGE_PATH}{token}")),
        priority: i64::MAX,

        filters: vec![Filter::Text {
            status: 200,
            text: answer.to_owned(),
        }],
        ..Route::default()
    }
}

/// The state of the store when the certificates were read.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StoreState {
    changes_of_secrets: u64,
    listed_files: usize,
}

impl CertificateManager {
    pub(crate) fn new(
        networks: Arc<NetworkManager>,
        secrets: Arc<SecretManager>,
        zone: Arc<ZoneManager>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(&networks.context),
            networks,
            secrets,
            zone,
            wanted: watch::Sender::default(),
            changed: watch::Sender::default(),
            stored: Mutex::default(),
            account: tokio::sync::Mutex::default(),
            lego: tokio::sync::Mutex::default(),
            delays: Delays::default(),
            renewals: Renewals::default(),
        })
    }

    /// Sets which names need certificates, and looks whether there is something to order.
    pub(super) fn set_wanted(&self, wanted: Wanted) {
        self.wanted.send_replace(wanted);
        self.changed.send_replace(());
    }

    /// All certificates and orders. They are decrypted only after a change.
    pub(super) async fn stored(&self) -> Arc<Stored> {
        let objects = self.context.cache.ingress();
        let state = StoreState {
            changes_of_secrets: self.secrets.changes(),
            listed_files: objects
                .settings
                .as_ref()
                .map_or(0, |s| s.certificate_files.len()),
        };
        let lock = || self.stored.lock();
        if let Some((at, stored)) = &*lock()
            && *at == state
        {
            return Arc::clone(stored);
        }
        let (mut secrets, is_complete) = self.secrets.all_with_prefix(CERTIFICATE).await;
        // The node with the files may store them again before it learns that they were removed.
        secrets.retain(|name, _| !files::is_unlisted(name, state.listed_files));
        let stored = Arc::new(Stored::read(secrets, is_complete));
        *lock() = is_complete.then(|| (state, Arc::clone(&stored)));
        stored
    }

    /// The certificates that the proxy serves, and the routes that answer authorities.
    pub(super) async fn for_proxy(&self) -> (Vec<Certificate>, Vec<Route>) {
        let stored = self.stored().await;
        let certificate = |pem: &String, challenge| Certificate {
            chain: pem.clone(),
            key: pem.clone(),
            challenge,
        };
        // The proxy uses the first one that fits a name.
        let mut all = stored.certificates.iter().collect::<Vec<_>>();
        let now = now();
        all.sort_by_key(|c| (c.rank(now), &c.secret));
        let mut certificates: Vec<Certificate> =
            all.iter().map(|c| certificate(&c.pem, false)).collect();
        let mut routes = Vec::new();
        for challenge in stored.orders.values().flat_map(|o| &o.challenges) {
            match challenge {
                Challenge::Http(token, answer) => routes.push(answer_route(token, answer)),
                Challenge::Tls(pem) => certificates.push(certificate(pem, true)),
                Challenge::Dns(_) => {}
            }
        }
        (certificates, routes)
    }

    /// Stores a certificate with its key. `note` stands in the history of the secret.
    async fn store_certificate(&self, name: &str, pem: &str, note: &str) -> Result<(), AgentError> {
        let secret = secret_name(name);
        self.secrets
            .store(&secret, Some(pem.as_bytes()), note)
            .await
    }

    async fn store_order(&self, name: &str, order: &Order) -> Result<(), AgentError> {
        let bytes = serde_json::to_vec(order).map_err(|e| AgentError::internal(e.to_string()))?;
        let secret = order_name(name);
        self.secrets
            .store(&secret, Some(&bytes), "certificate order")
            .await
    }

    /// The cluster's own authority. The node that issues certificates creates it.
    async fn authority(&self) -> Result<Authority, AgentError> {
        let stored = self.stored().await;
        if let Some(authority) = &stored.authority {
            return Ok(authority.clone());
        }
        self.create_authority().await
    }

    /// Stores a new authority, in place of any other.
    async fn create_authority(&self) -> Result<Authority, AgentError> {
        let failed = |e: String| {
            AgentError::internal(format!(
                "the cluster's certificate authority cannot be created: {e}"
            ))
        };
        let authority = Authority::generate().map_err(|e| failed(e.to_string()))?;
        let bytes = serde_json::to_vec(&authority).map_err(|e| failed(e.to_string()))?;
        let written = self
            .secrets
            .store(AUTHORITY, Some(&bytes), "certificate authority");
        written.await?;
        info!("created the cluster's certificate authority for private names");
        Ok(authority)
    }

    /// The root certificate of the cluster's own authority, in PEM format.
    pub(super) async fn root(&self) -> Result<String, AgentError> {
        Ok(self.existing_authority().await?.certificate)
    }

    /// The cluster's own authority. Creates it, unless there may be one that this node cannot decrypt now.
    pub(crate) async fn ensure_authority(&self) -> Result<Authority, AgentError> {
        if self.stored().await.is_complete {
            self.authority().await
        } else {
            self.existing_authority().await
        }
    }

    /// The cluster's own authority, if it has one.
    pub(crate) async fn existing_authority(&self) -> Result<Authority, AgentError> {
        let stored = self.stored().await;
        let authority = stored.authority.as_ref();
        let none = || {
            if stored.is_complete {
                AgentError::failed("the cluster has no certificate authority yet")
                .help("it is created with the first user token, or the first route for a private name such as nas.lan")
            } else {
                AgentError::failed(
                    "this node cannot decrypt the key of the cluster's certificate authority now",
                )
                .help("try again when the other nodes are up")
            }
        };
        authority.cloned().ok_or_else(none)
    }

    /// Reports problems. Each has the host name whose order has failed, if it is about one.
    fn set_faults(&self, faults: BTreeSet<(String, Option<String>)>) {
        let fix = "fix the cause; the agent retries by itself, or at once after `wharfie ingress renew NAME`";
        let fault = |(what, name): (String, Option<String>)| NetworkFault {
            what,
            failed_order: name.unwrap_or_default(),
            fix: fix.to_owned(),
            code: Some(Code::CertificateFailed),
            ..NetworkFault::default()
        };
        let faults = faults.into_iter().map(fault).collect();
        self.networks.set_network_faults(FAULT_SOURCE, faults);
    }

    /// Asks for new certificates before they are due.
    pub(super) async fn renew(&self, wanted: &Wanted, names: &[String]) -> Result<(), AgentError> {
        let stored = self.stored().await;
        for name in names {
            if !wanted.names.contains(name) {
                return Err(
                    AgentError::failed(format!("no route serves {name} over HTTPS"))
                        .help("`wharfie ingress ls` lists the routes"),
                );
            }
            if wanted.issuer(name) != Some(Issuer::Acme) {
                return Err(
                    AgentError::failed(format!("{name} does not use a public CA")).help(
                        "`wharfie ingress init --acme MAIL` orders certificates for public names",
                    ),
                );
            }
            if !wanted
                .names_of(Issuer::Acme, &stored)
                .any(|own| own == name)
            {
                let parent = name.split_once('.').unwrap_or_default().1;
                return Err(AgentError::failed(format!(
                    "{name} has the certificate of a wildcard"
                ))
                .help(format!(
                    "`wharfie ingress renew '*.{parent}'` renews that one"
                )));
            }
        }
        for name in names {
            let mut order = stored.orders.get(name).cloned().unwrap_or_default();
            (order.renew, order.failures) = (now(), 0);
            self.store_order(name, &order).await?;
        }
        Ok(())
    }

    /// Stores certificates that another tool got. They are renewed like those that Wharfie ordered.
    pub(super) async fn import(&self, all: &[ImportedCertificate]) -> Result<(), AgentError> {
        let stored = self.stored().await;
        let mut by_name = std::collections::BTreeMap::new();
        for ImportedCertificate { name, pem } in all {
            let read = StoredCertificate::read(name, pem.as_bytes());
            let read = read.and_then(|c| {
                c.covers(name)
                    .then_some(c)
                    .ok_or_else(|| "it is for other names".to_owned())
            });
            let read = read.map_err(|why| {
                AgentError::invalid(format!("the certificate for {name} cannot be used: {why}"))
            })?;
            // Each name is renewed on its own, which must not take the certificate from the others.
            let is_better = |other: &String| {
                stored
                    .find_public(other)
                    .is_none_or(|own| own.until <= read.until)
            };
            for name in read
                .names()
                .into_iter()
                .filter(is_better)
                .chain([name.clone()])
            {
                let best = by_name.entry(name).or_insert((read.until, pem));
                *best = (read.until, pem).max(*best);
            }
        }
        for (name, (_, pem)) in by_name {
            self.store_certificate(&name, pem, "ingress import").await?;
        }
        Ok(())
    }

    /// The certificate for a name, or why there is none.
    pub(super) async fn describe(&self, wanted: &Wanted, name: &str) -> String {
        let stored = self.stored().await;
        let failure = self.why_not(name, &stored);
        let failure = failure.map(|why| format!("; the last order failed: {why}"));
        let failure = failure.unwrap_or_default();
        if let Some(found) = stored.find(name) {
            let state = if found.until > now() {
                "is valid until"
            } else {
                "expired on"
            };
            let Some(of) = found.is_of_user().then_some(&found.secret) else {
                return format!(
                    "its certificate {state} {}, issued by {}{failure}",
                    date(found.until),
                    found.issuer
                );
            };
            let of = match file_position(of).and_then(|p| wanted.files.get(p)) {
                Some(files) => format!("that in {}", files.paths.join(", ")),
                None => format!("secret {of}"),
            };
            return format!(
                "its certificate is {of}, which {state} {}",
                date(found.until)
            );
        }
        match wanted.issuer(name) {
            Some(_) if failure.is_empty() => "its certificate is being ordered".to_owned(),
            Some(_) => format!("it has no certificate{failure}"),
            None => "it has no certificate, so HTTPS does not work: `wharfie ingress init --acme MAIL` orders one, and \
                     `wharfie ingress init --certificate CHAIN,KEY` uses one that you have"
                .to_owned(),
        }
    }
}

/// Orders certificates as long as the agent runs, if this node is the one that does. Private names do not wait for a public
/// authority.
pub(crate) async fn maintain(manager: Arc<CertificateManager>) {
    let private = repeat(&manager, || manager.issue_due());
    let public = repeat(&manager, || manager.order_due());
    tokio::join!(private, public, manager.follow_files());
}

/// Repeats some work after the pause that it returns, or when something has changed.
async fn repeat<F: Future<Output = Duration>>(manager: &CertificateManager, work: impl Fn() -> F) {
    let mut changed = manager.changed.subscribe();
    loop {
        changed.mark_unchanged();
        let pause = work().await;
        tokio::select! {
            _ = changed.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}
