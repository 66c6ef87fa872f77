//! Requests that change a stack without its files: their project is made from the stored one.

use wharfie_compose::model::Project;

use crate::jobs::before_rollout;
use crate::model::desired::{Definition, task};
use crate::model::up_options::{Derived, UpOptions};
use crate::model::{extension, pod, services};
use crate::secrets::Kind;
use crate::stack::pre_start;
use crate::{Intent, Stack, bundles};

/// The stored project without the jobs that the agent derives again.
#[must_use]
pub fn project_of(stack: &Stack) -> Project {
    let mut project = stack.project.clone();
    before_rollout::collapse(&mut project);
    project
}

/// The stored project as a compose file would have it, without the contents of its secrets.
#[must_use]
pub fn as_in_files(stack: &Stack) -> Project {
    let mut project = project_of(stack);
    pre_start::collapse(&mut project);
    bundles::remove(&mut project);
    for kind in Kind::ALL {
        for object in kind.objects_mut(&mut project).values_mut() {
            object.stored = None;
            if extension::content_command(object).is_some() {
                object.content.clear();
            }
        }
    }
    project
}

/// The options for a changed [`project_of`]. They select the services that differ, unless a user has stopped them.
#[must_use]
pub fn options(stack: &Stack, project: &Project, derived: Derived) -> UpOptions {
    let version = |project: &Project, name: &str| {
        let service = project.any_service(name)?;
        Some((
            service.clone(),
            services::revision(project, service),
            project.builds.get(name).cloned(),
        ))
    };
    let differs = |name: &str| {
        version(project, name).is_some_and(|new| Some(new) != version(&stack.project, name))
    };
    let is_stopped =
        |name: &str| (1..=stack.count(name).max(1)).all(|n| stack.halted.contains(&task(name, n)));
    let is_selected = |name: &&String| {
        let owner = pod::owner(project, name);
        pod::members(project, owner).any(differs) && !is_stopped(owner)
    };
    let mut scale = stack.scale.clone();
    let in_file =
        |project: &Project, name: &str| project.any_service(name).map(|service| service.replicas());
    scale.retain(|name, _| in_file(project, name) == in_file(&stack.project, name));
    UpOptions {
        services: stack.services().filter(is_selected).cloned().collect(),
        no_deps: true,
        no_build: true,
        scale,
        derived: Some(derived),
        ..UpOptions::default()
    }
}

/// The request for a changed [`project_of`].
#[must_use]
pub fn request(stack: &Stack, project: &Project, derived: Derived) -> Intent {
    Intent::Up {
        project: Box::new(Definition::from(project)),
        options: options(stack, project, derived),
    }
}
