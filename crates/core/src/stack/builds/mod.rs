//! Which image each service is created from. A rebuilt image keeps its name but gets another id.

mod choose;
mod keep;
mod prefetch;
mod spare;

use std::collections::BTreeMap;

use wharfie_compose::model::{ImageBuild, Project, Service};

pub use choose::{Candidates, Choice, choose};
pub use keep::Needed;
pub use prefetch::needed_next;
pub use spare::needs_spare_here;

use crate::model::image_identity::{digits, is_build};
pub use crate::model::image_identity::{fingerprint, is_keep_name, keep_name, runs_on};
use crate::model::names;
use crate::model::observed::Image;
use crate::model::report::ReportedImage;

/// Number of digits of an image id in a message.
const SHOWN_DIGITS: usize = 12;

/// Describes an Engine's image as the build that a name has from `now` on, in seconds since 1970.
#[must_use]
pub fn build_of(name: &str, image: &Image, now: i64) -> ImageBuild {
    let repository = names::repository(name);
    let mut digests = image.repo_digests.iter();
    let repo_digest = digests.find(|digest| names::repository(digest) == repository);
    ImageBuild {
        id: image.id.clone(),
        anew: false,
        fingerprint: image.fingerprint.clone(),
        platform: image.platform.clone(),
        repo_digest: repo_digest.cloned().unwrap_or_default(),
        created: image.created,
        since: now,
        updated_from: String::new(),
        promoted_over: String::new(),
    }
}

/// Returns the image that each service uses after an `up`. `found` has the current builds by image name.
/// A service gets another revision if its image name now has other content.
#[must_use]
pub fn resolve(
    before: Option<&Project>,
    project: &Project,
    found: &BTreeMap<String, ImageBuild>,
) -> BTreeMap<String, ImageBuild> {
    let services = project.services.iter().chain(&project.disabled_services);
    let each = services.filter_map(|(name, service)| {
        let image = names::image(project, service);
        let old = before.and_then(|before| {
            let same = names::image(before, before.any_service(name)?) == image;
            if same { before.builds.get(name) } else { None }
        });
        let mut build = match (found.get(&image), old) {
            (None, old) => old?.clone(),
            (Some(new), Some(old)) if is_build(old, &new.id, &new.fingerprint) => old.clone(),
            (Some(new), old) => ImageBuild {
                anew: old.is_some(),
                ..new.clone()
            },
        };
        build.promoted_over = project
            .builds
            .get(name)
            .map_or_default(|asked| asked.promoted_over.clone());
        Some((name.clone(), build))
    });
    each.collect()
}

/// The builds of a project by image name. If services of one name have different builds, it is the latest.
#[must_use]
pub fn by_name(project: &Project) -> BTreeMap<String, ImageBuild> {
    let mut builds: Vec<_> = project.builds.iter().collect();
    builds.sort_by_key(|(_, build)| build.since);
    let named = builds.into_iter().filter_map(|(service, build)| {
        let name = names::image(project, project.any_service(service)?);
        Some((name, build.clone()))
    });
    named.collect()
}

/// The ids of [`by_name`].
#[must_use]
pub fn ids_by_name(project: &Project) -> BTreeMap<String, String> {
    let builds = by_name(project).into_iter();
    builds.map(|(name, build)| (name, build.id)).collect()
}

/// The references by which an Engine may know a build, apart from its image name.
#[must_use]
pub fn references(build: &ImageBuild) -> Vec<String> {
    let kept = (!build.fingerprint.is_empty()).then(|| keep_name(&build.fingerprint));
    kept.into_iter().chain([build.id.clone()]).collect()
}

/// The references to ask other nodes for, given the copies that they report at this site and at others. A request goes
/// to the nodes that report its reference, or else to all. So those of this site come first, and unreported ones last.
#[must_use]
pub fn nearest_references(
    build: &ImageBuild,
    near: &[ReportedImage],
    far: &[ReportedImage],
) -> Vec<String> {
    let mut references = references(build);
    for copy in near.iter().chain(far) {
        if !references.contains(&copy.id) {
            references.push(copy.id.clone());
        }
    }
    let lack = |copies: &[ReportedImage], reference: &String| {
        !(copies.iter()).any(|copy| copy.id == *reference || copy.tags.contains(reference))
    };
    references.sort_by_key(|reference| (lack(near, reference), lack(far, reference)));
    references
}

/// Whether a node may use whichever image has the name, if it lacks a build. That is so if the build is for another
/// platform, or cannot be recognised because an older agent stored it.
#[must_use]
pub fn may_substitute(build: &ImageBuild, node_platform: &str) -> bool {
    build.fingerprint.is_empty() || !runs_on(&build.platform, node_platform)
}

/// Whether an agent may ask a registry for the image of a service.
#[must_use]
pub fn may_pull(service: &Service) -> bool {
    service.build.is_none() && !matches!(service.pull_policy.as_str(), "never" | "build")
}

/// Whether the image name of a build can be given to an image: it is neither an id nor has it a digest.
#[must_use]
pub fn is_tag(name: &str, build: &ImageBuild) -> bool {
    !name.contains('@') && !digits(&build.id).starts_with(digits(name))
}

/// Says that a build is not available.
#[must_use]
pub fn describe_missing(name: &str, build: &ImageBuild) -> String {
    let id = digits(&build.id);
    let id = id.get(..SHOWN_DIGITS).unwrap_or(id);
    format!("no reachable node has build {id} of image {name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(image: &str) -> Project {
        let text = format!(r#"{{"name": "shop", "services": {{"web": {{"image": "{image}"}}}}}}"#);
        let mut project: Project = serde_json::from_str(&text).unwrap();
        let named = project.services.iter_mut();
        named.for_each(|(name, service)| service.name.clone_from(name));
        project
    }

    fn found(name: &str, id: &str, fingerprint: &str) -> BTreeMap<String, ImageBuild> {
        let image = Image {
            id: format!("sha256:{id}"),
            fingerprint: fingerprint.to_owned(),
            ..Image::default()
        };
        BTreeMap::from([(name.to_owned(), build_of(name, &image, 0))])
    }

    #[test]
    fn another_id_for_the_same_content_changes_nothing() {
        let mut first = project("web:1");
        first.builds = resolve(None, &first, &found("web:1", "aa", "same"));
        let again = resolve(Some(&first), &first, &found("web:1", "bb", "same"));
        assert_eq!(again, first.builds);
    }

    #[test]
    fn a_copy_at_this_site_is_asked_for_first_under_whatever_name_it_has() {
        let build = &found("web:1", "aa", "same")["web:1"];
        let kept = keep_name("same");
        let copy = |id: &str, tag: &str| ReportedImage {
            id: format!("sha256:{id}"),
            tags: vec![tag.to_owned()],
            ..ReportedImage::default()
        };
        let far = [copy("aa", &kept)];
        let first = |near: &[ReportedImage]| nearest_references(build, near, &far).remove(0);
        assert_eq!(first(&[]), kept);
        assert_eq!(first(&[copy("aa", "web:1")]), "sha256:aa");
        assert_eq!(
            nearest_references(build, &[copy("bb", "web:1")], &far),
            ["sha256:bb", &kept, "sha256:aa"]
        );
    }

    #[test]
    fn a_build_has_the_digest_of_its_own_repository() {
        let image = Image {
            repo_digests: vec!["other@sha256:1".to_owned(), "redis@sha256:2".to_owned()],
            ..Image::default()
        };
        let digest = |name| build_of(name, &image, 0).repo_digest;
        assert_eq!(digest("docker.io/library/redis:7"), "redis@sha256:2");
        assert_eq!(digest("host:5000/redis"), "");
    }

    #[test]
    fn a_rebuilt_image_changes_the_revision() {
        let ids = |id: &str| found("web:1", id, id);
        let mut first = project("web:1");
        first.builds = resolve(None, &first, &ids("aaaaaaaaaa"));
        let revision = |p: &Project| crate::model::services::revision(p, &p.services["web"]);
        assert_eq!(revision(&first), revision(&project("web:1")));
        let mut second = project("web:1");
        second.builds = resolve(Some(&first), &second, &ids("bbbbbbbbbb"));
        assert_eq!(revision(&second), revision(&first) + "-bbbbbbbb");
        // No id is known, or the same one is given again.
        for known in [BTreeMap::new(), ids("bbbbbbbbbb")] {
            assert_eq!(resolve(Some(&second), &second, &known), second.builds);
        }
        // Another name always means another image.
        let other = found("web:2", "cc", "cc");
        let third = resolve(Some(&second), &project("web:2"), &other);
        assert!(!third["web"].anew);
    }
}
