//! Checks that the ports which the proxy is to open are free on all nodes.

use std::time::Duration;

use wharfie_api::routes;
use wharfie_core::Stack;
use wharfie_core::ingress::{self, Settings};
use wharfie_edge::forward::Port;
use wharfie_spawn::join_all;

use super::Context;
use crate::error::AgentError;

/// Time for a node's answer. Without one the request goes on, and that node reports a port in use as a fault.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

impl Context {
    /// Refuses settings with a new port that a program has.
    pub(crate) async fn check_proxy_ports(&self, new: &Settings) -> Result<(), AgentError> {
        self.check_ports(self.new_proxy_ports(new)).await
    }

    /// Refuses a stack that makes the proxy open a port that a program has. `ports` are the new ones that it
    /// forwards. The stack may give up a port for the proxy.
    pub(crate) async fn check_stack_ports(
        &self,
        stack: &Stack,
        before: Option<&Stack>,
        mut ports: Vec<Port>,
    ) -> Result<(), AgentError> {
        if ingress::is_on([stack], None) && self.ingress_settings().is_none() {
            ports.extend(self.new_proxy_ports(&Settings::default()));
        }
        ports.retain(|p| before.is_none_or(|b| ingress::publisher(b, p.number, p.udp).is_none()));
        self.check_ports(ports).await
    }

    /// The ports of settings that the proxy does not have yet.
    pub(crate) fn new_proxy_ports(&self, new: &Settings) -> Vec<Port> {
        // The index page gives way to the proxy.
        let page = self.cache.director().settings.as_ref().map(|d| d.page);
        let is_new = |port: &u16| *port != 0 && page != Some(*port) && !self.has_proxy_port(*port);
        let numbers = [new.http, new.https].into_iter().filter(is_new);
        numbers.map(|number| Port { udp: false, number }).collect()
    }

    /// Refuses ports that a program has on any node.
    pub(crate) async fn check_ports(&self, ports: Vec<Port>) -> Result<(), AgentError> {
        self.check_ports_but(ports, &[]).await
    }

    /// The same, without the ports that a program of this node is about to give up.
    pub(crate) async fn check_ports_but(
        &self,
        ports: Vec<Port>,
        released: &[u16],
    ) -> Result<(), AgentError> {
        let own = Vec::from_iter(
            ports
                .iter()
                .copied()
                .filter(|port| !released.contains(&port.number)),
        );

        if ports.is_empty() {
            return Ok(());
        }
        let mut nodes = self.nodes.remaining();
        nodes.retain(|node| node.me || node.may_answer());
        let questions = nodes.iter().map(|node| {
            let answer = self.nodes.ask::<Option<(u16, String)>>(
                node,
                routes::INGRESS_PORTS,
                if node.me { &own } else { &ports },
            );
            tokio::time::timeout(ANSWER_TIMEOUT, answer)
        });
        for (node, answer) in nodes.iter().zip(join_all(questions).await) {
            if let Ok(Ok(Some((port, owner)))) = answer {
                let what = format!("{owner} has port {port} on node {}", node.name);
                return Err(AgentError::failed(what).help(
                    "stop it, or choose another port; `wharfie ingress init --http PORT --https PORT` sets those for routes",
                ));
            }
        }
        Ok(())
    }
}
