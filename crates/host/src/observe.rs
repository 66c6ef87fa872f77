//! Reads the state of a project from the Engine, in as few requests as possible.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bollard::models::{ContainerSummary, ContainerSummaryStateEnum, EndpointSettings, PortSummary};
use bollard::query_parameters::{
    InspectImageOptions, ListContainersOptionsBuilder, ListNetworksOptions,
    ListVolumesOptionsBuilder,
};
use wharfie_compose::model::Project;
use wharfie_core::NodeName;
use wharfie_core::model::observed::{
    Container, Health, Image, Network, Observed, PortBinding, State, Volume,
};
use wharfie_core::model::{labels, names};
use wharfie_core::network::Attachment;
use wharfie_core::network::publish::PublishedPort;
use wharfie_core::stack::builds::is_keep_name;
use wharfie_spawn::{join_all, try_join_all};

use crate::compiled_here;
use crate::{Engine, Error, podman};

/// Timeout for inspecting a container. If a container hangs, the Engine waits for it before it
/// answers.
pub(crate) const INSPECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Most volumes that are looked for one by one. A list of all of a host's volumes finds more of them sooner.
const MAX_INSPECTED_VOLUMES: usize = 8;

/// What to observe.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    /// A project, with the images and external resources that its services need.
    Project(&'a Project),
    /// The same before `up`, which also needs to know which mounted files were replaced.
    Up(&'a Project),
    /// Everything with a project's label.
    Name(&'a str),
}

impl<'a> Scope<'a> {
    fn name(&self) -> &'a str {
        match self {
            Self::Project(project) | Self::Up(project) => &project.name,
            Self::Name(name) => name,
        }
    }

    fn project(&self) -> Option<&'a Project> {
        match self {
            Self::Project(project) | Self::Up(project) => Some(project),
            Self::Name(_) => None,
        }
    }
}

/// A project, as `ls` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectSummary {
    /// Name.
    pub name: String,
    /// Number of containers in each state, such as `running(2), exited(1)`.
    pub status: String,
    /// Paths of its files, comma-separated.
    pub config_files: String,
    /// Names of the nodes that have its containers; empty if only one node is observed.
    pub nodes: Vec<NodeName>,
}

fn filter(key: &str, value: String) -> HashMap<String, Vec<String>> {
    HashMap::from([(key.to_owned(), vec![value])])
}

impl Engine {
    /// Observes a project.
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn observe<'a>(&'a self, scope: Scope<'a>) -> Result<Observed, Error> {
        let (mut containers, networks, volumes, images) = tokio::try_join!(
            self.containers(scope.name(), false),
            self.networks(scope),
            self.volumes(scope),
            self.images(scope),
        )?;
        self.find_stranded(&mut containers).await;
        if let Scope::Up(project) = scope {
            self.find_replaced(&mut containers).await;
            self.identify_containers(project, &images, &mut containers)
                .await?;
        }
        // In its list of containers, Podman gives a network's name instead of its id.
        for (name, id) in containers.iter_mut().flat_map(|c| &mut c.networks) {
            if let Some(network) = networks.get(name)
                && id == name
            {
                id.clone_from(&network.id);
            }
        }
        Ok(Observed {
            anonymous_volumes: Vec::new(),
            containers,
            networks,
            volumes,
            images,
        })
    }

    /// Marks containers that are left behind in an old network namespace. When the owner of a
    /// shared namespace restarts, the Engine gives the owner a new one, and the other containers
    /// stay in the old one. If the Engine does not answer in time, containers are not marked.
    async fn find_stranded(&self, containers: &mut [Container]) {
        let joined = |c: &Container| !c.joined.is_empty() && c.state == State::Running;
        let ids = containers.iter().filter(|c| joined(c));
        let ids: BTreeSet<String> = ids.flat_map(|c| [c.id.clone(), c.joined.clone()]).collect();
        let started = ids.into_iter().map(|id| async {
            let started = tokio::time::timeout(INSPECT_TIMEOUT, self.started(&id)).await;
            (id, started.ok().flatten())
        });
        let started: BTreeMap<String, Option<jiff::Timestamp>> =
            join_all(started).await.into_iter().collect();
        let of = |id: &String| started.get(id).copied().flatten();
        for container in containers.iter_mut().filter(|c| joined(c)) {
            let times = of(&container.id).zip(of(&container.joined));
            container.stranded = times.is_some_and(|(own, owner)| own < owner);
        }
    }

    /// When a running container was started; `None` if it is not running or the Engine does not
    /// say.
    async fn started(&self, id: &str) -> Option<jiff::Timestamp> {
        let state = self.inspect(id).await.ok()?.state?;
        let state = Some(state).filter(|s| s.running == Some(true));
        state?.started_at?.parse().ok()
    }

    /// Containers of a project, running or not. With `size` they include their disk usage, which
    /// takes the Engine a while.
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn containers(&self, project: &str, size: bool) -> Result<Vec<Container>, Error> {
        let filters = filter("label", format!("{}={project}", labels::PROJECT));
        let mut containers = self.list_of_projects(&filters, size).await?;
        containers
            .sort_by(|a, b| (&a.service, a.number, &a.name).cmp(&(&b.service, b.number, &b.name)));
        Ok(containers)
    }

    /// All containers, including those without a project.
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn all_containers(&self, size: bool) -> Result<Vec<Container>, Error> {
        let mut containers = self.list(&HashMap::new(), size).await?;
        containers.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(containers)
    }

    /// The existing containers among these ids (`GET /containers/json`, filter `id`).
    ///
    /// # Errors
    /// The Engine cannot be reached.
    #[compiled_here]
    pub async fn some_containers(&self, ids: &BTreeSet<String>) -> Result<Vec<Container>, Error> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let ids = ids.iter().cloned().collect();
        self.list(&HashMap::from([("id".to_owned(), ids)]), false)
            .await
    }

    /// Leaves out containers that only inherit a project's label from their image, as docker compose does.
    async fn list_of_projects(
        &self,
        filters: &HashMap<String, Vec<String>>,
        size: bool,
    ) -> Result<Vec<Container>, Error> {
        let mut containers = self.list(filters, size).await?;
        containers.retain(|c| c.oneoff || c.is_task());
        Ok(containers)
    }

    async fn list(
        &self,
        filters: &HashMap<String, Vec<String>>,
        size: bool,
    ) -> Result<Vec<Container>, Error> {
        let options = ListContainersOptionsBuilder::default()
            .all(true)
            .size(size)
            .filters(filters)
            .build();
        let list = podman::retry_transient_state(|| {
            let options = Some(options.clone());
            self.docker.list_containers(options)
        });
        let list = list
            .await
            .map_err(|e| Error::from_engine("cannot list containers", e))?;
        let mut containers = Vec::from_iter(list.into_iter().map(container));
        self.mark_overdue(&mut containers).await;
        Ok(containers)
    }

    async fn networks(&self, scope: Scope<'_>) -> Result<BTreeMap<String, Network>, Error> {
        let list_networks = |filters| async move {
            let list = self
                .docker
                .list_networks(Some(ListNetworksOptions { filters }));
            list.await
                .map_err(|e| Error::from_engine("cannot list networks", e))
        };
        let of_project = filter("label", format!("{}={}", labels::PROJECT, scope.name()));
        let mut list = list_networks(Some(of_project)).await?;
        // A host may have hundreds, so all are listed only if one may exist without the project's label.
        let mut used = scope
            .project()
            .into_iter()
            .flat_map(|p| p.networks.values());
        if used.any(|used| list.iter().all(|n| n.name.as_ref() != Some(&used.name))) {
            list = list_networks(None).await?;
        }
        let wanted = |name: &str| {
            scope
                .project()
                .is_some_and(|p| p.networks.values().any(|n| n.name == name))
        };
        Ok(list
            .into_iter()
            .filter_map(|n| {
                let name = n.name?;
                let labels: BTreeMap<String, String> =
                    n.labels.unwrap_or_default().into_iter().collect();
                let ours = labels
                    .get(labels::PROJECT)
                    .is_some_and(|p| p == scope.name());
                let network = Network {
                    id: n.id.unwrap_or_default(),
                    labels,
                };
                (ours || wanted(&name)).then_some((name, network))
            })
            .collect())
    }

    async fn volumes(&self, scope: Scope<'_>) -> Result<BTreeMap<String, Volume>, Error> {
        let volume = |v: bollard::models::Volume| Volume {
            labels: v.labels.into_iter().collect(),
        };
        let list = |filters| async move {
            let options = ListVolumesOptionsBuilder::default().filters(&filters);
            let list = self.docker.list_volumes(Some(options.build())).await;
            let list = list.map_err(|e| Error::from_engine("cannot list volumes", e))?;
            let all = list.volumes.into_iter().flatten();
            let by_name = BTreeMap::from_iter(all.map(|v| (v.name.clone(), volume(v))));
            Ok::<_, Error>(by_name)
        };
        let of_project = filter("label", format!("{}={}", labels::PROJECT, scope.name()));
        let mut volumes = list(of_project).await?;
        // Volumes with a name that the project uses, but without its label. In a cluster, most are on other nodes.
        let used = scope.project().into_iter().flat_map(|p| p.volumes.values());
        let mut others = Vec::from_iter(used.filter(|v| !volumes.contains_key(&v.name)));
        if others.len() > MAX_INSPECTED_VOLUMES {
            let all = list(HashMap::new()).await?;
            // The list leaves out the volumes of a plugin that does not answer.
            others.retain(|v| v.external || !v.driver.is_empty() || all.contains_key(&v.name));
        }
        let others = Vec::from_iter(others.into_iter().map(|v| v.name.as_str()));
        let found = join_all(others.iter().map(|n| self.docker.inspect_volume(n))).await;
        for (name, result) in others.into_iter().zip(found) {
            match result.map_err(|e| Error::from_engine(format!("cannot inspect volume {name}"), e))
            {
                Ok(v) => {
                    volumes.insert(name.to_owned(), volume(v));
                }
                Err(e) if e.is_not_found() => {}
                Err(e) => return Err(e),
            }
        }
        Ok(volumes)
    }

    async fn images(&self, scope: Scope<'_>) -> Result<BTreeMap<String, Image>, Error> {
        let Some(project) = scope.project() else {
            return Ok(BTreeMap::new());
        };
        let services = project
            .services
            .values()
            .chain(project.disabled_services.values());
        let mut wanted: Vec<String> = services.map(|s| names::image(project, s)).collect();
        wanted.sort();
        wanted.dedup();
        let found = try_join_all(wanted.iter().map(|name| self.image(name))).await?;
        Ok(wanted
            .into_iter()
            .zip(found)
            .filter_map(|(name, image)| Some((name, image?)))
            .collect())
    }

    /// Ports that an image declares, such as `6379/tcp`.
    pub(crate) async fn exposed_ports(&self, reference: &str) -> Option<Vec<String>> {
        let image = self
            .docker
            .inspect_image(reference, None::<InspectImageOptions>)
            .await
            .ok()?;
        image.config?.exposed_ports
    }

    /// Paths that an image declares as volumes.
    ///
    /// # Errors
    /// The Engine cannot be reached or has no such image.
    #[compiled_here]
    pub async fn image_volumes(&self, reference: &str) -> Result<Vec<String>, Error> {
        let image = self
            .docker
            .inspect_image(reference, None::<InspectImageOptions>)
            .await;
        let image = image
            .map_err(|e| Error::from_engine(format!("cannot inspect image {reference}"), e))?;
        let paths = image.config.and_then(|c| c.volumes).unwrap_or_default();
        Ok(paths
            .iter()
            .map(|p| p.trim_end_matches('/').to_owned())
            .collect())
    }

    /// Containers of all projects.
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn project_containers(&self) -> Result<Vec<Container>, Error> {
        let filters = filter("label", labels::PROJECT.to_owned());
        self.list_of_projects(&filters, false).await
    }
}

/// Summaries of all projects that have containers, by name. `all` includes projects without a
/// running container.
#[must_use]
pub fn summaries(containers: Vec<Container>, all: bool) -> Vec<ProjectSummary> {
    let mut by_name: BTreeMap<String, Vec<Container>> = BTreeMap::new();
    for container in containers.into_iter().filter(|c| !c.oneoff) {
        let name = container.project().to_owned();
        by_name.entry(name).or_default().push(container);
    }
    by_name
        .into_iter()
        .filter(|(_, cs)| all || cs.iter().any(Container::is_running))
        .map(|(name, containers)| {
            let mut states: BTreeMap<&str, usize> = BTreeMap::new();
            for container in &containers {
                *states.entry(container.state.as_str()).or_default() += 1;
            }
            let states: Vec<String> = states.iter().map(|(s, n)| format!("{s}({n})")).collect();
            let files = containers
                .iter()
                .filter_map(|c| c.labels.get(labels::CONFIG_FILES));
            let mut nodes: Vec<NodeName> = containers.iter().map(|c| c.node.clone()).collect();
            nodes.retain(|n| !n.is_empty());
            nodes.sort();
            nodes.dedup();
            ProjectSummary {
                name,
                status: states.join(", "),
                config_files: files.max().cloned().unwrap_or_default(),
                nodes,
            }
        })
        .collect()
}

/// The IPv4 and the IPv6 address of an endpoint as the Engine writes them: the assigned ones, or
/// else the requested ones.
pub(crate) fn stated_addresses(endpoint: &EndpointSettings) -> [Option<&String>; 2] {
    let requested = endpoint.ipam_config.as_ref();
    let v4 = requested.and_then(|r| r.ipv4_address.as_ref());
    let v6 = requested.and_then(|r| r.ipv6_address.as_ref());
    let is_stated = |address: &&String| !address.is_empty();
    [
        (endpoint.ip_address.as_ref(), v4),
        (endpoint.global_ipv6_address.as_ref(), v6),
    ]
    .map(|(assigned, requested)| assigned.filter(is_stated).or(requested.filter(is_stated)))
}

/// A container's addresses on a network. For a stopped container they are the configured ones.
pub(crate) fn attachment(endpoint: &EndpointSettings) -> Attachment {
    let [v4, v6] = stated_addresses(endpoint);
    let mac = endpoint.mac_address.as_ref();
    Attachment {
        v4: v4.and_then(|a| a.parse().ok()),
        v6: v6.and_then(|a| a.parse().ok()),
        mac: mac.and_then(|m| m.parse().ok()),
        inside: false,
    }
}

fn container(summary: ContainerSummary) -> Container {
    let labels: BTreeMap<String, String> = summary.labels.unwrap_or_default().into_iter().collect();
    let label = |key: &str| labels.get(key).cloned().unwrap_or_default();
    let status = summary.status.unwrap_or_default();
    let name = summary
        .names
        .unwrap_or_default()
        .into_iter()
        // A link from another container shows as a second name with two slashes.
        .find(|n| n.matches('/').count() == 1)
        .map(|n| n.trim_start_matches('/').to_owned())
        .unwrap_or_default();
    let endpoints: HashMap<String, EndpointSettings> = summary
        .network_settings
        .and_then(|s| s.networks)
        .unwrap_or_default();
    let mode = summary.host_config.and_then(|h| h.network_mode);
    let joined = mode.and_then(|m| Some(m.strip_prefix("container:")?.to_owned()));
    let listed = summary.image.unwrap_or_default();
    let image = match labels.get(labels::IMAGE_NAME) {
        Some(name) if listed.starts_with("sha256:") || is_keep_name(&listed) => name.clone(),
        _ => listed,
    };
    Container {
        id: summary.id.unwrap_or_default(),
        name,
        service: label(labels::SERVICE),
        number: label(labels::NUMBER).parse().unwrap_or(0),
        oneoff: label(labels::ONEOFF).eq_ignore_ascii_case("true"),
        state: state(summary.state),
        health: health(&status),
        exit_code: exit_code(&status),
        config_hash: label(labels::CONFIG_HASH),
        image_id: summary.image_id.unwrap_or_default(),
        fingerprint: label(labels::FINGERPRINT),
        image,
        addresses: endpoints
            .iter()
            .filter_map(|(name, e)| Some((name.clone(), e.ip_address.clone()?)))
            .filter(|(_, address)| !address.is_empty())
            .collect(),
        attachments: endpoints
            .iter()
            .map(|(name, e)| (name.clone(), attachment(e)))
            .filter(|(_, at)| *at != Attachment::default())
            .collect(),
        joined: joined.unwrap_or_default(),
        stranded: false,
        networks: endpoints
            .into_iter()
            .map(|(name, e)| (name, e.network_id.unwrap_or_default()))
            .collect(),
        depends_on: labels::dependencies(&label(labels::DEPENDS_ON))
            .map(str::to_owned)
            .collect(),
        created: summary.created.unwrap_or(0),
        command: summary.command.unwrap_or_default(),
        ports: ports(summary.ports.unwrap_or_default(), &label(labels::PORTS)),
        replaced: Vec::new(),
        mounts: summary
            .mounts
            .unwrap_or_default()
            .into_iter()
            .map(|m| {
                let source = m
                    .name
                    .filter(|n| !n.is_empty())
                    .or(m.source)
                    .unwrap_or_default();
                (source, m.destination.unwrap_or_default())
            })
            .collect(),
        size: summary
            .size_rw
            .zip(summary.size_root_fs)
            .or(summary.size_root_fs.map(|s| (0, s))),
        status,
        labels,
        node: NodeName::default(),
    }
}

fn state(state: Option<ContainerSummaryStateEnum>) -> State {
    use ContainerSummaryStateEnum as S;
    match state {
        Some(S::RUNNING | S::STOPPING) => State::Running,
        Some(S::PAUSED) => State::Paused,
        Some(S::RESTARTING) => State::Restarting,
        Some(S::EXITED | S::STOPPED) => State::Exited,
        Some(S::REMOVING) => State::Removing,
        Some(S::DEAD) => State::Dead,
        Some(S::CREATED | S::EMPTY) | None => State::Created,
    }
}

/// The health in the Engine's status text. Before API 1.52 the list of containers has it nowhere
/// else.
fn health(status: &str) -> Health {
    if status.contains("(healthy)") {
        Health::Healthy
    } else if status.contains("(unhealthy)") {
        Health::Unhealthy
    } else if status.contains("(health: starting)") {
        Health::Starting
    } else {
        Health::None
    }
}

/// The exit code in `Exited (137) 2 minutes ago`.
fn exit_code(status: &str) -> Option<i64> {
    let (_, rest) = status.split_once('(')?;
    let (code, _) = rest.split_once(')')?;
    code.parse().ok()
}

/// Published ports: those that the Engine lists, and those that every node of the cluster
/// publishes.
fn ports(engine: Vec<PortSummary>, clusters: &str) -> Vec<PortBinding> {
    let everywhere = PublishedPort::mappings(clusters);
    let everywhere = everywhere.map(|(public, private, protocol)| PortBinding {
        ip: "0.0.0.0".to_owned(),
        public: Some(public),
        private,
        protocol: protocol.to_owned(),
    });
    let everywhere: Vec<PortBinding> = everywhere.collect();
    let is_shown = |p: &PortSummary| {
        let same = |b: &PortBinding| b.private == p.private_port;
        p.public_port.is_none() && everywhere.iter().any(same)
    };
    let own = engine.iter().filter(|p| !is_shown(p));
    let own = own.map(|p| PortBinding {
        // Podman omits the address if the port is published on all of them.
        ip: p.ip.clone().unwrap_or_else(|| match p.public_port {
            Some(_) => "0.0.0.0".to_owned(),
            None => String::new(),
        }),
        public: p.public_port,
        private: p.private_port,
        protocol: p.typ.map(|t| t.to_string()).unwrap_or_default(),
    });
    everywhere.iter().cloned().chain(own).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_texts() {
        assert_eq!(health("Up 2 minutes (healthy)"), Health::Healthy);
        assert_eq!(health("Up 1 second (health: starting)"), Health::Starting);
        assert_eq!(health("Up 1 second (unhealthy)"), Health::Unhealthy);
        assert_eq!(health("Up 2 minutes"), Health::None);
        assert_eq!(exit_code("Exited (137) 2 minutes ago"), Some(137));
        assert_eq!(exit_code("Up 2 minutes (healthy)"), None);
    }
}
