//! A stack whose three services share an image. Some of the images in its registry fail in one of the services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::RngExt;
use serde_json::json;
use wharfie_compose::model::{Dependency, ImageBuild, Project, Service};
use wharfie_core::cluster::snapshot::StackEntry;
use wharfie_core::model::observed::Image;
use wharfie_core::stack::heal::Millis;
use wharfie_core::stack::rollout::{Phase, Rollout};
use wharfie_core::updates::{
    Abort, Action, Event, Offer, Purpose, RegistryError, UpdateController, UpdateFacts, UpdateState,
};
use wharfie_core::{Intent, Stack};

use super::{Cluster, END, Store};

const IMAGE: &str = "app:1";
/// Each depends on the one before it.
const SERVICES: [&str; 3] = ["web", "api", "cron"];
const ROLLOUT_MS: Millis = 4_000;

/// A fault that the checks have to detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// The progress of an update is not stored for other nodes.
    NoProgress,
    /// The services before one that has failed are not rolled back.
    NoRevert,
}

/// A run of a controller, and the result of its last action.
struct Run {
    controller: UpdateController,
    event: Event,
}

struct World {
    cluster: Cluster,
    mutation: Option<Mutation>,
    /// The images that the tag has had, each with the service in which it fails. The digest of one is its index.
    registry: Vec<Option<&'static str>>,
    entry: StackEntry,
    /// The service that is rolled out, the image that it had, and when that ends.
    rollout: Option<(String, ImageBuild, Millis)>,
    store: Store<UpdateState>,
    runs: Vec<Option<Run>>,
    /// The services that have a snapshot of the data with each image.
    snapshots: BTreeSet<(String, usize)>,
    /// The images that each service was updated to.
    tried: BTreeSet<(String, usize)>,
}

fn build(number: usize) -> ImageBuild {
    ImageBuild {
        id: number.to_string(),
        fingerprint: number.to_string(),
        repo_digest: format!("app@{number}"),
        ..ImageBuild::default()
    }
}

fn stack() -> Stack {
    let mut project = Project::default();
    for (position, name) in SERVICES.into_iter().enumerate() {
        let before = SERVICES[..position].last();
        let service = Service {
            name: name.to_owned(),
            image: IMAGE.to_owned(),
            depends_on: before
                .map(|name| ((*name).to_owned(), Dependency::default()))
                .into_iter()
                .collect(),
            extensions: [(
                "x-wharfie".to_owned(),
                json!({"updates": {"mode": "auto", "schedule": "@every 20s"}}),
            )]
            .into_iter()
            .collect(),
            ..Service::default()
        };
        project.services.insert(name.to_owned(), service);
        project.builds.insert(name.to_owned(), build(0));
    }
    Stack {
        active: project.services.keys().cloned().collect(),
        project,
        ..Stack::default()
    }
}

/// Runs one seed, and returns the number of updates of services.
///
/// # Errors
/// The promise that was broken.
pub fn run(seed: u64, mutation: Option<Mutation>) -> Result<usize, String> {
    let cluster = Cluster::new(seed);
    let mut world = World {
        registry: vec![None],
        entry: StackEntry {
            stack: Arc::new(stack()),
            ..StackEntry::default()
        },
        rollout: None,
        store: Store::new(&cluster),
        runs: cluster.nodes.iter().map(|_| None).collect(),
        snapshots: BTreeSet::new(),
        tried: BTreeSet::new(),
        mutation,
        cluster,
    };
    while world.cluster.now < END {
        world.tick()?;
    }
    world.check_end()?;
    Ok(world.tried.len())
}

impl World {
    fn image_of(&self, service: &str) -> usize {
        self.entry.stack.project.builds[service]
            .id
            .parse()
            .unwrap_or_default()
    }

    fn tick(&mut self) -> Result<(), String> {
        if let Some(node) = self.cluster.tick() {
            self.runs[node] = None;
        }
        self.store.replicate(&self.cluster);
        if self.cluster.happens(0.01) {
            self.registry.push(
                SERVICES
                    .get(self.cluster.random.random_range(0..6))
                    .copied(),
            );
        }
        if let Some((service, former, _)) = self
            .rollout
            .take_if(|(_, _, ends)| *ends <= self.cluster.now)
        {
            if self.registry[self.image_of(&service)] == Some(&service) {
                self.set(
                    &service,
                    former,
                    Phase::RolledBack("it is unhealthy".to_owned()),
                );
            } else {
                self.set(&service, build(self.image_of(&service)), Phase::Completed);
            }
        }
        for node in (0..self.runs.len())
            .filter(|node| self.cluster.runs(*node))
            .collect::<Vec<_>>()
        {
            self.step(node)?;
        }
        Ok(())
    }

    fn set(&mut self, service: &str, image: ImageBuild, phase: Phase) {
        Arc::make_mut(&mut self.entry.stack)
            .project
            .builds
            .insert(service.to_owned(), image);
        Arc::make_mut(&mut self.entry.assignments)
            .entry(service.to_owned())
            .or_default()
            .rollout = Some(Rollout {
            phase,
            before: Vec::new(),
            from: String::new(),
            revision: String::new(),
            updated: BTreeSet::new(),
            group: BTreeSet::new(),
            keeps_previous: Default::default(),
            moved: BTreeSet::new(),
            skipped: BTreeSet::new(),
            failed: BTreeSet::new(),
            back: None,
            restore: None,
            began: self.cluster.now,
            stepped: self.cluster.now,
            trial: Default::default(),
        });
    }

    fn step(&mut self, node: usize) -> Result<(), String> {
        let cluster = &self.cluster;
        let now = self.cluster.now;
        let Run {
            mut controller,
            event,
        } = self.runs[node].take().unwrap_or_else(|| Run {
            controller: UpdateController::new(Purpose::Schedule, now),
            event: Event::Tick,
        });
        let mut states = self.store.on(node);
        if self.mutation == Some(Mutation::NoProgress) {
            for state in states.values_mut() {
                state
                    .progress
                    .take_if(|progress| *progress.node != node.to_string());
            }
        }
        let facts = UpdateFacts {
            entry: &self.entry,
            states: &states,
            me: &node.to_string().into(),
            may_act: cluster.may_act(node),
            is_checker: cluster.has_duty(node),
            is_working: &|id| cluster.answers(id),
        };
        // A node with nothing to do costs the most time.
        if !facts.is_checker
            && matches!(event, Event::Tick)
            && states.values().all(|state| state.progress.is_none())
        {
            return Ok(());
        }
        let step = controller.step(event, &facts, now);
        for (service, state) in step.writes {
            self.store.put(&self.cluster, node, &service, state);
        }
        // The worst moment for a crash is between the writes and the action.
        if self.cluster.has_faults
            && !matches!(step.action, Action::Wait)
            && self.cluster.happens(0.02)
        {
            return Ok(());
        }
        if let Some(event) = self.perform(node, step.action)? {
            self.runs[node] = Some(Run { controller, event });
        }
        Ok(())
    }

    fn perform(&mut self, node: usize, action: Action) -> Result<Option<Event>, String> {
        let now = self.cluster.now;
        let is_connected = self.cluster.is_connected(node);
        Ok(Some(match action {
            Action::Ask { .. } if self.cluster.has_faults && self.cluster.happens(0.1) => {
                Event::Answered(Err(RegistryError {
                    text: "too many requests".to_owned(),
                    not_before: Some(now + 3_000),
                }))
            }
            Action::Ask { image, .. } => Event::Answered(Ok(Offer {
                image,
                digest: (self.registry.len() - 1).to_string(),
                seen: now,
            })),
            Action::Pull(offer, _) => Event::Pulled(Ok(Image {
                id: offer.digest.clone(),
                fingerprint: offer.digest,
                ..Image::default()
            })),
            Action::Snapshot(_) if !is_connected => {
                Event::Snapshotted(Err("no node answers".to_owned()))
            }
            Action::Snapshot(services) => {
                let taken = Vec::from_iter(
                    services
                        .iter()
                        .map(|service| (service.clone(), self.image_of(service))),
                );
                self.snapshots.extend(taken);
                Event::Snapshotted(Ok(BTreeMap::new()))
            }
            Action::Change { .. } if !is_connected => Event::Changed(Err(Abort {
                why: "no node answers".to_owned(),
                has_begun: false,
            })),
            Action::Change { intent, image } => {
                self.change(*intent, image)?;
                Event::Changed(Ok(()))
            }
            Action::Wait => Event::Tick,
            Action::Done(_) => return Ok(None),
        }))
    }

    fn change(&mut self, intent: Intent, image: Option<(Offer, String)>) -> Result<(), String> {
        let (service, number) = match (intent, image) {
            (_, Some((offer, service))) => {
                let number = offer.digest.parse().unwrap_or_default();
                let earlier = SERVICES.iter().take_while(|name| **name != service);
                if let Some(name) = earlier.last().filter(|name| self.image_of(name) != number) {
                    return Err(format!(
                        "{service} gets image {number} before {name}, which it depends on"
                    ));
                }
                if !self
                    .snapshots
                    .contains(&(service.clone(), self.image_of(&service)))
                {
                    return Err(format!("{service} gets image {number} without a snapshot"));
                }
                if !self.tried.insert((service.clone(), number))
                    && self.registry[number] == Some(&service)
                {
                    return Err(format!(
                        "{service} gets image {number} again, which has failed"
                    ));
                }
                (service, number)
            }
            (Intent::Restore { stack }, None) if self.mutation != Some(Mutation::NoRevert) => {
                let mut changed = stack
                    .project
                    .builds
                    .iter()
                    .filter(|(service, build)| build.id != self.image_of(service).to_string());
                let (service, build) = changed.next().ok_or("a rollback changes nothing")?;
                (service.clone(), build.id.parse().unwrap_or_default())
            }
            _ => return Ok(()),
        };
        if let Some((other, ..)) = &self.rollout {
            return Err(format!(
                "{service} is changed during the rollout of {other}"
            ));
        }
        self.rollout = Some((
            service.clone(),
            build(self.image_of(&service)),
            self.cluster.now + ROLLOUT_MS,
        ));
        self.set(&service, build(number), Phase::Updating);
        Ok(())
    }

    fn check_end(&self) -> Result<(), String> {
        let images = SERVICES.map(|service| self.image_of(service));
        let states = self.store.on(0);
        let last = self.registry.len() - 1;
        let is_reported = states.values().any(|state| state.failure.is_some());
        let broken = match () {
            () if images.iter().any(|image| *image != images[0]) => {
                "the services have different images"
            }
            () if states.values().any(|state| state.progress.is_some()) => {
                "an update has not ended"
            }
            () if images[0] == last => return Ok(()),
            () if !is_reported => "the last image does not run, and no failure is reported",
            () if self.registry[last].is_none() && !self.cluster.has_faults => {
                "the last image is good, and does not run"
            }
            () => return Ok(()),
        };
        Err(format!(
            "{broken}: {images:?} of {:?}, {states:?}",
            self.registry
        ))
    }
}
