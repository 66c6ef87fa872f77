//! Removals that outlast the request or the version that caused them.
//!
//! Repairs leave containers of undesired services alone, since a user may want to keep orphans. So a node must remember each
//! removal until it is done, whatever happens to the stack meanwhile.

use crate::controller::remove_surplus;
use crate::desired::Stack;
use crate::intent::Intent;
use crate::reconcile::DownOptions;

/// Narrows a pending `down` to the containers of those services that are still not desired. Volumes and images stay,
/// because a later change of the stack may count on them.
#[must_use]
pub fn remaining(down: &Intent, desired: Option<&Stack>) -> Option<Intent> {
    let Intent::Down { project, options } = down else {
        return None;
    };
    let mut services = options.services.clone();
    if let Some(desired) = desired {
        if services.is_empty() {
            let project = down.project()?;
            let names = project.services.into_keys();
            services = names.chain(project.disabled_services.into_keys()).collect();
        }
        services.retain(|name| !desired.services().any(|service| service == name));
        if services.is_empty() {
            return None;
        }
    }
    Some(Intent::Down {
        project: project.clone(),
        options: DownOptions {
            services,
            remove_orphans: options.remove_orphans,
            timeout: options.timeout,
            ..DownOptions::default()
        },
    })
}

/// The removal that is a part of an `undo` or of an `up --remove-orphans`. `before` is the desired state that it replaces.
#[must_use]
pub fn included_in(intent: &Intent, before: &Stack, after: &Stack) -> Option<Intent> {
    let removes = match intent {
        Intent::Up { options, .. } => options.remove_orphans,
        Intent::Restore { .. } => true,
        _ => false,
    };
    removes.then(|| remove_surplus(before, Some(after)))?
}

#[cfg(test)]
mod tests {
    use wharfie_compose::model::Service;

    use super::*;
    use crate::desired::Definition;
    use crate::reconcile::{RemoveImages, UpOptions};

    fn stack(services: &[&str]) -> Stack {
        let mut stack = Stack::default();
        for &name in services {
            stack.active.insert(name.to_owned());
            let definitions = &mut stack.project.services;
            definitions.insert(name.to_owned(), Service::default());
        }
        stack
    }

    /// A `down -v --rmi all` of services of a stack with `db` and `web`.
    fn down(services: &[&str]) -> Intent {
        let project = Definition::from(&stack(&["db", "web"]).project);
        Intent::Down {
            project: Some(Box::new(project)),
            options: DownOptions {
                services: services.iter().map(|s| (*s).to_owned()).collect(),
                volumes: true,
                images: Some(RemoveImages::All),
                ..DownOptions::default()
            },
        }
    }

    fn services_of(down: Option<Intent>) -> Option<String> {
        let Intent::Down { options, .. } = down? else {
            panic!("not a `down`");
        };
        assert_eq!((options.volumes, options.images), (false, None));
        Some(options.services.join(" "))
    }

    #[test]
    fn a_removal_spares_what_is_desired_again() {
        let left = |services, desired| services_of(remaining(&down(services), desired));
        let (db, both) = (stack(&["db"]), stack(&["db", "web"]));
        assert_eq!(left(&["web"], Some(&db)).as_deref(), Some("web"));
        assert_eq!(left(&["db", "web"], Some(&db)).as_deref(), Some("web"));
        assert_eq!(left(&[], Some(&db)).as_deref(), Some("web"));
        // An empty list would mean the whole stack.
        assert_eq!(left(&["web"], Some(&both)), None);
        assert_eq!(left(&[], Some(&both)), None);
        assert_eq!(left(&[], None).as_deref(), Some(""));
        let mut job = stack(&["db"]);
        job.jobs.insert("web".to_owned());
        assert_eq!(left(&["web"], Some(&job)), None);
    }

    #[test]
    fn orphans_are_removed_only_on_request() {
        let (before, after) = (stack(&["db", "web"]), stack(&["db"]));
        let removed = |intent| services_of(included_in(&intent, &before, &after));
        let up = |remove_orphans| Intent::Up {
            project: Box::new(Definition::from(&after.project)),
            options: UpOptions {
                remove_orphans,
                ..UpOptions::default()
            },
        };
        assert_eq!(removed(up(false)), None);
        assert_eq!(removed(up(true)).as_deref(), Some("web"));
        let stack = Box::new(after.clone());
        assert_eq!(removed(Intent::Restore { stack }).as_deref(), Some("web"));
    }
}
