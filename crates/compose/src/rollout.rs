//! `x-wharfie.rollout`: the requests that a new version answers decide whether it stays.

use crate::model::{Project, Service};

/// Reads a percentage such as `10%`.
#[must_use]
pub fn parse_share(text: &str) -> Option<u8> {
    let percent = text.strip_suffix('%')?.trim_end().parse().ok()?;
    (1..100).contains(&percent).then_some(percent)
}

/// Checks where the setting stands, and that its keys agree.
pub(crate) fn check_stack(project: &Project, fault: &mut dyn FnMut(String, String)) {
    let settings = project.extensions.get("x-wharfie");
    if settings.is_some_and(|s| s.get("rollout").is_some()) {
        let message = "`rollout` applies to a service with a route: set it there".to_owned();
        fault("x-wharfie.rollout".to_owned(), message);
    }
    for (name, service) in &project.services {
        if let Some(message) = contradiction(service) {
            fault(
                format!("services.{name}.x-wharfie.rollout"),
                message.to_owned(),
            );
        }
    }
}

fn contradiction(service: &Service) -> Option<&'static str> {
    let rollout = service.extensions.get("x-wharfie")?.get("rollout")?;
    let has_canary = rollout.get("canary").is_some();
    if crate::pod::pod_owner(service).is_some() {
        Some("a pod is rolled out as a whole: set `rollout` on the service that `pod` names")
    } else if has_canary && rollout["check"] == "health" {
        Some("a canary is judged by its requests: remove `check: health`")
    } else if !has_canary && rollout.get("canary-for").is_some() {
        Some("`canary-for` needs a share of the requests, such as `canary: 10%`")
    } else {
        None
    }
}
