//! Decides what a request changes, before anything is written.

use std::sync::Arc;

use wharfie_api::{Fault, Request};
use wharfie_compose::model::Project;
use wharfie_core::ingress::hosts::HOST;
use wharfie_core::ingress::old_proxy::{Candidate, OLD_PROXY};
use wharfie_core::ingress::{self};
use wharfie_core::jobs::before_rollout::{self, due_jobs};
use wharfie_core::model::desired::Definition;
use wharfie_core::model::small_networks;
use wharfie_core::network::scope;
use wharfie_core::stack::controller::Requested;
use wharfie_core::stack::intent::Change;
use wharfie_core::stack::volumes::held_services;
use wharfie_core::stack::{builds, defaults, transit};
use wharfie_core::{
    ClusterSnapshot, Intent, LocalTasks, NodeId, Observed, Stack, git, promote, updates,
};

use super::StackManager;
use super::apply::{extent, observe};
use super::request::one;
use super::worker::StackState;
use crate::context::{Puts, now};
use crate::error::{AgentError, engine_fault};
use crate::kinds::{INGRESS, UPDATE};
use crate::volume_ties::{check_removable, used_volumes};

/// Result of [`StackManager::decide`].
pub(super) struct Decided {
    /// Name of the stack.
    pub(super) name: String,
    pub(super) intent: Intent,
    /// The project of the intent. If it has none, the desired one.
    pub(super) project: Option<Project>,
    /// Observed state of the stack on this node. `None` if the Engine does not answer.
    pub(super) seen: Option<Observed>,
    pub(super) requested: Requested,
    /// The desired state after the request. `None` if the stack is removed.
    pub(super) after: Option<Stack>,
    pub(super) snapshot: Arc<ClusterSnapshot>,
    /// Objects to write for the networks, LAN addresses and host names that the stack needs.
    pub(super) networks: Puts,
}

impl StackManager {
    /// Decides what a request changes, and writes nothing.
    pub(super) async fn decide(
        &self,
        state: &StackState,
        request: Request,
    ) -> Result<Decided, Vec<Fault>> {
        let name = state.controller.name.as_str();
        let before = state.controller.stack.as_deref();
        let mut intent = self.intent(name, request.what).await.map_err(|f| vec![f])?;
        let scaled = intent.apply_scale(before);
        scaled.map_err(|refusal| vec![Fault::from(refusal)])?;
        let mut project = intent
            .project()
            .or_else(|| before.map(|stack| stack.project.clone()));
        if let Some(project) = &project {
            self.check_variables(before, &mut intent, project)
                .map_err(one)?;
        }
        if let (
            Intent::Up {
                project: sent,
                options,
            },
            Some(project),
        ) = (&mut intent, &mut project)
        {
            let settings = self.context.cache.ingress().settings.clone();
            let surroundings = self.context.route_surroundings();
            defaults::resolve(
                project,
                options,
                &surroundings,
                &settings.unwrap_or_default(),
            );
            small_networks::resolve(project, |network| self.networks.must_span(name, network));
            **sent = Definition::from(&*project);
        }
        let is_up = intent.brings_up();
        let spread = intent.spreads(before);
        let renewed = self.renewed_services(before, project.as_ref(), spread);
        let origin = git::origin_after(before.and_then(|stack| stack.origin.as_ref()), &intent);
        let origin = origin.map_err(|conflict| one(conflict.into()))?;
        if let (
            Intent::Up {
                project: sent,
                options,
            },
            Some(project),
        ) = (&mut intent, &mut project)
            && !options.is_scale
        {
            let none = Stack::default();
            let last = self
                .context
                .kept_images(name)
                .added_to(before.unwrap_or(&none));
            let found = self
                .images
                .identify_request(Some(&last), project, &request.images);
            let mut found = found.await;
            let is_derived = options.derived.is_some();
            found.retain(|image, _| {
                let keeps_build = is_derived || promote::is_kept(project, image);
                !keeps_build || request.images.contains_key(image)
            });
            project.builds = builds::resolve(Some(&last), project, &found);
            if is_derived {
                before_rollout::share_builds(project);
            } else {
                updates::mark_builds(project, &last, options);
            }
            if !options.is_update && !is_derived && options.pull.as_deref() != Some("always") {
                let states = self.context.cache.objects.of(&UPDATE);
                updates::keep_earlier_builds(project, &last, |service| {
                    let state = states
                        .get(&format!("{name}/{service}"))
                        .filter(|state| state.was_tried)?;
                    Some(state.offer.as_ref()?.digest.as_str())
                });
            }
            sent.set_builds(project.builds.clone());
            for service in &renewed {
                transit::renew(project, service);
            }
            sent.set_revisions(project.revisions.clone());
        }
        if let Intent::Restore { stack } = &intent {
            let checked = self.images.check_restorable(before, stack);
            checked.await.map_err(one)?;
        }
        let seen = self.observe_here(name, &intent, project.as_ref()).await;
        let seen = seen.map_err(|fault| vec![fault])?;
        let mut snapshot = self.context.snapshot();
        if let Some(before) = before
            && !spread
        {
            self.networks.confine(&mut snapshot, before);
        }
        if let Some(project) = project.as_ref()
            && is_up
        {
            self.context.refresh_volumes(&mut snapshot, project).await;
        }
        if let Intent::Down { options, .. } = &mut intent
            && options.volumes
            && !(snapshot.is_alone() && snapshot.stored.volumes.is_empty())
        {
            let mut stack = Stack::default();
            // Of a stack that is down, only the ties say which node's copies it has used.
            if before.is_some() || snapshot.is_alone() {
                self.set_home(&mut stack, before, request.on.as_deref());
            }
            let used = used_volumes(&self.context, name, project.as_ref(), stack.home);
            options.used_volumes = Some(Box::new(used));
            let checked = check_removable(&self.context, name, project.as_ref(), options);
            checked.await.map_err(one)?;
        }
        if intent.adopts() {
            let mut stack = Stack::default();
            self.set_home(&mut stack, before, request.on.as_deref());
            Arc::make_mut(&mut snapshot).close_others(&stack.home, "does not have its containers");
        }
        let mut all = seen.clone().unwrap_or_default();
        all.containers.extend(snapshot.containers_elsewhere(name));
        // Overlay networks of other stacks count as existing: each node creates them when a container needs them.
        let objects = self.context.cache.networks();
        for (network, _) in objects.networks.iter().filter(|(_, n)| n.stack != name) {
            all.networks.entry(network.clone()).or_default();
        }
        let adjust = |stack: &mut Stack| {
            if let Some(project) = &project
                && intent.is_scale()
            {
                // A service gets its defaults with its second replica.
                stack.project.services.clone_from(&project.services);
            }
            self.set_home(stack, before, request.on.as_deref());
            let requester = self.requester(request.on.as_deref());
            stack.site = scope::site_after(&intent, before, stack, &requester, &snapshot.places);
            let ledger = |job: &str| self.stored_ledger(job);
            wharfie_core::jobs::update_versions(stack, before, &intent, ledger, now());
            stack.images = builds::ids_by_name(&stack.project);
            stack.origin.clone_from(&origin);
            stack.spread |= spread && !self.context.is_alone();
        };
        let of = (project.as_ref(), &all);
        let requested = state
            .controller
            .request(&intent, of, &snapshot, adjust, now());
        let mut requested = requested.map_err(|refusal| vec![Fault::from(refusal)])?;
        if let Change::Put(stack) = &mut requested.change {
            stack.sign(before, request.author, intent.derived());
        }
        let after = requested.desired(before).cloned();
        if let (Intent::Up { options, .. }, Some(stack)) = (&mut intent, &after) {
            options.due_jobs = due_jobs(stack, options, |job| self.stored_ledger(job));
        }
        let mut networks = Puts::new();
        if let (Change::Put(_), Some(stack)) = (&requested.change, &after) {
            if is_up {
                self.check_protection(stack).await.map_err(one)?;
                self.networks.check_own_ports(stack, before).map_err(one)?;
                self.check_data(&snapshot, stack).await.map_err(one)?;
                networks = self.check_routes(stack).map_err(one)?;
                if let (Some(before), Intent::Up { .. }) = (before, &intent) {
                    self.check_route_ports(before, stack).await.map_err(one)?;
                }
            }
            networks.extend(self.allocate(stack, &requested, spread).map_err(one)?);
        }
        if let Some(before) = before
            && after.is_none()
        {
            networks.extend(self.context.reserve_built_images(&before.project));
        }
        if after.is_none() {
            networks.extend(self.keep_variables(name, before, &intent));
        }
        if let Some(before) = before {
            networks.extend(self.context.keep_updated_images(before, after.as_ref()));
        }
        networks.extend(
            self.remember_old_proxy(before, after.as_ref())
                .map_err(one)?,
        );
        if let Some(stack) = after.as_ref()
            && is_up
        {
            let forwarded = self.networks.ambassadors.new_ports_of(stack);
            self.context
                .check_stack_ports(stack, before, forwarded)
                .await
                .map_err(one)?;
        }
        Ok(Decided {
            name: name.to_owned(),
            intent,
            project,
            seen,
            requested,
            after,
            snapshot,
            networks,
        })
    }

    /// The services that get a new revision for their move to the cluster's networks, or have got one for it.
    fn renewed_services(
        &self,
        before: Option<&Stack>,
        project: Option<&Project>,
        spreads: bool,
    ) -> Vec<String> {
        let Some((before, project)) = before.zip(project) else {
            return Vec::new();
        };
        let mut services = Vec::from_iter(transit::renewed(&before.project));
        if spreads && self.networks.is_of_one_host(before) {
            services.extend(transit::to_renew(before, project));
        }
        services.into_iter().map(str::to_owned).collect()
    }

    /// Checks that it is clear where the data of a stack is. In a cluster, a task waits for a node that is away.
    async fn check_data(
        &self,
        snapshot: &ClusterSnapshot,
        stack: &Stack,
    ) -> Result<(), AgentError> {
        if let Some((service, why)) = held_services(snapshot, stack).pop_first() {
            return Err(AgentError::failed(format!("{service} {why}")).help(
                "`wharfie volume rm --force VOLUME` gives the volume up, and the service starts with an empty one",
            ));
        }
        self.context.find_volumes(snapshot, stack).await.map(drop)
    }

    /// Checks that no other service has the requests or the ports that a stack asks for. Returns the new claims to host names.
    fn check_routes(&self, stack: &Stack) -> Result<Puts, AgentError> {
        let stacks = self.context.cache.stacks();
        let stacks: Vec<&Stack> = stacks.values().map(|e| &*e.stack).collect();
        let objects = self.context.cache.ingress();
        let settings = objects.settings.as_ref();
        let claims = ingress::check(stack, &stacks, &self.context.route_surroundings(), settings);
        let claims = claims?.into_iter();
        self.networks.ambassadors.check_stack(stack)?;
        let put = |(host, claim)| {
            (
                INGRESS.key(format!("{HOST}{host}")),
                serde_json::to_value(claim).ok(),
            )
        };
        Ok(claims.map(put).collect())
    }

    /// The object to write if a request removes a proxy that protects sites. Their routes keep that protection.
    fn remember_old_proxy(
        &self,
        before: Option<&Stack>,
        after: Option<&Stack>,
    ) -> Result<Puts, AgentError> {
        let has_proxy = |stack: &&Stack| {
            let mut services = stack
                .active
                .iter()
                .filter_map(|s| stack.project.any_service(s));
            services.any(|service| Candidate::from(service).tool().is_some())
        };
        let (Some(before), None) = (before.filter(has_proxy), after.filter(has_proxy)) else {
            return Ok(Puts::new());
        };
        let surroundings = self.context.route_surroundings();
        let old = surroundings.old_proxy_with(&[before]);
        if old == surroundings.old_proxy {
            return Ok(Puts::new());
        }

        Ok(vec![(
            INGRESS.key(OLD_PROXY),
            serde_json::to_value(old).ok(),
        )])
    }

    /// Allocates the networks and LAN addresses that a stack needs before it starts, and returns the objects to write.
    /// A stack that has to stay on one host gets overlay networks only with a request that spreads it.
    fn allocate(&self, stack: &Stack, of: &Requested, spreads: bool) -> Result<Puts, AgentError> {
        let mut puts = if spreads || !self.networks.is_of_one_host(stack) {
            self.networks.allocate_networks(stack)?
        } else {
            Puts::new()
        };
        puts.extend(
            self.lan
                .allocate_stack_addresses(stack, &of.placement.assignments)?,
        );
        Ok(puts)
    }

    /// Observes a stack on this node. Returns `None` if the Engine does not answer, since the other nodes can still do
    /// their parts. Without other nodes this is an error.
    async fn observe_here(
        &self,
        name: &str,
        intent: &Intent,
        project: Option<&Project>,
    ) -> Result<Option<Observed>, Fault> {
        let alone = self.context.is_alone();
        let engine = match self.context.engine() {
            Ok(engine) => engine,
            Err(fault) if alone => return Err(fault),
            Err(_) => return Ok(None),
        };
        match observe(&engine, name, project, extent(intent, project)).await {
            Ok(seen) => Ok(Some(seen)),
            Err(e) if e.is_engine_away() && !alone => Ok(None),
            Err(e) => Err(engine_fault(e)),
        }
    }

    /// Sets the home of a stack. An existing stack keeps its home if that is still a member. Otherwise the home is the
    /// requested node, or this one.
    fn set_home(&self, stack: &mut Stack, before: Option<&Stack>, on: Option<&str>) {
        let nodes = &self.context.nodes;
        let known = |id: &NodeId| !id.is_empty() && nodes.by_id(id).is_some();
        let before = before.map(|b| b.home.clone()).filter(known);
        stack.home = before.unwrap_or_else(|| self.requester(on));
    }

    /// Id of the node that a request names, or else of this one.
    fn requester(&self, on: Option<&str>) -> NodeId {
        let nodes = &self.context.nodes;
        let asked = on.and_then(|on| nodes.find(on).ok());
        asked.map_or_else(|| nodes.id(), |node| node.id)
    }
}

impl Decided {
    /// The tasks that this node runs at the new version of the stack, without those that a rollout updates later.
    pub(super) fn local_tasks(&self) -> Option<LocalTasks> {
        let assignments = &self.requested.placement.assignments;
        let stack = self.after.as_ref()?;
        Some(self.snapshot.current_tasks(stack, assignments))
    }
}
