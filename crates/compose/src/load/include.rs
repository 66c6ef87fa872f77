//! `include`: adds the files of other projects (compose-spec 14).

use std::path::{Path, PathBuf};

use super::loader::{Context, Loader};
use crate::node::{Entry, Map, Node, Value};
use crate::{discover, paths};

/// Sections that included files contribute.
const SECTIONS: [&str; 6] = [
    "services", "volumes", "networks", "secrets", "configs", "models",
];

impl Loader<'_> {
    /// Removes `include` from a file, and returns the merged content of the included files. The
    /// including file may override this content.
    pub(super) fn resolve_includes(
        &mut self,
        layer: &mut Node,
        path: &Path,
        context: &Context,
    ) -> Node {
        let mut all = Node::new(Value::Map(Map::new()), layer.mark);
        let Some(includes) = layer.remove("include") else {
            return all;
        };
        let mut trail = context.included.to_vec();
        trail.push(path.to_owned());
        for include in includes.as_seq().unwrap_or_default() {
            let Some(imported) = self.load_included(include, &trail, context) else {
                continue;
            };
            for section in SECTIONS {
                let Some(Value::Map(resources)) = imported.get(section).map(|n| n.value.clone())
                else {
                    continue;
                };
                if all.get(section).is_none() {
                    all.set(section, Node::new(Value::Map(Map::new()), include.mark));
                }
                let Some(target) = all.get_mut(section).and_then(Node::as_map_mut) else {
                    continue;
                };
                let mut conflicts = Vec::new();
                for (name, entry) in resources {
                    match target.get(&name) {
                        Some(existing) if existing.node == entry.node => {}
                        Some(_) => conflicts.push(name),
                        None => {
                            target.insert(
                                name,
                                Entry {
                                    key: entry.key,
                                    node: entry.node,
                                },
                            );
                        }
                    }
                }
                for name in conflicts {
                    let message =
                        format!("two included files define `{section}.{name}` differently");
                    self.fault(include.mark, message);
                }
            }
        }
        // A file may repeat a definition of a file that it includes. Equal definitions need no
        // merge.
        for section in SECTIONS {
            let own = layer.get(section).and_then(Node::as_map);
            let target = all.get_mut(section).and_then(Node::as_map_mut);
            if let (Some(own), Some(target)) = (own, target) {
                target.retain(|name, entry| own.get(name).is_none_or(|o| o.node != entry.node));
            }
        }
        all
    }

    pub(super) fn load_included(
        &mut self,
        include: &Node,
        trail: &[PathBuf],
        context: &Context,
    ) -> Option<Node> {
        let strings = |key: &str| -> Vec<String> {
            include.items(key).iter().filter_map(Node::text).collect()
        };
        let files: Vec<PathBuf> = strings("path")
            .iter()
            .map(|p| PathBuf::from(context.read_base().join(p)))
            .collect();
        let Some(main) = files.first() else {
            self.fault(include.mark, "an include needs `path`");
            return None;
        };
        if trail.contains(main) {
            let steps: Vec<String> = trail
                .iter()
                .chain([main])
                .map(|p| self.display_path(p).display().to_string())
                .collect();
            self.fault(
                include.mark,
                format!("include cycle: {}", steps.join(" includes ")),
            );
            return None;
        }
        let directory = match include.get("project_directory").and_then(Node::as_str) {
            Some(dir) => PathBuf::from(context.read_base().join(dir)),
            None => main.parent().unwrap_or(Path::new("/")).to_owned(),
        };
        let env_files: Vec<PathBuf> = match strings("env_file") {
            listed if listed.is_empty() => Some(directory.join(".env"))
                .into_iter()
                .filter(|f| self.options.file_system.is_file(f))
                .collect(),
            listed => listed
                .iter()
                .map(|f| PathBuf::from(context.read_base().join(f)))
                .collect(),
        };
        let mut environment = context.environment.clone();
        match discover::read_env_files(
            &self.options.file_system,
            &env_files,
            context.environment,
            &mut self.warnings,
        ) {
            Ok(values) => {
                for (name, value) in values {
                    environment.entry(name).or_insert(value);
                }
            }
            Err(fault) => {
                self.fault(include.mark, fault.message);
                return None;
            }
        }
        let documents: Vec<(PathBuf, Vec<Node>)> = files
            .iter()
            .filter_map(|f| Some((f.clone(), self.parse(f)?)))
            .collect();
        if !self.faults.is_empty() {
            return None;
        }
        let base = paths::relative(context.directory, &directory);
        let inner = Context {
            environment: &environment,
            directory: &directory,
            base: &base,
            included: trail,
        };
        self.load_tree(documents, &inner)
    }
}
