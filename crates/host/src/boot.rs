//! Containers at boot: dom0, and restart policies on a host that loses its agent.

use std::path::Path;

use serde_json::json;
use wharfie_compose::model::Service;
use wharfie_core::boot::dom0::{CONTAINER, LABEL};

use crate::{Engine, Error, compiled_here, translate};

/// Path at which programs in a container look for the Engine.
const USUAL_SOCKET: &str = "/var/run/docker.sock";

impl Engine {
    /// Creates dom0's container, with this Engine's socket and the agent's. `label` is the value of [`LABEL`].
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn create_dom0(&self, image: &str, agent: &Path, label: &str) -> Result<(), Error> {
        let bind = |from: &str, to: &str| json!({"Type": "bind", "Source": from, "Target": to});
        let engine = self.address().trim_start_matches("unix://");
        // Each agent creates its socket again, so a mount of the socket alone would go stale.
        let runtime_dir = agent.parent().unwrap_or(agent).to_string_lossy();
        let mut mounts = vec![bind(&runtime_dir, &runtime_dir), bind(engine, USUAL_SOCKET)];
        if engine != USUAL_SOCKET {
            // Commands use the path that the agent tells them.
            mounts.push(bind(engine, engine));
        }
        let body = json!({
            "Image": image,
            "Env": [format!("WHARFIE_SOCKET={}", agent.display()), "WHARFIE_START_AGENT=0"],
            "Labels": {LABEL: label},
            "HostConfig": {"Privileged": true, "NetworkMode": "host", "Mounts": mounts},
        });
        let path = format!("/v{}/containers/create?name={CONTAINER}", self.api());
        let context = format!("cannot create {CONTAINER}");
        self.post_json(&path, &body, &context).await.map(drop)
    }

    /// Gives a container without a restart policy that of its service. Returns the name of the policy, or `None` if
    /// there is nothing to change.
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn restore_restart_policy(
        &self,
        id: &str,
        service: &Service,
        dry_run: bool,
    ) -> Result<Option<String>, Error> {
        let name = translate::restart_policy(service)
            .and_then(|policy| policy.name)
            .map(|name| name.to_string());
        if name.as_ref().is_none_or(|name| name == "no") || self.restarts_itself(id).await? {
            return Ok(None);
        }
        if !dry_run {
            self.set_restart_policy(id, Some(service)).await?;
        }
        Ok(name)
    }
}
