//! Creates and recreates containers.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use bollard::models::{ContainerCreateResponse, NetworkConnectRequest};
use bollard::query_parameters::{CreateContainerOptionsBuilder, UploadToContainerOptionsBuilder};
use wharfie_compose::model::{ImageBuild, Project, Service};
use wharfie_core::Image;
use wharfie_core::model::identity::Grant;
use wharfie_core::model::{labels, names};
use wharfie_core::stack::builds;

use super::Executor;
use crate::followed_files::{FileOwner, token_file};
use crate::retry::retry_while;
use crate::secrets::StoredFiles;
use crate::translate::{self, ContainerSpec, NetworkAssignment};
use crate::{Engine, Error, early_checks, inject};

/// The container that a new one replaces.
pub(super) struct ReplacedContainer<'a> {
    id: &'a str,
    /// Anonymous volumes that the new container takes over: mount target to volume name.
    volumes: BTreeMap<String, String>,
    /// The image for the new container, as [`Executor::find_image`] returns it.
    image: (String, Image),
    /// Whether it runs until the new one serves.
    overlaps: bool,
}

/// The images of services with their references, and when they were found.
pub(super) type FoundImages = BTreeMap<String, (Instant, (String, Image))>;
/// A build or a pull may move a reference at any time.
const FOUND_IMAGE_MAX_AGE: Duration = Duration::from_secs(1);

/// Receives output lines of a step.
pub(super) type Note<'a> = dyn Fn(&str) + Send + Sync + 'a;

/// Options for recreating a container.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecreateOptions {
    /// Create new anonymous volumes instead of taking over the old ones.
    pub(super) renew_volumes: bool,
    /// Start the new container before the old one is stopped.
    pub(super) start_first: bool,
    /// With `start_first`: leave the old container running under another name.
    pub(super) keeps_old: bool,
    /// Stop timeout in seconds, instead of the service's own.
    pub(super) timeout: Option<i64>,
}

impl Executor<'_> {
    /// The image for a new container of a service, and the reference that leads to it. If the service names a build, no
    /// other image of its name will do.
    async fn find_image(
        &self,
        project: &Project,
        service: &Service,
    ) -> Result<(String, Image), Error> {
        let name = names::image(project, service);
        if let Some(build) = project.builds.get(&service.name) {
            if let Some(found) = self.engine.find_build(&name, build).await? {
                return Ok(found);
            }
            if let Some(why) = self.context.missing_builds.get(&service.name) {
                return Err(Error::Local(why.clone()));
            }
            if !builds::may_substitute(build, &self.engine.platform().await?) {
                return Err(Error::Local(builds::describe_missing(&name, build)));
            }
        } else if let Some(image) = self.context.seen.images.get(&name) {
            return Ok((name, image.clone()));
        }
        let image = self.engine.image(&name).await?;
        Ok((name, image.unwrap_or_default()))
    }

    /// The same, once for the replicas of a service that are created together.
    async fn find_image_once(
        &self,
        project: &Project,
        service: &Service,
    ) -> Result<(String, Image), Error> {
        let mut found = self.found_images.lock().await;
        if let Some((at, image)) = found.get(&service.name)
            && at.elapsed() < FOUND_IMAGE_MAX_AGE
        {
            return Ok(image.clone());
        }
        let image = self.find_image(project, service).await?;
        found.insert(service.name.clone(), (Instant::now(), image.clone()));
        Ok(image)
    }

    /// Removes a new container again if a build or a pull has just moved the name of its image. `found` is the image
    /// that had the name.
    async fn verify_build(
        &self,
        made: CreatedContainer,
        (build, found): (&ImageBuild, &Image),
        name: &str,
    ) -> Result<CreatedContainer, Error> {
        let id = self
            .engine
            .inspect(&made.id)
            .await?
            .image
            .unwrap_or_default();
        if id == found.id || self.engine.image(&id).await?.is_some_and(|i| i.is(build)) {
            return Ok(made);
        }
        self.engine.remove(&made.id, false, true).await?;
        Err(Error::Local(format!(
            "cannot create {name}: its image was replaced at that moment; the agent tries again"
        )))
    }

    /// The anonymous volumes that the agent has stored for a task: mount target to volume name.
    fn owned_volumes(&self, service: &str, number: u32) -> BTreeMap<String, String> {
        let all = self.context.seen.anonymous_volumes.iter();
        let own = all.filter(|v| v.mount.task.service == service && v.mount.task.number == number);
        own.map(|v| (v.mount.target.clone(), v.name.clone()))
            .collect()
    }

    /// Tells the agent of a new container of a task, and removes the container if the agent cannot store that.
    async fn announce(&self, made: CreatedContainer) -> Result<CreatedContainer, Error> {
        if let Some(hook) = self.context.after_creation
            && let Err(error) = hook(&made.id).await
        {
            let _ = self.engine.remove(&made.id, true, true).await;
            return Err(error);
        }
        Ok(made)
    }

    /// The anonymous volumes of an old container that the compose file or the image still declares.
    async fn inheritable_volumes(
        &self,
        service: &str,
        mut volumes: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Error> {
        let project = self.project()?;
        let service = self.known_service(service)?;
        let declared = |target: &str| {
            let mut mounts = service.volumes.iter();
            mounts.any(|m| m.source.is_empty() && m.target.trim_end_matches('/') == target)
        };
        if volumes.keys().all(|target| declared(target)) {
            return Ok(volumes);
        }
        let (image, _) = self.find_image(project, service).await?;
        let by_image = self.engine.image_volumes(&image).await?;
        let taken = |target: &str| {
            let tmpfs = service.tmpfs.iter().filter_map(|t| t.split(':').next());
            let mounts = service.volumes.iter().map(|m| m.target.as_str());
            let mut all = tmpfs.chain(mounts).map(|t| t.trim_end_matches('/'));
            all.any(|t| t == target)
        };
        volumes.retain(|target, _| declared(target) || by_image.contains(target) && !taken(target));
        Ok(volumes)
    }

    /// Recreates a container without changes, because the Engine can no longer start the old one.
    pub(super) async fn recreate_unchanged(
        &self,
        service: &str,
        name: &str,
        note: &Note<'_>,
    ) -> Result<(), Error> {
        let (number, id) = self.find_task(service, name)?;
        let how = RecreateOptions::default();
        self.recreate(service, (number, name), &id, how, note).await
    }

    /// The number and the id of a service's container.
    pub(super) fn find_task(&self, service: &str, name: &str) -> Result<(u32, String), Error> {
        let containers = self.containers.lock();
        let mut own = containers.get(service).into_iter().flatten();
        let found = own.find(|(_, other)| other.name == name);
        let (number, container) =
            found.ok_or_else(|| Error::Local(format!("no such container: {name}")))?;
        Ok((*number, container.id.clone()))
    }

    /// Creates a second container of a task, under a temporary name. Returns its id.
    pub(super) async fn create_beside(
        &self,
        service: &str,
        (number, name): (u32, &str),
        id: &str,
        note: &Note<'_>,
    ) -> Result<String, Error> {
        let image = self
            .find_image(self.project()?, self.known_service(service)?)
            .await?;
        let former = ReplacedContainer {
            id,
            volumes: BTreeMap::new(),
            image,
            overlaps: true,
        };
        self.create(
            service,
            (number, name),
            &temporary_name(id, name),
            Some(former),
            note,
        )
        .await
    }

    fn bundle_paths(&self, service: &Service) -> Result<BTreeMap<String, String>, Error> {
        match self.context.bundles.get(&service.name) {
            Some(paths) => paths.clone().map_err(Error::Local),
            None if service.volumes.iter().all(|mount| mount.bundle.is_none()) => {
                Ok(BTreeMap::new())
            }
            None => Err(Error::Local(format!(
                "the files of {} are kept by an agent, and are not available here",
                service.name
            ))),
        }
    }

    /// Creates a container under the name `initial_name`; `name` is its final name. Warnings of the
    /// Engine, such as ignored settings, become notes of the step.
    pub(super) async fn create(
        &self,
        service: &str,
        (number, name): (u32, &str),
        initial_name: &str,
        former: Option<ReplacedContainer<'_>>,
        note: &Note<'_>,
    ) -> Result<String, Error> {
        let orphaned = if former.is_none() {
            let owned = self.owned_volumes(service, number);
            self.inheritable_volumes(service, owned).await?
        } else {
            BTreeMap::new()
        };
        let project = self.project()?;
        let service = self.known_service(service)?;
        if let Some(why) = wharfie_core::model::requirements::unknown(project, &service.name) {
            return Err(Error::Local(format!("cannot create {name}: {why}")));
        }
        let others = self.shareable_containers(project, (&service.name, number));
        let is_successor = former.as_ref().is_some_and(|former| former.overlaps);
        let (replaces, inherited, (reference, image)) = match former {
            Some(former) => (Some(former.id), former.volumes, former.image),
            None => (
                None,
                orphaned,
                self.find_image_once(project, service).await?,
            ),
        };
        let build = project.builds.get(&service.name).filter(|b| image.is(b));
        let spec = ContainerSpec {
            given: self.network_assignments(project, service).await?,
            project,
            service,
            number,
            oneoff: service.labels.contains_key(labels::RUN),
            image,
            others: &others,
            inherited,
            socket: self.engine.socket(),
            contents: self.context.contents,
            bundle_paths: self.bundle_paths(service)?,
            linked_ports: self.engine.linked_ports(project, service).await,
        };
        let mut request = translate::request(&spec, name, self.engine.api);
        // The images of databases run a temporary server while they set up new data, and the usual checks take that for the real one.
        let mut volumes = service
            .volumes
            .iter()
            .filter_map(|mount| project.volumes.get(&mount.source));
        let sets_up_data = spec.image.has_volumes
            && replaces.is_none()
            && !volumes.any(|v| self.context.seen.volumes.contains_key(&v.name));
        if !spec.oneoff && !sets_up_data {
            early_checks::add(
                &mut request.body,
                spec.image.check,
                self.engine.api,
                is_successor,
            );
        }
        // Only an agent passes a starter. Without one, the Engine has to restart the container.
        if self.context.start.is_some()
            && wharfie_core::stack::needs::is_started_by_agent(project, service)
        {
            request
                .body
                .host_config
                .get_or_insert_default()
                .restart_policy = translate::no_restart();
        }
        request.body.image = Some(reference);
        let grant = Grant::new(project, service, (!spec.oneoff).then_some(number), name);
        let token = grant.map(|grant| token_file(&grant, self.context.tokens));
        let has_token = token.is_some();
        request.injected.extend(token);
        let kept = self
            .engine
            .store_files_in_memory(name, &mut request)
            .await?;
        if has_token && kept.is_none() {
            return Err(Error::Local(format!(
                "{name} cannot get its identity token, which has to be in memory: run the agent as root on the Engine's host"
            )));
        }
        let made = self
            .create_from_request(request, service, name, initial_name, replaces)
            .await;
        let made = match (made, build) {
            (Ok(made), Some(build)) => self.verify_build(made, (build, &spec.image), name).await,
            (made, _) => made,
        };
        let made = match made {
            Ok(made) if !spec.oneoff => self.announce(made).await,
            made => made,
        };
        let made = self.engine.finish_files(made, kept).await?;
        for warning in &made.warnings {
            note(&format!("{name}: {warning}"));
        }
        Ok(made.id)
    }

    /// Addresses and resolvers that a container of a service gets on networks that span nodes.
    async fn network_assignments(
        &self,
        project: &Project,
        service: &Service,
    ) -> Result<BTreeMap<String, NetworkAssignment>, Error> {
        let Some(addresses) = self.context.addresses else {
            return Ok(BTreeMap::new());
        };
        let mut given = BTreeMap::new();
        for key in service.networks.keys() {
            if let Some(network) = project.networks.get(key) {
                let assigned = addresses(&service.name, &network.name).await;
                given.extend(
                    assigned
                        .map_err(Error::Local)?
                        .map(|a| (network.name.clone(), a)),
                );
            }
        }
        Ok(given)
    }

    /// Creates a container from a complete request.
    async fn create_from_request(
        &self,
        mut request: translate::Request,
        service: &Service,
        name: &str,
        initial_name: &str,
        replaces: Option<&str>,
    ) -> Result<CreatedContainer, Error> {
        if let (Some(old), Some(labels)) = (replaces, &mut request.body.labels) {
            labels.insert(labels::REPLACE.to_owned(), old.to_owned());
        }
        if replaces.is_some() || !request.needs_finishing() {
            let created = self
                .engine
                .create(initial_name, name, &service.platform, request);
            return created.await;
        }
        // Until its secrets and configs are copied, the container has a temporary name. If this is
        // interrupted, the container is not mistaken for a complete one.
        if let Some(labels) = &mut request.body.labels {
            labels.insert(labels::REPLACE.to_owned(), name.to_owned());
        }
        let temporary = format!("new_{name}");
        let created = self
            .engine
            .create(&temporary, name, &service.platform, request);
        let made = created.await?;
        if let Err(error) = self.engine.rename(&made.id, name).await {
            let _ = self.engine.remove(&made.id, true, true).await;
            return Err(error);
        }
        Ok(made)
    }

    /// Gives a container its final name. If another container that is also being replaced still has
    /// the name, that one gets a temporary name first. This allows two services to swap their
    /// container names.
    async fn assign_name(&self, id: &str, name: &str, removed: &str) -> Result<(), Error> {
        let seen = self
            .context
            .seen
            .containers
            .iter()
            .filter(|c| c.id != removed);
        let holder = seen
            .filter(|c| c.name == name && self.replaced.contains(c.id.as_str()))
            .map(|c| c.id.as_str());
        for holder in holder {
            match self
                .engine
                .rename(holder, &temporary_name(holder, name))
                .await
            {
                Err(e) if !e.is_not_found() => return Err(e),
                _ => {}
            }
        }
        self.engine.rename(id, name).await
    }

    pub(super) async fn recreate(
        &self,
        service: &str,
        (number, name): (u32, &str),
        old: &str,
        how: RecreateOptions,
        note: &Note<'_>,
    ) -> Result<(), Error> {
        let engine = self.engine;
        let RecreateOptions {
            renew_volumes,
            start_first,
            keeps_old,
            timeout,
        } = how;
        let image = self.find_image(self.project()?, self.known_service(service)?);
        let (inspected, image) = tokio::join!(engine.inspect(old), image);
        let inspected = match inspected {
            // The old container has just been removed by someone else.
            Err(e) if e.is_not_found() => {
                let made = self.create(service, (number, name), name, None, note);
                let id = made.await?;
                self.record_container(service, number, id, name);
                return Ok(());
            }
            inspected => inspected?,
        };
        let inherited = if renew_volumes {
            BTreeMap::new()
        } else {
            // A version in between may have had no volume at one of the paths.
            let mut volumes = self.owned_volumes(service, number);
            volumes.extend(anonymous_volumes(&inspected));
            self.inheritable_volumes(service, volumes).await?
        };
        let running = inspected
            .state
            .as_ref()
            .and_then(|s| s.running)
            .unwrap_or(false);
        let temporary = temporary_name(old, name);
        let former = ReplacedContainer {
            id: old,
            volumes: inherited,
            image: image?,
            overlaps: running && start_first,
        };
        let made = self.create(service, (number, name), &temporary, Some(former), note);
        let id = made.await?;
        let mut serves = false;
        let swap = async {
            if running && start_first {
                self.start(service, &id).await?;
                let ready = self.wait_until_serving(service, &id);
                self.step_slots.release_while(ready).await?;
                if keeps_old {
                    engine.rename(old, &names::previous(name, old)).await?;
                    return engine.rename(&id, name).await;
                }
                serves = true;
            }
            if running {
                self.prepare_stop(service, old, timeout).await?;
                self.stop(old, timeout).await?;
            }
            self.before_removal(old).await;
            engine.remove_only(old, renew_volumes, true).await?;
            self.assign_name(&id, name, old).await
        };
        if let Err(error) = swap.await {
            if serves && matches!(error, Error::Cancelled(_)) {
                // The old container is ending, so the new one has to stay. The next plan removes
                // the one without the task's name.
                engine.rename(old, &temporary_name(&id, name)).await?;
                engine.rename(&id, name).await?;
            } else if engine.inspect(old).await.is_ok() {
                // Remove the new container, so that there are not two of them.
                self.before_removal(&id).await;
                let _ = engine.remove(&id, false, true).await;
            }
            return Err(error);
        }
        self.record_container(service, number, id, name);
        Ok(())
    }

    /// Returns a task to its previous container, and removes the one that has replaced it.
    pub(super) async fn restore_previous(
        &self,
        service: &str,
        (number, name): (u32, &str),
        (failed, previous): (&str, &str),
        timeout: Option<i64>,
    ) -> Result<(), Error> {
        let engine = self.engine;
        // If this is interrupted, the next plan removes the failed one as a previous container.
        engine
            .rename(failed, &names::previous(name, failed))
            .await?;
        engine.rename(previous, name).await?;
        self.record_container(service, number, previous.to_owned(), name);
        if engine.running_container(failed).await?.is_some() {
            self.prepare_stop(service, failed, timeout).await?;
            self.stop(failed, timeout).await?;
        }
        self.before_removal(failed).await;
        engine.remove_only(failed, false, true).await
    }
}

/// Name of a container while another one still has its final name; the same as docker compose uses.
fn temporary_name(id: &str, name: &str) -> String {
    format!("{}_{name}", id.get(..12).unwrap_or(id))
}

/// Anonymous volumes of a container: mount target to volume name. Their names are 64 hexadecimal
/// digits.
fn anonymous_volumes(
    inspected: &bollard::models::ContainerInspectResponse,
) -> BTreeMap<String, String> {
    let is_anonymous = |name: &str| name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit());
    inspected
        .mounts
        .iter()
        .flatten()
        .filter_map(|m| {
            let name = m.name.clone().filter(|n| is_anonymous(n))?;
            Some((m.destination.clone()?, name))
        })
        .collect()
}

/// A new container, and the Engine's warnings about it.
#[derive(Debug)]
pub struct CreatedContainer {
    /// Its id.
    pub id: String,
    /// Warnings, for example about ignored settings.
    pub warnings: Vec<String>,
}

impl Engine {
    /// Stores a request's secrets and configs in memory and adds mounts for them, if this host
    /// allows it. Otherwise they remain in the request, to be copied into the container.
    pub(crate) async fn store_files_in_memory(
        &self,
        name: &str,
        request: &mut translate::Request,
    ) -> Result<Option<StoredFiles>, Error> {
        if request.injected.is_empty() {
            return Ok(None);
        }
        let labels = request.body.labels.as_ref();
        let owner = FileOwner::of(name, labels);
        let kept = self.store_in_memory((owner, 0), &request.injected).await?;
        let host = request.body.host_config.get_or_insert_default();
        match &kept {
            Some(kept) => {
                host.mounts
                    .get_or_insert_default()
                    .extend(kept.mounts.clone());
                request.injected.clear();
            }
            None if host.readonly_rootfs == Some(true) => {
                return Err(Error::Local(format!(
                    "{name} is read_only, so its secrets and configs cannot be copied into it: run as root to mount them from memory instead"
                )));
            }
            None => {}
        }
        Ok(kept)
    }

    /// Creates a container and prepares everything it needs before it starts. If any of that fails,
    /// the container is removed again. It gets the name `initial_name`; messages call it `name`.
    pub(crate) async fn create(
        &self,
        initial_name: &str,
        name: &str,
        platform: &str,
        request: translate::Request,
    ) -> Result<CreatedContainer, Error> {
        let make = || self.create_only(initial_name, name, platform, &request);
        let CreatedContainer { id, warnings } = match make().await {
            Err(Error::Refused { message, .. }) if message.contains("is ambiguous") => {
                self.deduplicate_networks(&request.body).await?;
                make().await?
            }
            made => made?,
        };
        let finish = async {
            for (network, endpoint) in request.connections {
                let connect = NetworkConnectRequest {
                    container: id.clone(),
                    endpoint_config: Some(endpoint),
                };
                let result = self.docker.connect_network(&network, connect).await;
                result.map_err(|e| {
                    Error::from_engine(format!("cannot connect {name} to network {network}"), e)
                })?;
            }
            if !request.injected.is_empty() {
                let archive = inject::archive(&request.injected)?;
                let options = UploadToContainerOptionsBuilder::default().path("/").build();
                let body = bollard::body_full(archive.into());
                let result = self
                    .docker
                    .upload_to_container(&id, Some(options), body)
                    .await;
                result.map_err(|e| {
                    Error::from_engine(format!("cannot copy secrets and configs into {name}"), e)
                })?;
            }
            self.prepare_directories(&id, name, &request.body).await
        };
        if let Err(error) = finish.await {
            let _ = self.remove(&id, true, true).await;
            return Err(error);
        }
        Ok(CreatedContainer { id, warnings })
    }

    async fn create_only(
        &self,
        initial_name: &str,
        name: &str,
        platform: &str,
        request: &translate::Request,
    ) -> Result<CreatedContainer, Error> {
        let context = format!("cannot create {name}");
        let created = match &request.mac_address {
            None => {
                let mut options = CreateContainerOptionsBuilder::default().name(initial_name);
                if !platform.is_empty() {
                    options = options.platform(platform);
                }
                let options = options.build();
                let create = || {
                    self.docker
                        .create_container(Some(options.clone()), request.body.clone())
                };
                let made = retry_while(is_leftover_snapshot, create);
                made.await.map_err(|e| Error::from_engine(context, e))?
            }
            // Newer API versions no longer have this field, so the client's types lack it.
            Some(mac) => {
                let mut body = serde_json::to_value(&request.body).unwrap_or_default(); // plain data always serialises
                body["MacAddress"] = mac.as_str().into();
                let mut path = format!("/v{}/containers/create?name={initial_name}", self.api);
                if !platform.is_empty() {
                    let _ = write!(path, "&platform={platform}");
                }
                let answer = self.post_json(&path, &body, &context).await?;
                serde_json::from_value(answer).map_err(|e| Error::Gone {
                    reason: format!("{context}: {e}"),
                })?
            }
        };
        let ContainerCreateResponse { id, warnings } = created;
        Ok(CreatedContainer { id, warnings })
    }

    /// For each network of a container, removes duplicates with the same name.
    async fn deduplicate_networks(
        &self,
        body: &bollard::models::ContainerCreateBody,
    ) -> Result<(), Error> {
        let project = body.labels.as_ref().and_then(|l| l.get(labels::PROJECT));
        let networks = body
            .networking_config
            .iter()
            .filter_map(|n| n.endpoints_config.as_ref());
        for name in networks.flat_map(|n| n.keys()) {
            self.deduplicate_network(project.map_or("", String::as_str), name)
                .await?;
        }
        Ok(())
    }
}

/// A killed containerd may leave the directory of a snapshot that it has not recorded. The next snapshot gets the same name and fails,
/// and that removes the directory.
fn is_leftover_snapshot(error: &bollard::errors::Error) -> bool {
    let text = error.to_string();
    text.contains("failed to rename")
        && text.contains("/snapshots/")
        && text.contains("file exists")
}
