//! The steps of a load, and the state that they share.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::{LoadOptions, Loaded, mark_of};
use crate::advice::no_break_space;
use crate::check::Findings;
use crate::discover::{self, Found, Warnings};
use crate::node::{Map, Mark, Node};
use crate::paths::Base;
use crate::source::Sources;
use crate::template::{self, TemplateFault, Variables};
use crate::{Fault, Faults, Missing, Project, consistency, environment, normalize, yaml};

pub(super) type Environment = BTreeMap<String, String>;

/// The documents of each file.
pub(super) type Documents = Vec<(PathBuf, Vec<Node>)>;

pub(super) struct Loader<'a> {
    pub(super) options: &'a LoadOptions,
    pub(super) current: PathBuf,
    pub(super) directory: PathBuf,
    pub(super) sources: Sources,
    pub(super) faults: Faults,
    pub(super) warnings: Warnings,
    /// Files that services extend: their documents with variables replaced, or `None` after a
    /// fault.
    pub(super) extended: HashMap<PathBuf, Option<Rc<Vec<Node>>>>,
    /// The names of variables that have a value which the loader was not told.
    pub(super) hidden: BTreeSet<String>,
}

/// The context of a set of files: the values of variables, and the base of relative paths.
pub(super) struct Context<'a> {
    pub(super) environment: &'a Environment,
    /// Absolute directory of the files.
    pub(super) directory: &'a Path,
    /// The same directory, relative to the including project.
    pub(super) base: &'a Path,
    /// The chain of including files, to detect cycles.
    pub(super) included: &'a [PathBuf],
}

impl<'a> Context<'a> {
    pub(super) fn home(&self) -> Option<&'a str> {
        self.environment.get("HOME").map(String::as_str)
    }

    /// Base for the paths of files that the loader reads now.
    pub(super) fn read_base(&self) -> Base<'a> {
        Base {
            directory: self.directory,
            home: self.home(),
        }
    }

    /// Base for the paths in the resulting model.
    pub(super) fn model_base(&self) -> Base<'a> {
        Base {
            directory: self.base,
            home: self.home(),
        }
    }
}

pub(super) struct Scope<'a> {
    pub(super) environment: &'a Environment,
    pub(super) warnings: &'a mut Warnings,
}

impl Variables for Scope<'_> {
    fn get(&self, name: &str) -> Option<String> {
        self.environment.get(name).cloned()
    }

    fn unset(&mut self, name: &str) {
        self.warnings.insert_unset("", name);
    }
}

impl<'a> Loader<'a> {
    pub(super) fn new(options: &'a LoadOptions, found: &Found) -> Self {
        Self {
            options,
            current: std::path::absolute(&options.working_dir).unwrap_or_default(),
            directory: found.directory.clone(),
            sources: Sources::default(),
            faults: Faults::default(),
            warnings: found.warnings.clone(),
            extended: HashMap::new(),
            hidden: BTreeSet::new(),
        }
    }

    pub(super) fn fault(&mut self, mark: Mark, message: impl Into<String>) {
        let fault = self.sources.fault(mark, message);
        self.faults.push(fault);
    }

    pub(super) fn template_fault(&mut self, mark: Mark, fault: TemplateFault) {
        let mut located = self.sources.fault(mark, fault.message);
        if let Some(name) = fault.lacking {
            located = located.lacking(Missing::Variable(name));
        }
        self.faults.push(located);
    }

    pub(super) fn take_findings(&mut self, findings: Findings) {
        for fault in findings.faults {
            let mut shown = self.sources.fault(fault.mark, fault.message);
            shown.help = fault.help;
            self.faults.push(shown);
        }
        for (mark, message) in findings.warnings {
            let place = self.sources.location(mark).map(|l| format!("{l}: "));
            self.warnings
                .insert(format!("{}{message}", place.unwrap_or_default()));
        }
    }

    /// Parses the files, and finds the name of the project.
    pub(super) fn open(&mut self, found: &Found) -> Option<(String, Documents)> {
        let documents: Documents = found
            .files
            .iter()
            .filter_map(|f| Some((f.clone(), self.parse(f)?)))
            .collect();
        if !self.faults.is_empty() {
            return None;
        }
        Some((
            self.project_name(&documents, &found.environment)?,
            documents,
        ))
    }

    /// The faults of a load that has failed.
    pub(super) fn failure(mut self) -> Faults {
        if self.faults.is_empty() {
            self.faults
                .push(Fault::new("the project could not be loaded"));
        }
        self.faults.into_result().err().unwrap_or_default()
    }

    pub(super) fn load_project(
        &mut self,
        found: &Found,
        (name, documents): (String, Documents),
        variables: &crate::model::Variables,
    ) -> Option<Loaded> {
        let mut environment = found.environment.clone();
        for (name, value) in &variables.stack {
            let lower = environment.insert(name.clone(), value.clone());
            self.sources
                .shadowed
                .extend(lower.map(|lower| (name.clone(), lower)));
        }
        self.hidden.clone_from(&variables.hidden);
        environment.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
        let context = Context {
            environment: &environment,
            directory: &found.directory,
            base: &found.directory,
            included: &[],
        };
        let mut tree = self.load_tree(documents, &context)?;
        if tree.as_map().is_none_or(Map::is_empty) {
            self.faults.push(Fault::new("the compose file is empty"));
            return None;
        }
        tree.set("name", Node::from(name.as_str()));
        if self.options.normalize {
            normalize::fill_implied(&mut tree, &name, &environment);
        }
        if !self.options.interpolate {
            return Some(self.loaded_without_types(tree, name, found));
        }
        let mut project = self.build_project(&tree, found, environment)?;
        self.apply_variables(&mut project, variables);
        Some(Loaded {
            project,
            warnings: self.warnings.all.drain(..).collect(),
            unset_warnings: self.warnings.unset.drain(..).collect(),
            tree,
            sources: std::mem::take(&mut self.sources),
        })
    }

    /// Puts the variables that were set by command into the `environment` of services.
    fn apply_variables(&mut self, project: &mut Project, variables: &crate::model::Variables) {
        for (name, lower) in &self.sources.shadowed {
            if variables.stack.get(name) != Some(lower) {
                self.warnings.insert(format!(
                    "{name} keeps the value from `wharfie env set`; `wharfie -p {} env unset {name}` ends that",
                    project.name
                ));
            }
        }
        let mut unreferred = variables.stack.clone();
        unreferred.retain(|name, _| !self.sources.referred.contains(name));
        for service in project
            .services
            .values_mut()
            .chain(project.disabled_services.values_mut())
        {
            let named = unreferred
                .iter()
                .filter(|(name, _)| service.environment.contains_key(*name));
            let own = variables.services.get(&service.name).into_iter().flatten();
            let values = Vec::from_iter(
                named
                    .chain(own)
                    .map(|(name, value)| (name.clone(), Some(value.clone()))),
            );
            service.environment.extend(values);
        }
        project.variables = variables.clone();
    }

    /// Builds the result of a load without interpolation. Values have no types yet, so only the
    /// tree is filled in.
    pub(super) fn loaded_without_types(
        &mut self,
        tree: Node,
        name: String,
        found: &Found,
    ) -> Loaded {
        let project = Project {
            name,
            working_dir: found.directory.clone(),
            ..Project::default()
        };
        Loaded {
            project,
            warnings: self.warnings.all.drain(..).collect(),
            unset_warnings: self.warnings.unset.drain(..).collect(),
            tree,
            sources: std::mem::take(&mut self.sources),
        }
    }

    pub(super) fn build_project(
        &mut self,
        tree: &Node,
        found: &Found,
        environment: Environment,
    ) -> Option<Project> {
        let mut json = tree.to_json();
        for section in ["networks", "volumes"] {
            // An entry without a value, such as `data:`, has all defaults.
            for (_, value) in json
                .get_mut(section)
                .and_then(serde_json::Value::as_object_mut)
                .into_iter()
                .flatten()
            {
                if value.is_null() {
                    *value = serde_json::Value::Object(serde_json::Map::new());
                }
            }
        }
        let mut project: Project = match serde_json::from_value(json) {
            Ok(project) => project,
            Err(error) => {
                // The schema check accepted every value, so the location of this error is unknown.
                self.faults
                    .push(Fault::new(format!("the model cannot be read: {error}")));
                return None;
            }
        };
        project.working_dir.clone_from(&found.directory);
        project.files.clone_from(&found.files);
        project.environment = environment;
        project.profiles.clone_from(&found.profiles);
        for (name, service) in &mut project.services {
            service.name.clone_from(name);
        }
        let is_active = |s: &crate::model::Service, profiles: &[String]| {
            let named = |p: &String| profiles.iter().any(|a| a == p || a == "*");
            s.profiles.is_empty() || s.profiles.iter().any(named)
        };
        // Naming a service activates its profiles, as in the reference.
        for name in &self.options.services {
            if let Some(service) = project.services.get(name)
                && !is_active(service, &project.profiles)
            {
                project.profiles.extend(service.profiles.clone());
            }
        }
        for (name, service) in std::mem::take(&mut project.services) {
            let set = if is_active(&service, &project.profiles) {
                &mut project.services
            } else {
                &mut project.disabled_services
            };
            set.insert(name, service);
        }
        if let Some((path, message)) = crate::limits::check_project(&project) {
            let fault = self.sources.fault(mark_of(tree, &path), message);
            self.faults.push(fault);
        }
        if self.options.check_consistency {
            for (path, message) in consistency::check(&mut project) {
                let fault = self.sources.fault(mark_of(tree, &path), message);
                self.faults.push(fault);
            }
        }
        if !self.options.all_resources {
            project.drop_unused();
        }
        for (path, fault) in environment::resolve(&mut project, self.options, &mut self.warnings) {
            let mark = mark_of(tree, &path);
            let mut shown = self.sources.fault(mark, fault.message);
            shown.missing = fault.missing;
            shown.help = fault.help;
            self.faults.push(shown);
        }
        self.warnings
            .all
            .extend(crate::job::shifted_times(&project));
        Some(project)
    }

    /// Formats a path for messages: relative to the current directory if it is inside.
    pub(super) fn display_path(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.current).unwrap_or(path).to_owned()
    }

    pub(super) fn parse(&mut self, path: &Path) -> Option<Vec<Node>> {
        let shown = if path == Path::new("-") {
            PathBuf::from("stdin")
        } else {
            self.display_path(path)
        };
        let file = shown.display().to_string();
        let (index, text) = match self.sources.read(&self.options.file_system, path, shown) {
            Ok(read) => read,
            Err(fault) => {
                self.faults.push(fault);
                return None;
            }
        };
        let mut lines = text.lines().zip(1..);
        if let Some((line, column)) = lines.find_map(|(text, n)| Some((n, no_break_space(text)?))) {
            self.warnings.insert(format!(
                "{file}:{line}:{column}: this is a no-break space, and becomes part of the text; replace it if an ordinary space was meant"
            ));
        }
        match yaml::parse(&text, index) {
            Ok(documents) => Some(documents),
            Err(faults) => {
                for fault in faults {
                    let mut shown = self.sources.fault(fault.mark, fault.message);
                    shown.help = fault.help;
                    self.faults.push(shown);
                }
                None
            }
        }
    }

    /// Determines the project name from `-p`, `COMPOSE_PROJECT_NAME`, `name` in the files, or the
    /// directory, in this order.
    pub(super) fn project_name(
        &mut self,
        documents: &[(PathBuf, Vec<Node>)],
        environment: &Environment,
    ) -> Option<String> {
        let explicit = self
            .options
            .project_name
            .clone()
            .or_else(|| environment.get("COMPOSE_PROJECT_NAME").cloned())
            .filter(|n| !n.is_empty());
        if let Some(name) = explicit {
            if discover::normalize_project_name(&name) != name {
                self.faults
                    .push(Fault::new(format!("invalid project name {name:?}")).help(
                    "use lower-case letters, digits, `-` and `_`, beginning with a letter or digit",
                ));
                return None;
            }
            return Some(name);
        }
        let written = documents
            .iter()
            .flat_map(|(_, docs)| docs)
            .filter_map(|d| d.get("name"))
            .rfind(|n| n.as_str().is_some_and(|t| !t.is_empty()));
        if let Some(node) = written {
            let text = node.as_str().unwrap_or_default();
            let mut scope = Scope {
                environment,
                warnings: &mut self.warnings,
            };
            let name = if self.options.interpolate {
                template::substitute(text, &mut scope)
            } else {
                Ok(text.to_owned())
            };
            match name {
                Ok(written) => {
                    let name = discover::normalize_project_name(&written);
                    if written
                        .chars()
                        .any(|c| c.is_alphanumeric() && !c.is_ascii())
                    {
                        let place = self.sources.location(node.mark).map(|l| format!("{l}: "));
                        let result = match name.as_str() {
                            "" => "is named after its directory".to_owned(),
                            name => format!("is named {name:?}"),
                        };
                        self.warnings.insert(format!(
                            "{}names keep only a-z, 0-9, `-` and `_`, so project {written:?} {result}",
                            place.unwrap_or_default()
                        ));
                    }
                    if !name.is_empty() {
                        return Some(name);
                    }
                }
                Err(fault) => {
                    self.template_fault(node.mark, fault);
                    return None;
                }
            }
        }
        let directory = self
            .directory
            .file_name()
            .map(|n| n.to_string_lossy().into_owned());
        let name = discover::normalize_project_name(&directory.unwrap_or_default());
        if name.is_empty() {
            self.faults.push(
                Fault::new("the project has no name")
                    .help("give one with -p, or `name:` in the file"),
            );
            return None;
        }
        Some(name)
    }
}
