//! The image names that stacks depend on.

use wharfie_compose::model::MountKind;
use wharfie_core::names;
use wharfie_docker::StackImage;

use super::Context;

impl Context {
    /// The images that stacks run or mount.
    pub(crate) fn stack_images(&self) -> Vec<StackImage> {
        // An image of such a name is started as root. Operators own no stack without a name.
        let dom0 = self.settings.borrow().boot.dom0.clone();
        let dom0 = dom0.into_iter().chain(["dom0".to_owned()]);
        let image = |stack: &str, name, is_built| StackImage {
            stack: stack.to_owned(),
            name,
            is_built,
        };
        let mut images: Vec<_> = dom0.map(|name| image("", name, true)).collect();
        for (stack, entry) in self.cache.stacks().iter() {
            let project = &entry.stack.project;
            for service in project
                .services
                .values()
                .chain(project.disabled_services.values())
            {
                images.push(image(
                    stack,
                    names::image(project, service),
                    service.build.is_some(),
                ));
                let mounted = service
                    .volumes
                    .iter()
                    .filter(|mount| mount.kind == MountKind::Image);
                images.extend(mounted.map(|mount| image(stack, mount.source.clone(), false)));
            }
        }
        images
    }

    /// Whether a stack of an operator shares an image name with other owners. It must then leave the name as it is.
    pub(crate) fn shares_image_name(&self, stack: &str, name: &str) -> bool {
        let owners = self.access.owners();
        let owner = |stack: &str| owners.0.get(stack).map_or("", |o| o.owner.as_str());
        let is_foreign = |image: &StackImage| {
            owner(&image.stack) != owner(stack) && wharfie_docker::replaces_image(name, &image.name)
        };
        !owner(stack).is_empty() && self.stack_images().iter().any(is_foreign)
    }
}
