//! The problems and notes of followed repositories and of image updates.

use wharfie_api::git::GitState;

use super::{Problem, Status, Subject};

fn problem(stack: &str, text: &str, fix: String) -> Problem {
    Problem {
        subject: Subject::Stack(stack.to_owned()),
        text: format!("stack {stack}: {text}"),
        fix,
    }
}

impl Status {
    pub(super) fn delivery_problems(&self) -> Vec<Problem> {
        let mut all = Vec::new();
        for followed in &self.followed {
            let (name, repository) = (&followed.name, &followed.repository);
            if let Some(why) = followed.poll_error.as_ref().filter(|_| !followed.is_paused) {
                let fix = format!(
                    "fix the cause, then `wharfie git sync {name}` polls at once. `wharfie git add` changes the settings"
                );
                all.push(problem(
                    name,
                    &format!("its repository cannot be polled: {why}"),
                    fix,
                ));
            }
            if let (GitState::Failed, Some(commit), Some(why)) =
                (followed.state, &followed.last, &followed.error)
            {
                let fix = format!(
                    "`wharfie git logs {name}` shows the output. Push a fix, or try again with `wharfie git sync --force {repository}`"
                );
                all.push(problem(
                    name,
                    &format!("commit {commit} has failed: {why}"),
                    fix,
                ));
            }
        }
        for update in &self.updates {
            let (stack, service) = (&update.stack, &update.service);
            if let Some(why) = &update.error {
                let fix =
                    "fix the cause, then `wharfie image outdated --check` asks the registry again"
                        .to_owned();
                all.push(problem(
                    stack,
                    &format!("the image of {service} is not kept current: {why}"),
                    fix,
                ));
            }
            if let Some(why) = update.failure.as_ref().filter(|_| !update.is_acknowledged) {
                let fix = format!(
                    "`wharfie -p {stack} logs --previous {service}` shows its output. That image is not tried again; `wharfie image outdated --check` ends this alarm"
                );
                all.push(problem(
                    stack,
                    &format!(
                        "the update of {service} to {} has failed: {why}",
                        update.short_available()
                    ),
                    fix,
                ));
            }
        }
        all
    }

    pub(super) fn delivery_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for followed in &self.followed {
            let (name, last) = (&followed.name, followed.last.clone().unwrap_or_default());
            let resume = format!("`wharfie git resume {}`", followed.repository);
            let state = match followed.state {
                _ if followed.is_paused && *name == followed.repository => {
                    Some(format!("its repository is not polled until {resume}"))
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
