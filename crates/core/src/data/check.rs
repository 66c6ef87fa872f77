//! Refuses settings whose promise could not be kept.

use wharfie_compose::Invalid;
use wharfie_compose::model::{MountKind, Project, Service};
use wharfie_compose::units::format_duration;

use super::sets::{DataSet, members_of, sets};
use crate::model::desired::Stack;
use crate::model::extension::{self, Heal};
use crate::model::protection::{self, Protection, has_standby, is_path};
use crate::stack::schedule::{LocalData, is_data_path, is_shared_volume};

/// Longest path of a member, in bytes. It becomes the name of a directory, with three bytes for each slash.
const MAX_PATH_BYTES: usize = 255;

/// Whether a member is a path that cannot be copied for its length.
pub(super) fn is_too_long(member: &str) -> bool {
    is_path(member) && member.len() + 2 * member.matches(['/', '%']).count() > MAX_PATH_BYTES
}

/// Checks the settings of a stack's data.
///
/// # Errors
/// The first setting that cannot work.
pub fn check(stack: &Stack) -> Result<(), Invalid> {
    let project = &stack.project;
    if !protection::is_used_in(project) {
        return Ok(());
    }
    for (key, volume) in project
        .volumes
        .iter()
        .filter(|(_, v)| !Protection::of_volume(v).is_empty())
    {
        if is_shared_volume(volume) || !volume.driver_opts.is_empty() {
            return Err(Invalid(format!(
                "volumes.{key}.x-wharfie: only volumes without `driver` and `driver_opts` can be copied. For a directory of the host, use a bind mount, and put the settings on its service"
            )));
        }
    }
    let sets = sets(stack);
    for service in stack
        .services()
        .filter_map(|name| project.any_service(name))
    {
        check_service(project, service, &sets)
            .map_err(|why| Invalid(format!("services.{}: {why}", service.name)))?;
    }
    for set in &sets {
        check_set(project, set)
            .map_err(|why| Invalid(format!("x-wharfie of {}: {why}", set.name())))?;
    }
    Ok(())
}

fn check_service(project: &Project, service: &Service, sets: &[DataSet]) -> Result<(), String> {
    let local = LocalData::of(project, service).volumes;
    let mounts = service
        .volumes
        .iter()
        .filter(|m| m.kind == MountKind::Volume);
    let mut volumes = mounts.filter_map(|m| project.volumes.get(&m.source));
    if let Some(volume) = volumes.find(|v| local.is_empty() && !Protection::of_volume(v).is_empty())
    {
        return Err(format!(
            "it is global or has `volumes: fresh`, so each node has its own {}, and none can be copied",
            volume.name
        ));
    }
    let own = service.extensions.get(extension::KEY);
    let promise = ["standby", "backup"].into_iter().find(|key| {
        own.and_then(|own| own.get(key))
            .is_some_and(|value| *value != 0)
    });
    match promise {
        Some(key) if !sets.iter().any(|set| set.services.contains(&service.name)) => Err(format!(
            "`x-wharfie.{key}` has nothing to copy: the service needs a named local volume, or a writable bind mount outside of /etc, /usr, /run and /tmp"
        )),
        _ => Ok(()),
    }
}

fn check_set(project: &Project, set: &DataSet) -> Result<(), String> {
    let protection = &set.protection;
    if let Some(key) = &set.conflict {
        return Err(format!(
            "{} are copied together, so they and their services need the same `{key}`",
            set.members.join(" and ")
        ));
    }
    if let Some(path) = set.members.iter().find(|member| is_too_long(member)) {
        return Err(format!("the path {path} is too long to be copied"));
    }
    let verified = protection.backup().and_then(|b| b.verified_services);
    if let Some(name) = verified
        .iter()
        .flatten()
        .find(|name| project.any_service(name).is_none())
    {
        return Err(format!(
            "`backup.verify-services` names {name}, which is no service"
        ));
    }
    if protection.standby() == 0 {
        let needs_standby = ["failover", "max-loss"]
            .into_iter()
            .find(|key| protection.has(key));
        return match needs_standby {
            Some(key) if !protection.has("standby") => {
                Err(format!("`{key}` has no effect without `standby: 1`"))
            }
            _ => Ok(()),
        };
    }
    if protection.is_automatic() && protection.max_loss() <= protection.every() {
        return Err(format!(
            "`max-loss` must be longer than `every`, which is {}",
            format_duration(protection.every() * 1_000_000)
        ));
    }
    let mut services = set
        .services
        .iter()
        .filter_map(|name| project.any_service(name));
    services.try_for_each(|service| check_failover(project, service, set))
}

/// Checks that a service could start on a standby, and that it can be kept from writing on the former primary.
fn check_failover(project: &Project, service: &Service, set: &DataSet) -> Result<(), String> {
    let name = &service.name;
    let is_member = |source: &str| DataSet::overlaps(&set.members, source);
    let is_local = |mount: &&wharfie_compose::model::Mount| {
        let path = std::path::Path::new(&mount.source);
        let is_of_project =
            project.working_dir.is_absolute() && path.starts_with(&project.working_dir);
        mount.kind == MountKind::Bind
            && mount.bundle.is_none()
            && (is_of_project || !mount.read_only && is_data_path(path))
    };
    if let Some(mount) = service
        .volumes
        .iter()
        .filter(is_local)
        .find(|m| !is_member(&m.source))
    {
        let path = &mount.source;
        return Err(if mount.read_only {
            format!(
                "{name} could not start on a standby, which lacks {path}: use `configs` for it, or put it into the image"
            )
        } else {
            format!(
                "{name} could not start on a standby, which lacks {path}: set `standby` under `x-wharfie` of {name}, which covers its bind mounts"
            )
        });
    }
    let local = LocalData::of(project, service).volumes;
    if let Some((volume, _)) = local.iter().find(|(volume, _)| !is_member(volume)) {
        return Err(format!(
            "{name} could not start on a standby: {volume} has `driver_opts`, and cannot be copied"
        ));
    }
    let writes = !service.volumes_from.is_empty()
        || members_of(project, service).iter().any(|m| is_member(m));
    let is_reader =
        service.volumes.iter().all(|mount| mount.read_only) && service.volumes_from.is_empty();
    if writes && !is_reader && !has_standby(project, service) {
        return Err(format!(
            "{name} uses the same data: mount it in {name} itself, and set `standby` on {name} or on all of its volumes"
        ));
    }
    if writes && extension::heal(project, service) == Heal::Never {
        return Err(format!(
            "{name} has `heal: never`, so no standby would start it"
        ));
    }
    if set.protection.is_automatic()
        && (service.network_mode == "host" || service.network_mode.starts_with("container:"))
    {
        return Err(format!(
            "`failover: auto` has to cut {name} off from the network, which `network_mode: {}` rules out",
            service.network_mode
        ));
    }
    Ok(())
}
