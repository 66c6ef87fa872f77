//! Configuration of a new lab.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::engine::EngineKind;
use crate::faults::Faults;
use crate::lab::Lab;
use crate::layout::{MAX_HOSTS, Subnet, check_name};
use crate::process::ProcessIdentity;
use crate::state::{HostState, MachineState, State};

/// Configures a lab. [`LabBuilder::start`] creates it.
#[derive(Clone, Debug, Default)]
pub struct LabBuilder {
    hosts: usize,
    engine: EngineKind,
    engines: BTreeMap<usize, EngineKind>,
    dockerd_args: Vec<String>,
    clients: Vec<String>,
    subnet: Subnet,
}

impl LabBuilder {
    /// Sets the number of hosts: `h1` to `hN`.
    #[must_use]
    pub fn hosts(mut self, count: usize) -> Self {
        self.hosts = count;
        self
    }

    /// Sets the Engine of all hosts.
    #[must_use]
    pub fn engine(mut self, kind: EngineKind) -> Self {
        self.engine = kind;
        self
    }

    /// Sets the Engine of one host, counted from 1, if it differs from the others.
    #[must_use]
    pub fn engine_of(mut self, number: usize, kind: EngineKind) -> Self {
        self.engines.insert(number, kind);
        self
    }

    /// Adds arguments for every `dockerd`, such as `--live-restore`.
    #[must_use]
    pub fn dockerd_args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.dockerd_args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Adds a client at the start. [`Lab::client`] adds more later.
    #[must_use]
    pub fn client(mut self, name: &str) -> Self {
        self.clients.push(name.to_owned());
        self
    }

    /// Sets the network of the LAN. The default is 10.99.0.0/24. Labs are isolated from each other,
    /// so several labs may use the same network.
    #[must_use]
    pub fn subnet(mut self, subnet: Subnet) -> Self {
        self.subnet = subnet;
        self
    }

    /// Creates the lab and waits until every Engine answers. If anything fails, everything is
    /// removed again.
    pub fn start(self) -> Result<Lab> {
        let state = self.plan()?;
        Lab::create(state, &self.clients)
    }

    /// The complete state of the lab, decided before anything is created.
    fn plan(&self) -> Result<State> {
        ensure!(
            (1..=MAX_HOSTS).contains(&self.hosts),
            "a lab has 1 to {MAX_HOSTS} hosts, not {}",
            self.hosts
        );
        for number in self.engines.keys() {
            ensure!(
                (1..=self.hosts).contains(number),
                "there is no host {number}, only h1 to h{}",
                self.hosts
            );
        }
        for name in &self.clients {
            check_name(name)?;
        }
        let hosts = (1..=self.hosts).map(|number| {
            let kind = *self.engines.get(&number).unwrap_or(&self.engine);
            host(self.subnet, number, kind, self.dockerd_args.clone())
        });
        Ok(State {
            owner: Some(ProcessIdentity::current()?),
            subnet: self.subnet,
            hosts: hosts.collect::<Result<_>>()?,
            clients: Vec::new(),
            faults: Faults::default(),
        })
    }
}

/// The state of the host with this number.
pub(crate) fn host(
    subnet: Subnet,
    number: usize,
    engine: EngineKind,
    dockerd_args: Vec<String>,
) -> Result<HostState> {
    Ok(HostState {
        machine: MachineState {
            name: format!("h{number}"),
            address: subnet.host(number)?,
        },
        engine,
        dockerd_args,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_numbered_from_one_and_may_differ() {
        let builder = LabBuilder::default()
            .hosts(3)
            .engine_of(2, EngineKind::Sid28);
        let state = builder.plan().expect("valid");
        let facts: Vec<_> = state
            .hosts
            .iter()
            .map(|host| (host.machine.name.as_str(), host.engine))
            .collect();
        let expected = [
            ("h1", EngineKind::Containerd28),
            ("h2", EngineKind::Sid28),
            ("h3", EngineKind::Containerd28),
        ];
        assert_eq!(facts, expected);
        assert_eq!(state.hosts[1].machine.address.to_string(), "10.99.0.2");
    }

    #[test]
    fn invalid_settings_are_refused_early() {
        let new = LabBuilder::default;
        assert!(new().plan().is_err());
        assert!(new().hosts(100).plan().is_err());
        assert!(
            new()
                .hosts(1)
                .engine_of(2, EngineKind::Debian)
                .plan()
                .is_err()
        );
        assert!(new().hosts(1).client("Not A Name").plan().is_err());
    }
}
