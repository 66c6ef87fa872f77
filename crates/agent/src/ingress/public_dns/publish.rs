//! The publisher: probes the nodes' addresses, and writes them at the provider.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};
use wharfie_core::cluster::duty;
use wharfie_core::director::Confidence;
use wharfie_core::ingress::Settings;
use wharfie_core::ingress::public_dns::{
    self, Addresses, Answer, DnsProblem, Failure, Goal, MARK, NameState, PublicHost, PublicName,
    Publisher, Work, public_hosts,
};
use wharfie_spawn::join_all;
use wharfie_time::{Millis, millis};

use crate::context::now;
use crate::ingress::IngressManager;
use crate::ingress::dns_providers::{OpenName, ProviderError, parse};
use crate::kinds::{DNS_MARK, PUBLIC_ADDRESSES, PUBLIC_NAME};

/// The first node for this duty is the publisher.
const DUTY: &str = "public names";
const FAULT_SOURCE: &str = "public names";
/// Long enough for a second SYN, which Linux sends after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Names that are worked on at the same time.
const PARALLEL_NAMES: usize = 8;
/// Time after which a round starts no more names, so that a long list does not keep the next change of the nodes waiting.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest `Retry-After` that is followed.
const MAX_PAUSE_MS: Millis = 900_000;

/// Connects to the proxy's ports at an address, until one accepts.
async fn probe(address: IpAddr, settings: &Settings) -> Answer {
    let ports = [settings.https, settings.http].into_iter();
    let connect = |port| Box::pin(TcpStream::connect((address, port)));
    let first = futures_util::future::select_ok(ports.filter(|port| *port != 0).map(connect));
    match timeout(PROBE_TIMEOUT, first).await {
        Ok(Ok(_)) => Answer::Open,
        Ok(Err(e))
            if matches!(
                e.kind(),
                ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable
            ) =>
        {
            Answer::Unknown
        }
        _ => Answer::Silent,
    }
}

/// Brings one name up to date. Returns its state, and the addresses that it has lost.
async fn work_on(
    publisher: &Publisher,
    work: &Work,
    stored: Option<&PublicName>,
) -> Result<(NameState, Addresses), ProviderError> {
    let Some((open, found)) = OpenName::read(&work.name, publisher.goal(), stored).await? else {
        return Ok((NameState::NoZone, Addresses::new()));
    };
    let (edit, state) = publisher.edit(work, &found, stored);
    let Some(edit) = edit else {
        return Ok((state, Addresses::new()));
    };
    if !open.write(&edit).await? {
        return Ok((found.state_of_other(), Addresses::new()));
    }
    let withdrawn = edit.withdrawn_from(&found);
    info!(name = work.name, "public records: {edit}");
    Ok((state, withdrawn))
}

/// The loop's state while this node is the publisher.
struct Session<'m> {
    manager: &'m IngressManager,
    publisher: Publisher,
    began: Instant,
}

impl Session<'_> {
    fn elapsed(&self) -> Millis {
        millis(self.began.elapsed())
    }

    async fn probe_hosts(&mut self, hosts: &[PublicHost], settings: &Settings) {
        let context = &self.manager.context;
        let found = context.cache.objects.of(&PUBLIC_ADDRESSES);
        let me = context.nodes.id();
        let own = hosts
            .iter()
            .filter(|host| host.id == me)
            .flat_map(|host| &host.addresses);
        let mut routers = Addresses::from_iter(own.copied());
        routers.extend(found.get(me.as_str()).and_then(|found| found.outer));
        let is_router =
            |address| routers.contains(&address) && UdpSocket::bind((address, 0)).is_err();
        let due = self.publisher.due_probes(hosts);
        let answers = join_all(due.iter().map(|(address, _)| probe(*address, settings))).await;
        for (probe, answer) in due.into_iter().zip(answers) {
            let answer = if answer == Answer::Silent && is_router(probe.0) {
                Answer::BehindRouter
            } else {
                answer
            };
            self.publisher.note_answer(probe, answer);
        }
    }

    /// The public names of all routes. The cluster answers for those in its own zone itself.
    fn routed_names(&self, settings: &Settings) -> BTreeSet<String> {
        let mut names = public_dns::names(&self.manager.table(settings).routes);
        let zone = &self.manager.certificates.zone;
        names.retain(|name| parse(name).is_ok_and(|name| !zone.contains(&name)));
        names
    }

    /// Works on the names that are due. Returns whether there were any.
    async fn update_names(&mut self, hosts: &[PublicHost]) -> bool {
        let context = &self.manager.context;
        let stored = context.cache.objects.of(&PUBLIC_NAME);
        let elapsed = self.elapsed();
        let due = self.publisher.due(hosts, &stored, PARALLEL_NAMES, elapsed);
        let publishing = self.publisher.goal().publishing.clone();
        let with_state = |state| PublicName {
            publishing: publishing.clone(),
            state,
        };
        // Another publisher has to know of records that this one writes just before it dies.
        let new = due.iter().filter(|work| !stored.contains_key(&work.name));
        let pending = with_state(NameState::Pending);
        self.store(
            new.map(|work| PUBLIC_NAME.put(&work.name, &pending))
                .collect(),
        )
        .await;
        let each = due
            .iter()
            .map(|work| work_on(&self.publisher, work, stored.get(&work.name)));
        let results = join_all(each).await;
        let elapsed = self.elapsed();
        let mut puts = Vec::new();
        for (work, result) in due.iter().zip(results) {
            match result {
                Ok((state, withdrawn)) => {
                    self.publisher.succeed(&work.name, &withdrawn, elapsed);
                    let known = (!work.removes).then(|| with_state(state));
                    if known.is_none() || known.as_ref() != stored.get(&work.name) {
                        puts.push(PUBLIC_NAME.put_or_delete(&work.name, known.as_ref()));
                    }
                }
                Err(error) => {
                    let pause = match error {
                        ProviderError::Busy(_, until) => (until - now()).min(MAX_PAUSE_MS),
                        _ => 0,
                    };
                    let why = error.to_string();
                    warn!(
                        name = work.name,
                        "the public records are not updated: {why}"
                    );
                    self.publisher
                        .fail(&work.name, Failure { why, pause }, elapsed);
                }
            }
        }
        self.store(puts).await;
        !due.is_empty()
    }

    /// A full disk must not keep a dead node in the records, so a failure is only logged.
    async fn store(&self, puts: crate::context::Puts) {
        if !puts.is_empty() {
            let context = &self.manager.context;
            match context.put_cached(puts, "public name").await {
                Ok(records) => context.nodes.send_records(records),
                Err(e) => warn!("the state of public names is not stored: {}", e.text()),
            }
        }
    }

    /// One round. Returns the problems.
    async fn step(&mut self, settings: &Settings) -> Vec<DnsProblem> {
        let context = &self.manager.context;
        let objects = &context.cache.objects;
        let problem = |text: &str, fix: &str| {
            vec![DnsProblem {
                text: text.to_owned(),
                fix: fix.to_owned(),
            }]
        };
        let Some(mark) = objects.of(&DNS_MARK).get(MARK).cloned() else {
            return problem(
                "public names are not published, because the setting comes from another cluster",
                "`wharfie ingress init` publishes them from this one, and `wharfie ingress init --publish-dns none` removes the setting",
            );
        };
        let Some(credentials) = self.manager.certificates.credentials().await else {
            return problem(
                "public names are not updated, because this node cannot decrypt the provider's credentials",
                "bring the other nodes back, or run `wharfie ingress init --dns-credentials FILE`",
            );
        };
        let hosts = public_hosts(&context.snapshot(), &objects.of(&PUBLIC_ADDRESSES));
        self.probe_hosts(&hosts, settings).await;
        let confidence = context.confidence();
        let goal = Goal {
            publishing: settings.publish_dns.clone().unwrap_or_default(),
            targets: self
                .publisher
                .targets(&hosts, confidence == Confidence::Minority),
            mark,
            credentials,
        };
        let routed = self.routed_names(settings);
        let knows_all_routes = confidence == Confidence::Majority;
        let elapsed = self.elapsed();
        self.publisher.aim(
            goal,
            &routed,
            &objects.of(&PUBLIC_NAME),
            knows_all_routes,
            elapsed,
        );
        let began = Instant::now();
        while self.update_names(&hosts).await && began.elapsed() < ROUND_TIMEOUT {}
        self.publisher.problems(&hosts, &objects.of(&PUBLIC_NAME))
    }
}

/// Publishes the names whenever that is this node's duty, as long as the agent runs.
pub(crate) async fn publish_names(manager: Arc<IngressManager>) {
    let context = &manager.context;
    let started = Instant::now();
    let mut session = None;
    loop {
        let is_first = || {
            duty::ranked(&context.snapshot(), DUTY)
                .first()
                .is_some_and(|node| node.me)
        };
        let settings = context
            .ingress_settings()
            .filter(|s| s.publish_dns.is_some());
        match &settings {
            // An agent that starts or stops has no contact with nodes that work.
            Some(settings)
                if is_first()
                    && !context.is_closing()
                    && !context.nodes.is_expelled()
                    && !context.access.is_void()
                    && manager.networks.is_cluster_known(started.elapsed()) =>
            {
                let session = session.get_or_insert_with(|| Session {
                    manager: &manager,
                    publisher: Publisher::default(),
                    began: Instant::now(),
                });
                let problems = session.step(settings).await;
                manager.set_dns_problems(FAULT_SOURCE, problems);
            }
            _ => {
                session = None;
                manager.set_dns_problems(FAULT_SOURCE, None);
            }
        }
        manager.pause_public_dns(settings.is_some()).await;
    }
}
