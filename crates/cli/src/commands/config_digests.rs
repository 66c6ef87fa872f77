//! `config --resolve-image-digests` and `--lock-image-digests`: pins images to digests.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use wharfie_client::failure::Failure;
use wharfie_compose::Project;
use wharfie_spawn::try_join_all;

use crate::context::Context;
use crate::control::Control;

/// Asks the registries, through the Engine, for the current digest of each image. Returns the names
/// with digests, by name.
pub(super) async fn resolve_digests(
    context: &Context,
    images: impl Iterator<Item = String>,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut pinned: BTreeMap<String, String> = images
        .filter(|i| !i.is_empty())
        .map(|i| (i, String::new()))
        .collect();
    if pinned.is_empty() {
        return Ok(pinned);
    }
    let control = Control::connect(context).await?;
    let engine = control.engine();
    let names = try_join_all(pinned.keys().map(|image| engine.pinned(image))).await?;
    pinned
        .values_mut()
        .zip(names)
        .for_each(|(slot, name)| *slot = name);
    Ok(pinned)
}

/// Replaces the images of a project's services with their pinned names.
pub(super) fn pin_images(project: &mut Project, pinned: &BTreeMap<String, String>) {
    for service in project.services.values_mut() {
        if let Some(name) = pinned.get(&service.image) {
            service.image.clone_from(name);
        }
    }
}

/// An override file that contains only the services' images.
pub(super) fn lock_file(project: &Project) -> Value {
    let service = |image: &str| match image {
        "" => json!({}),
        image => json!({ "image": image }),
    };
    let services: Map<String, Value> = project
        .services
        .iter()
        .map(|(name, s)| (name.clone(), service(&s.image)))
        .collect();
    json!({ "services": services })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharfie_compose::model::Service;

    #[test]
    fn a_lock_file_contains_only_images() {
        let mut project = Project::default();
        for (name, image) in [("app", ""), ("web", "nginx")] {
            let service = Service {
                image: image.to_owned(),
                user: "root".to_owned(),
                ..Service::default()
            };
            project.services.insert(name.to_owned(), service);
        }
        let names = [("nginx".to_owned(), "docker.io/library/nginx@x".to_owned())];
        pin_images(&mut project, &BTreeMap::from(names));
        assert_eq!(
            lock_file(&project),
            json!({ "services": { "app": {}, "web": { "image": "docker.io/library/nginx@x" } } })
        );
    }
}
