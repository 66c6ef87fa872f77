//! Keeps images current. One node for each stack asks the [`registry`], and [`deploy`]s what is due. Decisions are in
//! [`wharfie_core::updates`].

mod deploy;
mod registry;
mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tokio::sync::Mutex;
use tracing::{info, warn};
use wharfie_core::condition::{Code, Condition, Subject};
use wharfie_core::heal::Millis;
use wharfie_core::jobs::alarm::Notice;
use wharfie_core::names::split_image;
use wharfie_core::presence::Confidence;
use wharfie_core::snapshot::NodeSnapshot;
use wharfie_core::updates::{self, Occasion, Offer, Policy, UpdateState};
use wharfie_core::{ClusterSnapshot, Stack, duty};

use crate::context::{Context, now};
use crate::error::AgentError;
use crate::images::ImageManager;
use crate::kinds::{UPDATE, stack_of};
use registry::{Registry, RegistryError};
pub(crate) use routes::{all_updates, routes};

/// Longest sleep while services have updates. Nodes come and go, and timers do not notice that the clock was set.
const MAX_SLEEP_MS: Millis = 10_000;

pub(crate) struct UpdateManager {
    context: Arc<Context>,
    images: Arc<ImageManager>,
    /// Held from the read of a state to its write. It has the registries that have asked for a pause, by server.
    checking: Mutex<BTreeMap<String, RegistryError>>,
}

/// The answers of registries in one round, by image name and range. Many services may have the same image.
type Answers = BTreeMap<String, Result<Offer, RegistryError>>;

/// One service whose image is kept current.
struct Watched<'a> {
    stack: &'a Stack,
    service: &'a str,
    policy: Policy,
}

impl Watched<'_> {
    fn key(&self) -> String {
        format!("{}/{}", self.stack.project.name, self.service)
    }

    fn image(&self) -> &str {
        self.stack
            .project
            .any_service(self.service)
            .map_or("", |service| &service.image)
    }

    /// The digest of the build that it runs; empty if that is not known.
    fn digest(&self) -> &str {
        self.stack
            .project
            .builds
            .get(self.service)
            .map_or("", |build| updates::digest_of(&build.repo_digest))
    }

    fn state(&self, context: &Context) -> UpdateState {
        context
            .cache
            .objects
            .of(&UPDATE)
            .get(&self.key())
            .cloned()
            .unwrap_or_default()
    }
}

fn watched(stack: &Stack) -> impl Iterator<Item = Watched<'_>> {
    let policies = updates::policies(&stack.project).into_iter();
    let desired = policies
        .filter(|(service, _)| stack.active.contains(*service) || stack.jobs.contains(*service));
    desired.map(move |(service, policy)| Watched {
        stack,
        service,
        policy,
    })
}

/// The node that asks for a stack. Its home comes first, since the login to a registry may be there alone.
fn checker<'s>(snapshot: &'s ClusterSnapshot, stack: &Stack) -> Option<&'s NodeSnapshot> {
    let ranked = duty::ranked(snapshot, &stack.project.name);
    let has_engine = |node: &NodeSnapshot| {
        node.report
            .as_ref()
            .is_some_and(|report| report.engine_away.is_none())
    };
    ranked
        .iter()
        .find(|node| node.id == stack.home && has_engine(node))
        .or(ranked.first())
        .copied()
}

impl UpdateManager {
    pub(crate) fn new(context: Arc<Context>, images: Arc<ImageManager>) -> Arc<Self> {
        Arc::new(Self {
            context,
            images,
            checking: Mutex::default(),
        })
    }

    /// Checks and updates images as long as the agent runs, one service at a time.
    pub(crate) async fn run(self: Arc<Self>, api: Router) {
        let mut revisions = self.context.notify.revisions.subscribe();
        loop {
            let pause = self
                .round(&api)
                .await
                .map(|next| (next - now()).clamp(100, MAX_SLEEP_MS));
            let pause = pause.map_or(Duration::MAX, |pause| {
                Duration::from_millis(pause.unsigned_abs())
            });
            let _ = tokio::time::timeout(pause, revisions.changed()).await;
        }
    }

    fn has_duty(&self, stack: &Stack) -> bool {
        let snapshot = self.context.snapshot();
        let may_act = duty::may_act(&snapshot)
            && self.context.confidence() != Confidence::Rejoined
            && self.context.engine().is_ok();
        may_act
            && !self.context.is_closing()
            && checker(&snapshot, stack).is_some_and(|node| node.me)
    }

    /// Does what is due. Returns when the next check is, if any service has updates.
    async fn round(&self, api: &Router) -> Option<Millis> {
        let (mut answers, mut next, mut keys) = (Answers::new(), None, Vec::new());
        let began = now();
        for entry in self.context.cache.extended_stacks().values() {
            for service in watched(&entry.stack) {
                keys.push(service.key());
                let mut due = now() + MAX_SLEEP_MS;
                if self.has_duty(&entry.stack) {
                    match self.step(api, &service, began, &mut answers).await {
                        Ok(()) => {
                            due = service
                                .state(&self.context)
                                .next_check(&service.policy, service.image())
                        }
                        Err(failure) => warn!(
                            service = service.key(),
                            "its updates have to wait: {}",
                            failure.text()
                        ),
                    }
                }
                next = next.into_iter().chain([due]).min();
            }
        }
        for key in self
            .context
            .cache
            .objects
            .of(&UPDATE)
            .keys()
            .filter(|key| !keys.contains(key))
        {
            let mut stack = Stack::clone(&self.context.cache.desired(stack_of(key)));
            stack_of(key).clone_into(&mut stack.project.name);
            if self.has_duty(&stack) && watched(&stack).all(|service| service.key() != *key) {
                // It is tried again in the next round.
                let _ = self
                    .context
                    .put_everywhere(UPDATE.delete(key), "update")
                    .await;
            }
        }
        next
    }

    /// `began` is the start of the round: a long update must not make the next one miss its window.
    async fn step(
        &self,
        api: &Router,
        service: &Watched<'_>,
        began: Millis,
        answers: &mut Answers,
    ) -> Result<(), AgentError> {
        let Some(occasion) =
            service
                .state(&self.context)
                .due(&service.policy, service.image(), began)
        else {
            return Ok(());
        };
        let state = self.check(service, false, answers).await?;
        match state.deployable(&service.policy, now()) {
            Some(offer) if occasion == Occasion::Scheduled && state.error.is_none() => {
                self.deploy(api, service, offer).await
            }
            _ => Ok(()),
        }
    }

    /// Asks the registry of a service, and stores the answer. `is_requested` says that a user asks.
    async fn check(
        &self,
        service: &Watched<'_>,
        is_requested: bool,
        answers: &mut Answers,
    ) -> Result<UpdateState, AgentError> {
        let mut pauses = self.checking.lock().await;
        let mut state = service.state(&self.context);
        state.is_acknowledged |= is_requested && state.failure.is_some();
        if now() >= state.not_before {
            let question = format!("{} {:?}", service.image(), service.policy.versions);
            if !answers.contains_key(&question) {
                answers.insert(question.clone(), self.ask(service, &mut pauses).await);
            }
            if answers[&question]
                .as_ref()
                .is_err_and(|error| error.not_before.is_some())
            {
                state.postponed = state.open_window(&service.policy, service.image(), now());
            } else if !is_requested {
                state.postponed = None;
            }
            (state.image, state.checked) = (service.image().to_owned(), now());
            match answers[&question].clone() {
                Ok(found) if state.observe(found.clone(), service.digest()) => {
                    self.announce(service, &found).await
                }
                Ok(_) => {}
                Err(RegistryError { text, not_before }) => {
                    (state.error, state.not_before) = (Some(text), not_before.unwrap_or(0))
                }
            }
        }
        self.context
            .put_everywhere(UPDATE.put(service.key(), &state), "update")
            .await?;
        Ok(state)
    }

    /// The image that the registry has for a service.
    async fn ask(
        &self,
        service: &Watched<'_>,
        pauses: &mut BTreeMap<String, RegistryError>,
    ) -> Result<Offer, RegistryError> {
        let image = service.image();
        let engine = self.context.engine().map_err(|fault| fault.text())?;
        let access = engine
            .registry_access(image)
            .await
            .map_err(|e| e.to_string())?;
        pauses.retain(|_, pause| pause.not_before > Some(now()));
        if let Some(pause) = pauses.get(&access.server) {
            return Err(pause.clone());
        }
        let (server, mut registry, tag) = (
            access.server.clone(),
            Registry::new(access).await,
            split_image(image).1,
        );
        let asked = async {
            let newest = match &service.policy.versions {
                None => tag.to_owned(),
                Some(range) => {
                    let tags = registry.tags().await?;
                    let newest = range.newest(tag, tags.iter().map(String::as_str));
                    newest.ok_or_else(|| format!("`versions` needs a tag such as 1.2.3, and the image has the tag {tag}"))?.to_owned()
                }
            };
            let image = if newest == tag {
                image.to_owned()
            } else {
                format!("{}:{newest}", updates::without_tag(image))
            };
            Ok(Offer {
                image,
                digest: registry.digest(&newest).await?,
                seen: now(),
            })
        };
        asked.await.inspect_err(|error: &RegistryError| {
            pauses.extend(error.not_before.map(|_| (server, error.clone())))
        })
    }

    async fn announce(&self, service: &Watched<'_>, offer: &Offer) {
        info!(
            service = service.key(),
            image = offer.image,
            digest = offer.digest,
            "its registry has a new image"
        );
        if !service.policy.is_automatic {
            let what = format!("{}@{} is available", offer.image, offer.digest);
            self.notify(service, Code::UpdateAvailable.name(), &what);
            let subject = Subject::Service(
                service.stack.project.name.clone(),
                service.service.to_owned(),
            );
            let text = format!("service {}: {what}", service.key());
            let fix = "`wharfie image outdated` says how to deploy it";
            self.context
                .announce(Condition::new(subject, Code::UpdateAvailable, text, fix))
                .await;
        }
    }

    fn notify(&self, service: &Watched<'_>, event: &'static str, text: &str) {
        let notice = Notice {
            event,
            text: format!("service {}: {text}", service.key()),
            subject: service.key(),
        };
        crate::jobs::notify(
            &self.context,
            &service.stack.project.name,
            service.service,
            &notice,
        );
    }
}
