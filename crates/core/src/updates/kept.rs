//! The updates of services that are down. Their data stays, so their next `up` must not start the image in the file.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_compose::model::{ImageBuild, Project};

use crate::Stack;

/// An image that a service has run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptImage {
    /// Its name.
    pub image: String,
    /// Its build.
    pub build: ImageBuild,
}

impl KeptImage {
    pub(super) fn of(project: &Project, service: &str) -> Option<Self> {
        Some(Self {
            image: project.any_service(service)?.image.clone(),
            build: project.builds.get(service)?.clone(),
        })
    }
}

/// The updated images that the services of a stack ran before they were taken down, by service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptImages(pub BTreeMap<String, KeptImage>);

impl KeptImages {
    /// The images to keep after a change of the stack.
    #[must_use]
    pub fn after(&self, before: &Stack, after: Option<&Stack>) -> Self {
        let mut kept = self.0.clone();
        let stays = |name: &String| after.is_some_and(|after| after.services().any(|s| s == name));
        for name in before.services().filter(|name| !stays(name)) {
            match KeptImage::of(&before.project, name) {
                Some(image) if !image.build.updated_from.is_empty() => {
                    kept.insert(name.clone(), image)
                }
                _ => kept.remove(name),
            };
        }
        Self(kept)
    }

    /// The project of a stack, in which the services that are down have their last images.
    #[must_use]
    pub fn added_to<'s>(&self, stack: &'s Stack) -> Cow<'s, Project> {
        let mut project = Cow::Borrowed(&stack.project);
        for (name, kept) in &self.0 {
            if stack.services().all(|running| running != name) {
                let project = project.to_mut();
                project.disabled_services.remove(name);
                let service = project.services.entry(name.clone()).or_default();
                service.name.clone_from(name);
                service.image.clone_from(&kept.image);
                project.builds.insert(name.clone(), kept.build.clone());
            }
        }
        project
    }
}
