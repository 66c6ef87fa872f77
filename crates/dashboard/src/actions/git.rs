//! The buttons of a stack that follows a repository.

use maud::html;
use wharfie_api::git::GitChange;
use wharfie_api::routes;
use wharfie_client::failure::Failure;
use wharfie_core::origin::short_id;

use super::done;
use crate::html::dialog_footer;
use crate::sse::Update;
use crate::text::plain;
use crate::view::View;

pub(super) async fn perform(view: &View) -> Result<Update, Failure> {
    let name = view.params.get("stack");
    let title = format!("Repository of {name}");
    let change = async |change| view.api.send(routes::GIT_CHANGE.at([name]), &change).await;
    match view.params.get("do") {
        "pause" => change(GitChange::Pause)
            .await
            .map(|()| done(&title, "the repository is no longer polled.")),
        "resume" => change(GitChange::Resume)
            .await
            .map(|()| done(&title, "the stack follows its branch again.")),
        "sync" => {
            let head = view.api.send(routes::GIT_SYNC.at([name]), &()).await?;
            Ok(done(
                &title,
                &format!("its latest commit is {}.", short_id(&head)),
            ))
        }
        _ => {
            let log = view.api.call(routes::GIT_LOGS.at([name])).await?;
            let body =
                html! { pre.output tabindex="0" { (plain(&log)) } (dialog_footer(&html! {})) };
            Ok(Update::dialog(&format!("Last deployment of {name}"), &body))
        }
    }
}
