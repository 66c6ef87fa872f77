//! Plans, in the words of `wharfie plan`.

use maud::{Html, html};
use wharfie_api::percent_encode;
use wharfie_api::{NodePlan, Planned, Request};
use wharfie_client::failure::Failure;

use crate::html::{Tone, empty, notice, sentence};
use crate::text::plain;
use crate::view::View;

/// Lines of a plan that a page shows.
const MAX_LINES: usize = 500;

/// Asks what a request for the stack of a view would do.
pub(crate) async fn ask(view: &View, request: &Request) -> Result<Planned, Failure> {
    let planned = view
        .api
        .plan_stack(&percent_encode(view.params.get("stack")), request)
        .await?;
    planned.ok_or(Failure::NoAgent)
}

/// The steps of all nodes, and remarks about them.
#[derive(Debug, Default)]
pub(crate) struct Description {
    pub(crate) lines: Vec<String>,
    pub(crate) notices: Vec<String>,
}

impl Description {
    pub(crate) fn add(&mut self, planned: &Planned) {
        self.lines.extend(planned.changes.iter().cloned());
        self.notices.extend(
            planned
                .unprotected
                .iter()
                .map(|what| format!("this removes {what}")),
        );
        self.notices.extend(planned.risks.iter().cloned());
        for NodePlan { node, plan, away } in &planned.nodes {
            let prefix = if planned.nodes.len() > 1 {
                format!("{node}: ")
            } else {
                String::new()
            };
            self.lines.extend(
                plan.steps
                    .iter()
                    .map(|step| format!("{prefix}{}", step.operation)),
            );
            let away = away
                .iter()
                .map(|why| format!("{why}: it applies the change when it is back"));
            for notice in plan.notices.iter().chain(&plan.waits).cloned().chain(away) {
                if !self.notices.contains(&notice) {
                    self.notices.push(notice);
                }
            }
        }
    }

    pub(crate) fn render(&self, if_empty: &str) -> Html {
        html! {
            @for text in self.notices.iter().take(MAX_LINES) { (notice(Tone::Warning, &sentence(text))) }
            @if self.lines.is_empty() { (empty(if_empty)) }
            @else {
                ol.plan tabindex="0" aria-label="Plan" {
                    @for line in self.lines.iter().take(MAX_LINES) { li { (plain(line)) } }
                    @if self.lines.len() > MAX_LINES { li { "and " (self.lines.len() - MAX_LINES) " more steps" } }
                }
            }
        }
    }
}
