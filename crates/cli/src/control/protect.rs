//! Secrets and configs, as the agent stores them. Commands plan with these, since they decide which containers are
//! replaced.

use wharfie_api::failure::Failure;
use wharfie_api::secrets::{FilesForContainer, PreparedFile};
use wharfie_compose::Loaded;
use wharfie_compose::model::Project;
use wharfie_core::desired::Definition;
use wharfie_core::secrets::{Kind, used};

use super::{Control, place};

impl Control {
    /// Finds the external secrets and configs of a project, for `run`. It has the other contents itself.
    pub(crate) async fn find_external(&self, loaded: &mut Loaded) -> Result<(), Failure> {
        let mut protected = loaded.clone();
        self.protect(&mut protected).await?;
        for kind in Kind::ALL {
            for (key, object) in kind.objects_mut(&mut loaded.project) {
                if object.external {
                    let found = kind.objects(&protected.project).get(key);
                    object.stored = found.and_then(|o| o.stored.clone());
                }
            }
        }
        Ok(())
    }

    /// Has the agent prepare the external secrets and configs and the identity token of a service for a container: paths
    /// in the container, and on its host.
    pub(crate) async fn files_for(
        &self,
        project: &Project,
        service: &str,
        container: &str,
    ) -> Result<Vec<(String, String)>, Failure> {
        let mut project = project.clone();
        let definition = project.any_service(service);
        let mut used = definition.into_iter().flat_map(|s| used(&project, s));
        let identity = definition.and_then(|s| wharfie_core::identity::of(&project, s));
        if identity.is_none() && !used.any(|(_, _, object)| object.external) {
            return Ok(Vec::new());
        }
        drop(used);
        for kind in Kind::ALL {
            // The agent is to prepare the external ones only.
            kind.objects_mut(&mut project).retain(|_, o| o.external);
        }
        let request = FilesForContainer {
            project: Definition::from(&project),
            service: service.to_owned(),
            container: container.to_owned(),
        };
        let path = match &self.on {
            Some(node) => format!("/v1/secrets/run?on={node}"),
            None => "/v1/secrets/run".to_owned(),
        };
        let files: Vec<PreparedFile> = self.agent.post_json(&path, &request).await?;
        Ok(files.into_iter().map(|f| (f.target, f.source)).collect())
    }

    /// Replaces the contents of secrets and configs by what the agent will store. Without an agent they stay.
    pub(crate) async fn protect(&self, loaded: &mut Loaded) -> Result<(), Failure> {
        let project = &loaded.project;
        if self.direct || wharfie_core::secrets::used_slots(project).is_empty() {
            return Ok(());
        }
        let definition = Definition::from(project);
        let answer = self
            .agent
            .protect_project(&project.name, &definition)
            .await?;
        let Some(answer) = answer else {
            return Ok(());
        };
        if !answer.faults.is_empty() {
            let faults = answer
                .faults
                .into_iter()
                .map(|fault| place(fault, Some(loaded)));
            return Err(Failure::all(faults));
        }
        if let Some(definition) = answer.project {
            let protected = Project::from(*definition);
            loaded.project.secrets = protected.secrets;
            loaded.project.configs = protected.configs;
            loaded.project.revisions = protected.revisions;
        }
        Ok(())
    }
}
