//! Keeps admins from deploying into the stack of another user by accident. Its owner could read all that they put there.

use wharfie_access::Principal;
use wharfie_api::routes;
use wharfie_client::failure::Failure;
use wharfie_compose::model::Project;

use super::Control;
use crate::output::warn;
use crate::terminal;

impl Control {
    /// Says who owns the stack of a project, if that is another user. Unless `is_confirmed`, asks whether to go on if the
    /// stack is not this project already.
    pub(crate) async fn confirm_owner(
        &self,
        project: &Project,
        is_confirmed: bool,
    ) -> Result<(), Failure> {
        let name = &project.name;
        if self.direct {
            return Ok(());
        }
        let info = match self.agent.call(routes::OWNER_INSPECT.at([name])).await {
            Ok(info) if !info.ownership.owner.is_empty() => info,
            _ => return Ok(()),
        };
        let me: Principal = self.agent.call(routes::WHOAMI).await?;
        let Some(warning) = info.warning_for(&me).filter(|_| me.is_admin()) else {
            return Ok(());
        };
        warn(&warning);
        let owner = &info.ownership.owner;
        let deployed = self.agent.call(routes::STACK_DEFINITION.at([name])).await;
        let is_same = |stack: wharfie_core::Stack| stack.project.working_dir == project.working_dir;
        if is_confirmed
            || self.dry_run
            || deployed.is_ok_and(is_same)
            || terminal::ask_on_terminal()?
        {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "nothing was changed, because stack {name} belongs to {owner}"
        ))
        .help("choose another name with -p, or confirm with `wharfie up --yes`"))
    }
}
