//! The problems and notes of followed repositories and of image updates.

use wharfie_api::git::GitState;
use wharfie_core::condition::{Code, Condition, Subject, how_to_acknowledge};

use super::Status;

impl Status {
    pub(super) fn delivery_conditions(&self) -> Vec<Condition> {
        let mut all = Vec::new();
        for followed in &self.followed {
            let name = &followed.name;
            let condition = |code, what: String, fix: String| {
                Condition::new(
                    Subject::Stack(name.clone()),
                    code,
                    format!("stack {name}: {what}"),
                    fix,
                )
            };
            if let Some(why) = &followed.poll_error
                && !followed.is_paused
            {
                let fix = format!(
                    "fix the cause, then `wharfie git sync {name}` polls at once. `wharfie git set` changes the settings"
                );
                all.push(condition(
                    Code::GitPollFailed,
                    format!("its repository cannot be polled: {why}"),
                    fix,
                ));
            }
            if let (true, Some(commit), Some(why)) =
                (followed.has_failed(), &followed.last, &followed.error)
            {
                let repository = followed.changed_as();
                let fix = format!(
                    "`wharfie git logs {name}` shows the output. Push a fix, or try again with `wharfie git sync --force {repository}`"
                );
                let failed = condition(
                    Code::DeployFailed,
                    format!("commit {commit} has failed: {why}"),
                    fix,
                );
                all.push(failed.since(followed.since.unwrap_or(0)));
            }
        }
        for update in &self.updates {
            let (stack, service) = (&update.stack, &update.service);
            let subject = Subject::Service(stack.clone(), service.clone());
            if let Some(why) = &update.error {
                let text =
                    format!("stack {stack}: the image of {service} is not kept current: {why}");
                let fix =
                    "fix the cause, then `wharfie image outdated --check` asks the registry again";
                all.push(Condition::new(
                    subject.clone(),
                    Code::UpdateCheckFailed,
                    text,
                    fix,
                ));
            }
            if let Some(why) = &update.failure
                && !update.is_acknowledged
            {
                let image = update.short_available();
                let text =
                    format!("stack {stack}: the update of {service} to {image} has failed: {why}");
                let fix = format!(
                    "`wharfie -p {stack} logs --previous {service}` shows its output. That image is not tried again; {}",
                    how_to_acknowledge(&subject)
                );
                let failed = Condition::new(subject, Code::UpdateFailed, text, fix);
                all.push(failed.since(update.seen.unwrap_or(0)));
            }
        }
        all
    }

    pub(super) fn delivery_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let paused = self
            .followed
            .iter()
            .filter(|followed| followed.is_paused && followed.has_folders());
        let paused = Vec::from_iter(paused.map(|followed| followed.name.clone()));
        for followed in &self.followed {
            let (name, last) = (&followed.name, followed.last.clone().unwrap_or_default());
            let resume = format!("`wharfie git resume {}`", followed.changed_as());
            let state = match followed.state {
                _ if followed.is_paused && *name == followed.repository => {
                    Some(format!("its repository is not polled until {resume}"))
                }
                _ if followed.has_folders() => None,
                _ if followed.is_paused
                    && followed.is_folder
                    && !paused.contains(&followed.repository) =>
                {
                    Some(format!("it gets no commits until {resume}"))
                }
                GitState::Failed if followed.retry.is_some() => {
                    let why = followed.error.as_deref().unwrap_or_default();
                    let cause = if followed.has_failed() {
                        String::new()
                    } else {
                        format!(": {why}")
                    };
                    Some(format!("commit {last} is tried again{cause}"))
                }
                GitState::Deploying => {
                    Some(format!("{} is deploying commit {last}", followed.node))
                }
                GitState::Held | GitState::Down => Some(format!(
                    "it does not run commit {last}, and stays as it is until the next commit or {resume}"
                )),
                _ => None,
            };
            notes.extend(
                state
                    .iter()
                    .chain(&followed.notes)
                    .map(|text| format!("stack {name}: {text}")),
            );
        }
        let waiting = self
            .updates
            .iter()
            .filter(|update| update.available.is_some() && update.failure.is_none())
            .count();
        notes.extend((waiting > 0).then(|| {
            format!(
                "{} can be updated: `wharfie image outdated` lists them",
                wharfie_api::counted(waiting, "image")
            )
        }));
        notes
    }
}
