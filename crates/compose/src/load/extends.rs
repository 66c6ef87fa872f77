//! `extends`: merges a service over another (compose-spec 05, extends).

use std::path::{Path, PathBuf};
use std::rc::Rc;

use indexmap::IndexSet;

use super::loader::{Context, Loader};
use crate::merge;
use crate::node::{Map, Mark, Node, Value};
use crate::paths::{self, Base};

impl Loader<'_> {
    pub(super) fn extend_all(&mut self, layer: &mut Node, path: &Path, context: &Context) {
        let names: Vec<String> = layer
            .children("services")
            .filter(|(_, s)| s.get("extends").is_some())
            .map(|(n, _)| n.clone())
            .collect();
        for name in names {
            let Some(services) = layer.get("services") else {
                return;
            };
            let mut trail = Vec::new();
            if let Some(service) = self.extend_service(&name, services, path, context, &mut trail)
                && let Some(services) = layer.get_mut("services")
            {
                services.set(&name, service);
            }
        }
    }

    /// Returns a service merged over the services that it extends, or `None` after a fault.
    pub(super) fn extend_service(
        &mut self,
        name: &str,
        services: &Node,
        path: &Path,
        context: &Context,
        trail: &mut Vec<(PathBuf, String)>,
    ) -> Option<Node> {
        let mut service = services.get(name)?.clone();
        let Some(extends) = service.remove("extends") else {
            return Some(service);
        };
        let base_name = extends.get("service").and_then(Node::as_str)?.to_owned();
        let here = (path.to_owned(), name.to_owned());
        if trail.contains(&here) {
            let steps: Vec<String> = trail
                .iter()
                .chain([&here])
                .map(|(file, service)| {
                    format!("{service} in {}", self.display_path(file).display())
                })
                .collect();
            self.fault(
                extends.mark,
                format!("circular reference: {}", steps.join(" extends ")),
            );
            return None;
        }
        trail.push(here);
        let base = match extends.get("file").and_then(Node::as_str) {
            None => {
                if services.get(&base_name).is_none() {
                    let message = format!(
                        "service `{name}` extends `{base_name}`, which is not in {}",
                        self.display_path(path).display()
                    );
                    self.fault(extends.mark, message);
                    return None;
                }
                self.extend_service(&base_name, services, path, context, trail)?
            }
            Some(file) => {
                let target = PathBuf::from(context.read_base().join(file));
                let tree =
                    self.load_extended_service(&target, &base_name, extends.mark, context)?;
                let Some(services) = tree.get("services").filter(|s| s.get(&base_name).is_some())
                else {
                    let message = format!(
                        "service `{name}` extends `{base_name}`, which is not in {}",
                        self.display_path(&target).display()
                    );
                    self.fault(extends.mark, message);
                    return None;
                };
                let target_dir = target.parent().unwrap_or(Path::new("/")).to_owned();
                let inner = Context {
                    environment: context.environment,
                    directory: &target_dir,
                    base: &target_dir,
                    included: context.included,
                };
                let mut base = self.extend_service(&base_name, services, &target, &inner, trail)?;
                // Paths in the other file are relative to its directory. Make them relative to this
                // one.
                let from_here = paths::relative(context.directory, &target_dir);
                paths::resolve_service(
                    &mut base,
                    Base {
                        directory: &from_here,
                        home: context.home(),
                    },
                );
                base
            }
        };
        trail.pop();
        Some(merge::services(base, service))
    }

    /// Loads a service of another file, and the services of that file that it extends. The rest of
    /// the file is not checked: it may be incomplete, or use variables that are not set here.
    fn load_extended_service(
        &mut self,
        path: &Path,
        service: &str,
        mark: Mark,
        context: &Context,
    ) -> Option<Node> {
        let documents = self.read_extended_file(path, mark, context)?;
        let names = find_extended_names(&documents, service);
        let before = self.faults.0.len();
        let mut tree = Node::new(Value::Map(Map::new()), Mark::default());
        for document in documents.iter() {
            let Some(services) = document.get("services").filter(|s| !s.is_null()) else {
                continue;
            };
            let needed = match services.as_map() {
                Some(all) => {
                    let entries = names.iter().filter_map(|n| all.get_key_value(n.as_str()));
                    let entries = entries.map(|(name, entry)| (name.clone(), entry.clone()));
                    Value::Map(entries.collect())
                }
                None => services.value.clone(),
            };
            let mut part = Node::new(Value::Map(Map::new()), document.mark);
            part.set("services", Node::new(needed, services.mark));
            let layer = self.check_document(part);
            tree = merge::layers(tree, layer);
        }
        (self.faults.0.len() == before).then_some(tree)
    }

    fn read_extended_file(
        &mut self,
        path: &Path,
        mark: Mark,
        context: &Context,
    ) -> Option<Rc<Vec<Node>>> {
        if let Some(known) = self.extended.get(path) {
            return known.clone();
        }
        if !self.options.file_system.is_file(path) {
            let message = format!(
                "cannot read {}: no such file",
                self.display_path(path).display()
            );
            self.fault(mark, message);
            return None;
        }
        let before = self.faults.0.len();
        let mut documents = self.parse(path)?;
        if self.options.interpolate {
            for document in &mut documents {
                self.interpolate(document, context.environment);
            }
        }
        let documents = (self.faults.0.len() == before).then(|| Rc::new(documents));
        self.extended.insert(path.to_owned(), documents.clone());
        documents
    }
}

/// Returns the names of a service and of all services in the same file that it extends.
fn find_extended_names(documents: &[Node], service: &str) -> IndexSet<String> {
    let mut names = IndexSet::from([service.to_owned()]);
    let mut next = 0;
    while let Some(name) = names.get_index(next).cloned() {
        next += 1;
        for document in documents {
            let Some(extends) = document
                .get("services")
                .and_then(|s| s.get(&name)?.get("extends"))
            else {
                continue;
            };
            let base = match extends.get("file") {
                Some(_) => None,
                None => extends
                    .as_str()
                    .or_else(|| extends.get("service")?.as_str()),
            };
            names.extend(base.map(str::to_owned));
        }
    }
    names
}
