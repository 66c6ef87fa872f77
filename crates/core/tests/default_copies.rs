//! Which data gets a standby copy without a setting.

use wharfie_core::data::default_copies::{default_sets, describe};
use wharfie_core::ingress::{Settings, Surroundings};
use wharfie_core::stack::defaults;
use wharfie_core::stack::reconcile::UpOptions;
use wharfie_core::{Observed, Stack, data};

fn stack(file: &str, is_resolved: bool) -> Stack {
    let mut project = crate::jobs::project(&format!(
        "{file}\nvolumes: {{a: , b: {{x-wharfie: {{standby: 0}}}}, c: {{x-wharfie: {{standby: 2}}}}}}"
    ));
    project.working_dir = "/srv/shop".into();
    let options = UpOptions::default();
    if is_resolved {
        defaults::resolve(
            &mut project,
            &options,
            &Surroundings::default(),
            &Settings::default(),
        );
    }
    Stack::after_up(None, &project, &options, &Observed::default()).unwrap()
}

fn service(attributes: &str) -> Stack {
    stack(
        &format!("services: {{db: {{image: x, {attributes}}}}}"),
        true,
    )
}

/// The members of the default sets, without the prefix of the project.
fn members(stack: &Stack) -> Vec<String> {
    let prefix = format!("{}_", stack.project.name);
    let all = default_sets(stack).into_iter().flat_map(|set| set.members);
    all.map(|name| name.replace(&prefix, "")).collect()
}

#[test]
fn volumes_and_the_written_directories_of_the_project_are_copied() {
    let stack =
        service("volumes: [a:/a, /srv/shop/files:/f, '/srv/shop/conf:/c:ro', /mnt/media:/m]");
    assert_eq!(members(&stack), ["a", "/srv/shop/files"]);
    let copy = &default_sets(&stack)[0].protection;
    assert_eq!(
        (
            copy.standby(),
            copy.every(),
            copy.freeze(),
            copy.is_automatic()
        ),
        (1, 300_000, 250, false)
    );
    assert!(
        describe(&stack.project)[1]
            .starts_with("/mnt/media gets no standby copy, since it is outside")
    );
    let lacking = data::default_copies::left_out(&stack.project, &default_sets(&stack)[0]);
    assert_eq!(Vec::from_iter(lacking), ["/mnt/media"]);
    // A restore of the volume replaces no directory.
    assert_eq!(data::sets(&stack)[0].members.len(), 1);
}

#[test]
fn a_setting_or_an_earlier_version_means_no_default_copy() {
    for attributes in [
        "volumes: [a:/a, b:/b]",
        "volumes: [a:/a, c:/c]",
        "volumes: [a:/a], x-wharfie: {standby: 0}",
        "volumes: [a:/a], x-wharfie: {volumes: fresh}",
        "volumes: [a:/a], deploy: {mode: global}",
    ] {
        assert_eq!(members(&service(attributes)), [""; 0], "{attributes}");
    }
    let plain = "services: {db: {image: x, volumes: [a:/a]}}";
    assert_eq!(members(&stack(plain, true)), ["a"]);
    assert_eq!(members(&stack(plain, false)), [""; 0]);
    assert_eq!(
        members(&stack(&format!("{plain}\nx-wharfie: {{standby: 0}}"), true)),
        [""; 0]
    );
}

#[test]
fn data_beside_a_volume_that_another_stack_copies_is_a_problem() {
    let problem = |mounts: &str| {
        let set = default_sets(&service(mounts)).remove(0);
        let term = data::Term {
            lineage: "one".to_owned(),
            stack: "other".to_owned(),
            members: vec![set.members[0].clone()],
            is_default: true,
            ..data::Term::default()
        };
        data::default_copies::conflict(&set, &data::Terms::new([&term]))
    };
    assert_eq!(problem("volumes: [a:/a]"), None);
    let text = problem("volumes: [a:/a, /srv/shop/files:/f]").unwrap().text;
    assert!(
        text.starts_with("there is no standby copy of /srv/shop/files:")
            && text.contains("stack other"),
        "{text}"
    );
}
