//! The versions of the nodes, and what the cluster's stacks and settings require of them.

use wharfie_compose::model::Project;
use wharfie_core::condition::{Code, Condition, Subject};
use wharfie_core::ingress::{Acme, LabelKind};
use wharfie_core::requirements::{self, HOW_TO_UPGRADE, Release, Requirement};

use super::Context;
use crate::error::AgentError;
use crate::kinds::REPOSITORY;

impl Context {
    /// The name of each node, with its feature level if that is known.
    pub(crate) fn levels(&self) -> Vec<(String, Option<u32>)> {
        let each = self.nodes.remaining().into_iter().map(|node| {
            let level = if node.me {
                Some(Release::CURRENT.level)
            } else {
                node.level_with(self.nodes.report_of(&node).as_deref())
            };
            (node.name, level)
        });
        each.collect()
    }

    /// The proxies whose labels the cluster reads.
    fn proxies(&self) -> Vec<&'static str> {
        let objects = self.cache.ingress();
        let proxies = objects.settings.as_ref().map(|settings| settings.proxies());
        proxies.unwrap_or_default()
    }

    fn requirement_of(&self, project: &Project) -> Option<Requirement> {
        requirements::of(project, &self.proxies())
    }

    /// Refuses a project with a setting that a node would ignore.
    pub(crate) fn check_requirements(&self, project: &Project) -> Result<(), AgentError> {
        let levels = self.levels();
        let is_current =
            |(_, level): &(String, Option<u32>)| *level >= Some(Release::CURRENT.level);
        if project.unknown_requirements.is_empty() && levels.iter().all(is_current) {
            return Ok(());
        }
        let stacks = self.cache.stacks();
        let needs = |project: &Project| {
            let stored = stacks.values().map(|entry| &entry.stack.project);
            requirements::among(project, stored, &self.proxies())
        };
        let Some(needed) = needs(project) else {
            return Ok(());
        };
        let met = needs(&self.cache.desired(&project.name).project);
        let nodes = levels.iter().map(|(name, level)| (name.as_str(), *level));
        requirements::check(&needed, met.map_or(0, |met| met.level), nodes)
            .map_err(|conflict| AgentError::from(conflict).help(HOW_TO_UPGRADE))
    }

    /// The condition of a stack that runs beside a node which is too old for it. An older version may have admitted that node.
    pub(crate) fn unmet_requirement(
        &self,
        project: &Project,
        levels: &[(String, Option<u32>)],
    ) -> Option<Condition> {
        let is_current =
            |level: &Option<u32>| level.is_none_or(|level| level >= Release::CURRENT.level);
        if project.unknown_requirements.is_empty()
            && levels.iter().all(|(_, level)| is_current(level))
        {
            return None;
        }
        let (needed, name) = (self.requirement_of(project)?, &project.name);
        let nodes = levels.iter().map(|(name, level)| (name.as_str(), *level));
        let conflict = requirements::check(&needed, needed.level, nodes).err()?;
        let text = format!("stack {name}: {conflict}");
        Some(Condition::new(
            Subject::Stack(name.clone()),
            Code::StackBlocked,
            text,
            HOW_TO_UPGRADE,
        ))
    }

    /// The highest requirement of all that the cluster runs.
    pub(crate) fn requirement(&self) -> Option<Requirement> {
        let (stacks, repositories) = (self.cache.stacks(), self.cache.objects.of(&REPOSITORY));
        let of_stacks = stacks.iter().filter_map(|(name, entry)| {
            let mut needed = self.requirement_of(&entry.stack.project)?;
            needed.setting += &format!(" in stack {name}");
            Some(needed)
        });
        let of_repositories = repositories.iter().map(|(name, repository)| {
            let release = if repository.settings.is_recent() {
                Release::V0_3
            } else {
                Release::V0_2
            };
            release.needed_by(format!("the followed repository {name}"))
        });
        let proxy = self.cache.ingress();
        let acme = proxy.settings.as_ref().and_then(|all| all.acme.as_ref());
        let reads_caddy = self.proxies().contains(&LabelKind::Caddy.word());
        let projects = stacks.values().map(|entry| &entry.stack.project);
        let of_sites = reads_caddy.then(|| requirements::of_shared_sites(projects).into_values());
        let of_stacks = of_stacks.chain(of_sites.into_iter().flatten());
        let of_proxy = [
            (
                proxy.traefik.is_some(),
                Release::V0_2,
                "the imported Traefik",
            ),
            (
                reads_caddy && !proxy.old_proxy.caddy.is_empty(),
                Release::V0_3,
                "the old proxy's Caddyfile",
            ),
            (
                acme.and_then(Acme::lego_provider).is_some(),
                Release::V0_3,
                "the DNS provider of lego",
            ),
        ];
        let of_proxy = of_proxy.into_iter().filter(|(is_used, ..)| *is_used);
        let of_proxy = of_proxy.map(|(_, release, setting)| release.needed_by(setting.to_owned()));
        requirements::highest(of_stacks.chain(of_repositories).chain(of_proxy))
    }
}
