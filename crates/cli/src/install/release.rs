//! Prepares a running host for the removal of the program: its Engine alone runs the containers afterwards.

use std::path::Path;

use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_cluster::{STORE_FILE, Store};
use wharfie_core::Stack;
use wharfie_core::boot::may_start_without_agent;
use wharfie_core::report::ReportedContainer;
use wharfie_host::Engine;
use wharfie_proxy::control;
use wharfie_settings::boot::{DOM0_MARKER, ENGINE_MARKER, PREPARED_MARKER};

use super::store_failure;
use crate::commands::network;

/// The host that Wharfie is removed from.
pub(crate) struct Host<'a> {
    pub(crate) socket: &'a Path,
    pub(crate) state_dir: &'a Path,
    pub(crate) engine: Option<&'a str>,
    pub(crate) dry: bool,
}

impl Host<'_> {
    /// Restores restart policies, ends the proxy and the tunnel, and removes Wharfie's network configuration from the
    /// kernel. Nothing else could do that once the program is gone.
    pub(crate) async fn release(&self, lines: &mut Vec<String>) -> Result<(), Failure> {
        if Client::new(self.socket.to_owned()).info().await?.is_some() {
            return Err(Failure::failed(format!(
                "the agent is still running, with its socket at {}",
                self.socket.display()
            ))
            .help("stop it first: `systemctl stop wharfie`, or end its process"));
        }
        // A broken store or a missing Engine must not make Wharfie impossible to remove.
        let restored = match self.read_stacks() {
            Ok(stacks) => self.restore_restart_policies(&stacks, lines).await,
            Err(e @ wharfie_cluster::Error::InUse { .. }) => return Err(store_failure(&e)),
            Err(e) => Err(store_failure(&e)),
        };
        if let Err(failure) = restored {
            lines.push(format!("keep restart policies: {}", failure.text()));
        }
        self.stop_processes(lines).await;
        let swept = network::remove_everything(self.engine, self.dry).await?;
        lines.extend(swept.removed.iter().map(|r| format!("remove {r}")));
        lines.extend(swept.kept.iter().map(|k| format!("keep {k}")));
        for marker in [PREPARED_MARKER, DOM0_MARKER, ENGINE_MARKER] {
            let path = std::path::absolute(self.socket.with_extension(marker))?;
            super::remove(Path::new("/"), &path, self.dry)?;
        }
        Ok(())
    }

    fn read_stacks(&self) -> Result<Vec<Stack>, wharfie_cluster::Error> {
        if !self.state_dir.join(STORE_FILE).exists() {
            return Ok(Vec::new());
        }
        let records = Store::open(self.state_dir)?.list("stack")?.into_iter();
        let stacks = records.filter_map(|record| serde_json::from_value(record.value?).ok());
        Ok(stacks.collect())
    }

    /// Containers that the agent starts itself have no restart policy, and would not come back after a boot.
    async fn restore_restart_policies(
        &self,
        stacks: &[Stack],
        lines: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if stacks.is_empty() {
            return Ok(());
        }
        let engine = Engine::connect(self.engine).await?;
        let containers = engine.all_containers(false).await?.into_iter();
        let containers = containers.map(ReportedContainer::from);
        for container in containers.filter(|c| !c.oneoff) {
            let mut projects = stacks.iter().map(|stack| &stack.project);
            let Some(project) = projects.find(|p| p.name == container.project) else {
                continue;
            };
            let Some(service) = project.any_service(&container.service) else {
                continue;
            };
            let name = &container.name;
            let may_start = may_start_without_agent(project, service);
            let dry = self.dry || !may_start;
            let restored = engine.restore_restart_policy(&container.id, service, dry);
            lines.push(match restored.await {
                Ok(None) => continue,
                Ok(Some(policy)) if may_start => format!("set restart policy {policy} of {name}"),
                Ok(Some(_)) => {
                    format!("keep restart policy no of {name}: it would start without its firewall")
                }
                Err(e) => format!("keep restart policy of {name}: {e}"),
            });
        }
        Ok(())
    }

    /// Ends the processes that outlive an agent.
    async fn stop_processes(&self, lines: &mut Vec<String>) {
        let [proxy, tunnel] = ["proxy", "tunnel"].map(|name| self.socket.with_extension(name));
        if proxy.exists()
            && (self.dry || control::ask(&proxy, &control::Request::Stop).await.is_ok())
        {
            lines.push("stop the proxy".to_owned());
        }
        if tunnel.exists() && (self.dry || wharfie_tunnel::Client::at(&tunnel).stop().is_ok()) {
            lines.push("stop the tunnel".to_owned());
        }
    }
}
