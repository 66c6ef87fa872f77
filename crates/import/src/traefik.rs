//! Translates the configuration of a Traefik into settings of the proxy.
//!
//! Which files it needs only turns out on the way. So the caller translates, reads the [missing](Files::take_missing) ones,
//! and translates again.

mod acme;
mod dynamic;
mod entry_points;
mod flatten;
mod options;
mod template;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use wharfie_core::NodeId;
use wharfie_core::ingress::certificates::Credentials;
use wharfie_core::ingress::traefik::{Labelled, Setup, default_rule, list};
use wharfie_core::ingress::{AccessLog, CertificateFiles, LabelKind, Settings, expression};

pub use self::acme::{Certificate, read_acme_json, read_key_file};
pub use self::flatten::{Flat, flatten, is_static};
use self::options::Options;

/// Beginnings of the static options that concern only Traefik's own operation.
const NOT_NEEDED: &str = "accesslog api configfile core experimental global log metrics ping tracing providers.docker.endpoint \
    providers.docker.network providers.docker.watch providers.docker.tls providers.docker.httpclienttimeout providers.file.watch \
    providers.file.debugloggeneratedtemplate providers.providersthrottleduration";

/// A Traefik, as its Engine describes it.
#[derive(Debug, Clone, Default)]
pub struct Traefik {
    /// Its arguments.
    pub arguments: Vec<String>,
    /// Its variables.
    pub variables: BTreeMap<String, String>,
    /// Its working directory.
    pub directory: PathBuf,
    /// The labels of its container.
    pub labels: BTreeMap<String, String>,
    /// Address and port on the host, by the port in the container, such as `443/tcp`. Unset on the host's network.
    pub published: Option<BTreeMap<String, (String, u16)>>,
    /// Paths on the host, by those in the container.
    pub mounts: BTreeMap<PathBuf, PathBuf>,
    /// The host's address on the networks of its container.
    pub gateways: Vec<String>,
    /// Lines such as `host.docker.internal:host-gateway`.
    pub extra_hosts: Vec<String>,
    /// Name of its node.
    pub node: String,
    /// The labels of the other containers of its host.
    pub other_labels: Vec<BTreeMap<String, String>>,
}

/// The files below a path, or why it cannot be read. None if it does not exist.
pub type Tree = Result<BTreeMap<PathBuf, Vec<u8>>, String>;

/// The files that Traefik sees, as far as they were read.
#[derive(Debug, Default)]
pub struct Files {
    read: BTreeMap<PathBuf, Tree>,
    missing: RefCell<BTreeSet<PathBuf>>,
}

/// The result of a translation.
#[derive(Debug, Clone, Default)]
pub struct Takeover {
    /// The new settings of the proxy.
    pub settings: Settings,
    /// The entry points and file definitions that labels refer to.
    pub setup: Setup,
    /// Secrets for the DNS provider and the authority.
    pub credentials: Credentials,
    /// The certificates that Traefik has ordered.
    pub certificates: Vec<Certificate>,
    /// Settings that are taken over, for people.
    pub taken: Vec<String>,
    /// Settings that are left out without harm.
    pub notes: Vec<String>,
    /// Settings that are left out, although sites may depend on them or be protected by them.
    pub gaps: Vec<String>,
}

/// A translation in progress.
struct Translation<'t> {
    traefik: &'t Traefik,
    files: &'t Files,
    options: Options,
    /// Whether the files are those of the host, while definitions have the paths of a container.
    reads_host: bool,
    result: Takeover,
}

impl Files {
    /// The paths that a translation has asked for in vain.
    pub fn take_missing(&mut self) -> BTreeSet<PathBuf> {
        self.missing.take()
    }

    /// Adds what is at a path.
    pub fn insert(&mut self, path: PathBuf, tree: Tree) {
        self.read.insert(path, tree);
    }

    fn tree(&self, path: &Path) -> Result<&BTreeMap<PathBuf, Vec<u8>>, String> {
        static NOTHING: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
        let Some(tree) = self.read.get(path) else {
            self.missing.borrow_mut().insert(path.to_owned());
            return Ok(&NOTHING);
        };
        tree.as_ref().map_err(Clone::clone)
    }

    /// The text of a file. `None` if there is none.
    fn text(&self, path: &Path) -> Result<Option<&str>, String> {
        self.tree(path)?
            .get(path)
            .map(|bytes| as_text(bytes))
            .transpose()
    }
}

fn as_text(bytes: &[u8]) -> Result<&str, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not valid UTF-8".to_owned())?;
    Ok(wharfie_compose::text::without_mark(text))
}

impl Traefik {
    /// Reads the Engine's description of a container.
    #[must_use]
    pub fn of_container(described: &serde_json::Value) -> Self {
        use serde_json::Value;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let texts = |list: &Value| Vec::from_iter(list.as_array().into_iter().flatten().map(text));
        let entries = |map: &'_ Value| map.as_object().cloned().unwrap_or_default().into_iter();
        let (config, host) = (&described["Config"], &described["HostConfig"]);
        let published = entries(&host["PortBindings"]).filter_map(|(port, on_host)| {
            Some((
                port,
                (
                    text(&on_host[0]["HostIp"]),
                    on_host[0]["HostPort"].as_str()?.parse().ok()?,
                ),
            ))
        });
        // In a cluster, the agents publish the ports of a stack instead of the Engine.
        let of_cluster = text(&config["Labels"][wharfie_core::model::labels::PORTS]);
        let of_cluster = wharfie_core::network::publish::PublishedPort::mappings(&of_cluster).map(
            |(outer, inner, protocol)| (format!("{inner}/{protocol}"), (String::new(), outer)),
        );
        let published = published.chain(of_cluster);
        let variables = texts(&config["Env"]);
        let variables = variables.iter().filter_map(|line| line.split_once('='));
        let mounts = described["Mounts"].as_array().into_iter().flatten();
        let gateways = entries(&described["NetworkSettings"]["Networks"])
            .map(|(_, network)| text(&network["Gateway"]));
        Self {
            arguments: texts(&described["Args"]),
            variables: variables
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            directory: Path::new("/").join(text(&config["WorkingDir"])),
            labels: entries(&config["Labels"])
                .map(|(name, value)| (name, text(&value)))
                .collect(),
            published: (host["NetworkMode"] != "host").then(|| published.collect()),
            mounts: mounts
                .map(|mount| {
                    (
                        text(&mount["Destination"]).into(),
                        text(&mount["Source"]).into(),
                    )
                })
                .collect(),
            gateways: gateways.filter(|address| !address.is_empty()).collect(),
            extra_hosts: texts(&host["ExtraHosts"]),
            ..Self::default()
        }
    }

    fn path(&self, written: &str) -> PathBuf {
        self.directory.join(written.trim()).components().collect()
    }

    /// The names and addresses that stand for its host, and those in `extra_hosts`.
    fn hosts(&self) -> BTreeMap<String, String> {
        let on_node = |address: &str| format!("{address}@{}", self.node);
        let own = match self.published {
            None => vec!["127.0.0.1"],
            Some(_) => self
                .gateways
                .iter()
                .map(String::as_str)
                .chain(["172.17.0.1"])
                .collect(),
        };
        let mut hosts = BTreeMap::from_iter(
            own.iter()
                .map(|address| ((*address).to_owned(), on_node(address))),
        );
        hosts.extend(
            self.published
                .is_none()
                .then(|| ("localhost".to_owned(), on_node(own[0]))),
        );
        for (name, address) in self
            .extra_hosts
            .iter()
            .filter_map(|line| line.split_once([':', '=']))
        {
            let address = match address {
                "host-gateway" => on_node(own[0]),
                other => hosts
                    .get(other)
                    .cloned()
                    .unwrap_or_else(|| other.to_owned()),
            };
            hosts.insert(name.to_ascii_lowercase(), address);
        }
        hosts
    }
}

/// Translates a Traefik. `before` are the settings of the proxy, of which those stay that Traefik has no word for.
///
/// # Errors
/// Its static configuration cannot be read.
pub fn translate(traefik: &Traefik, files: &Files, before: &Settings) -> Result<Takeover, String> {
    let (options, source) = Options::read(traefik, files)?;
    let mut translation = Translation {
        traefik,
        files,
        options,
        reads_host: false,
        result: Takeover {
            settings: before.clone(),
            taken: vec![format!("the static configuration in {source}")],
            ..Takeover::default()
        },
    };
    translation.result.setup.hosts = traefik.hosts();
    translation.result.setup.mounts.clone_from(&traefik.mounts);
    translation.docker_provider();
    let directory = translation.options.take("providers.file.directory");
    if let Some(path) = directory.or(translation.options.take("providers.file.filename")) {
        translation.file_provider(&traefik.path(&path));
    }
    translation.entry_points();
    translation.default_transport();
    translation.named_files();
    translation.certificate_resolvers();
    translation.other_options();
    Ok(translation.result)
}

/// Replaces the definitions of the file provider by those at a path, and keeps the rest of an import.
#[must_use]
pub fn translate_files(
    traefik: &Traefik,
    files: &Files,
    path: &Path,
    before: (&Settings, &Setup),
) -> Takeover {
    let mut translation = Translation {
        traefik,
        files,
        options: Options::default(),
        reads_host: true,
        result: Takeover {
            settings: before.0.clone(),
            setup: before.1.clone(),
            ..Takeover::default()
        },
    };
    translation.file_provider(path);
    translation.named_files();
    translation.name_removed(before.1);
    translation.result
}

impl Translation<'_> {
    fn docker_provider(&mut self) {
        let settings = &mut self.result.settings;
        let setup = &mut self.result.setup;
        settings.labels.insert(LabelKind::Traefik);
        let is_swarm = self.options.has("providers.swarm")
            || self.options.flag("providers.docker.swarmmode") == Some(true);
        setup.ignores_labels = !is_swarm && !self.options.has("providers.docker");
        let mut take = |option: &str| {
            let both = ["docker", "swarm"]
                .map(|provider| self.options.take(&format!("providers.{provider}{option}")));
            both.into_iter().flatten().next()
        };
        take("");
        settings.exposed_by_default =
            take(".exposedbydefault").is_none_or(|on| options::is_on(&on));
        setup.default_rule = take(".defaultrule").unwrap_or_default();
        setup.constraints = take(".constraints").unwrap_or_default();
        let own = self
            .traefik
            .labels
            .iter()
            .filter(|(label, _)| label.to_ascii_lowercase().starts_with("traefik."));
        setup.labels.clear();
        if !setup.ignores_labels {
            setup
                .labels
                .extend(own.map(|(label, value)| (label.clone(), value.clone())));
        }

        let any = Labelled {
            stack: "stack",
            service: "service",
            labels: &BTreeMap::new(),
        };
        let gaps = &mut self.result.gaps;
        let mut variable = template::noting(&self.traefik.variables, &mut setup.variables);
        if default_rule(&setup.default_rule, &any, &mut variable).is_none() {
            gaps.push(format!(
                "defaultRule {}: the template is not supported, so routers need a rule",
                setup.default_rule
            ));
        } else if settings.exposed_by_default && !setup.default_rule.is_empty() {
            gaps.push(
                "defaultRule: only services with `traefik.enable=true` or other labels get a route"
                    .to_owned(),
            );
        }
        if let Some(Err(why)) = Some(&setup.constraints)
            .filter(|text| !text.is_empty())
            .map(|text| expression::parse_constraints(text))
        {
            gaps.push(format!("constraints: {why}, so no labels count"));
        }
        if is_swarm {
            gaps.push(
                "the services of a swarm have no routes until `wharfie import` has translated them"
                    .to_owned(),
            );
        }
    }

    fn default_transport(&mut self) {
        self.result.setup.transport.is_unverified =
            self.options.flag("serverstransport.insecureskipverify") == Some(true);
        let roots = self
            .options
            .take("serverstransport.rootcas")
            .unwrap_or_default();
        self.result.setup.transport.roots = self.certificates_in(&roots, ',');
    }

    /// The certificates in a list of files.
    fn certificates_in(&mut self, paths: &str, separator: char) -> String {
        if paths.contains("-----BEGIN") {
            return paths.to_owned();
        }
        let paths = list(paths).flat_map(|item| item.split(separator));
        paths
            .filter_map(|path| self.required_file(path))
            .map(|pem| pem + "\n")
            .collect()
    }

    /// The text of a file that the configuration names.
    fn required_file(&mut self, written: &str) -> Option<String> {
        let read = self.files.text(&self.traefik.path(written));
        let read = read.and_then(|text| text.ok_or_else(|| "it does not exist".to_owned()));
        read.inspect_err(|why| {
            self.result
                .gaps
                .push(format!("{written} cannot be read: {why}"))
        })
        .ok()
        .map(str::to_owned)
    }

    /// The file of the host that Traefik has at a path.
    fn on_host(&self, written: &str) -> Option<PathBuf> {
        let mounts = &self.result.setup.mounts;
        let is_container = self.reads_host && !mounts.contains_key(Path::new("/"));
        let path = if is_container {
            Path::new("/").join(written.trim())
        } else {
            self.traefik.path(written)
        };
        mounts.iter().rev().find_map(|(inside, source)| {
            Some(
                source
                    .iter()
                    .chain(path.strip_prefix(inside).ok()?)
                    .collect(),
            )
        })
    }

    /// The files of a certificate on the host. The agent there follows them.
    fn certificate_files(&mut self, written: [&str; 2]) {
        let paths = written.map(|written| {
            (!written.contains("-----BEGIN"))
                .then_some(self.on_host(written)?.display().to_string())
        });
        let known = &mut self.result.settings.certificate_files;
        match paths.into_iter().collect::<Option<Vec<String>>>() {
            Some(paths) if known.iter().any(|files| files.paths == paths) => {}
            Some(paths) => {
                self.result.taken.push(format!("the certificate in {}", paths[0]));
                known.push(CertificateFiles { node: NodeId::default(), paths });
            }
            None => self.result.gaps.push(format!(
                "the certificate {} is in no file of the host: name one with `wharfie ingress init --certificate`",
                written[0].lines().next().unwrap_or_default()
            )),
        }
    }

    fn other_options(&mut self) {
        if self.options.has("accesslog") {
            let is_json = self
                .options
                .take("accesslog.format")
                .is_some_and(|format| format == "json");
            self.result.settings.access_log = if is_json {
                AccessLog::Json
            } else {
                AccessLog::Combined
            };
            self.result.taken.push(
                "the access log, as access.log in the state directory of each node".to_owned(),
            );
        }
        let mut not_needed = BTreeSet::new();
        for name in std::mem::take(&mut self.options).names() {
            match NOT_NEEDED
                .split_whitespace()
                .find(|known| name.starts_with(known))
            {
                Some(known) => not_needed.extend(
                    ["api", "log", "metrics", "ping", "tracing"]
                        .into_iter()
                        .find(|part| *part == known),
                ),
                None if name.starts_with("providers.") && !name.starts_with("providers.swarm.") => {
                    self.result.gaps.push(format!("{name} is not supported"));
                }
                None => self.result.notes.push(format!("{name} is not supported")),
            }
        }
        if !not_needed.is_empty() {
            self.result.notes.push(format!(
                "not needed: Traefik's own {}",
                Vec::from_iter(not_needed).join(", ")
            ));
        }
    }
}
