//! Carries running containers from a network to its successor: see [`wharfie_core::stack::transit`].

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bollard::models::{
    EndpointIpamConfig, EndpointSettings, NetworkConnectRequest, NetworkDisconnectRequest,
};
use bollard::query_parameters::InspectNetworkOptions;
use wharfie_compose::model::Network;
use wharfie_core::stack::transit;

use super::{Executor, Note};
use crate::Error;

/// Time in which requests to the old addresses end, once the proxy has the new ones.
const OVERLAP: Duration = Duration::from_secs(3);

impl Executor<'_> {
    /// Moves containers from a network to its transit network.
    pub(super) async fn enter_transit(&self, name: &str, carried: &[String]) -> Result<(), Error> {
        if carried.is_empty() {
            return Ok(());
        }
        let inspected = self
            .engine
            .docker
            .inspect_network(name, None::<InspectNetworkOptions>)
            .await;
        let inspected = inspected
            .map_err(|e| Error::from_engine(format!("cannot inspect network {name}"), e))?;
        let network = Network {
            name: transit::network_name(name),
            internal: inspected.internal.unwrap_or_default(),
            ..Network::default()
        };
        let project = &self.project()?.name;
        self.engine
            .make_network(project, "transit", &network)
            .await?;
        let endpoint = |_: &str, former: Option<&EndpointSettings>| {
            Ok(EndpointSettings {
                aliases: former.and_then(|former| former.aliases.clone()),
                ..EndpointSettings::default()
            })
        };
        self.carry(carried, (name, &network.name), &endpoint).await
    }

    /// Moves containers from the transit network of a network to that network, and removes the former.
    pub(super) async fn leave_transit(
        &self,
        name: &str,
        carried: &[String],
        note: &Note<'_>,
    ) -> Result<(), Error> {
        if carried.is_empty() {
            return Ok(());
        }
        let containers = self.context.seen.containers.iter();
        let services: BTreeMap<&str, &str> = containers.map(|c| (&*c.id, &*c.service)).collect();
        let mut assigned = BTreeMap::new();
        for id in carried {
            if let Some((assign, service)) = self.context.addresses.zip(services.get(&**id)) {
                let addresses = assign(service, name).await.map_err(Error::Local)?;
                assigned.extend(addresses.map(|addresses| (&**id, addresses)));
            }
        }
        let endpoint = |id: &str, _: Option<&EndpointSettings>| {
            Ok(EndpointSettings {
                ipam_config: assigned.get(id).map(|assigned| EndpointIpamConfig {
                    ipv4_address: assigned.v4.map(|a| a.to_string()),
                    ipv6_address: assigned.v6.map(|a| a.to_string()),
                    ..EndpointIpamConfig::default()
                }),
                ..EndpointSettings::default()
            })
        };
        let transit = transit::network_name(name);
        self.carry(carried, (&transit, name), &endpoint).await?;
        self.remove_network(&transit, note).await
    }

    /// Connects containers to one network, and disconnects them from another a moment later. `endpoint` gets the id of a
    /// container and its former endpoint.
    async fn carry(
        &self,
        ids: &[String],
        (from, to): (&str, &str),
        endpoint: &NewEndpoint<'_>,
    ) -> Result<(), Error> {
        let docker = &self.engine.docker;
        let mut leaving = Vec::new();
        for id in ids {
            let endpoints = self.endpoints(id).await?;
            // An interrupted plan may have done either.
            if !endpoints.contains_key(to) {
                let request = NetworkConnectRequest {
                    container: id.clone(),
                    endpoint_config: Some(endpoint(id, endpoints.get(from))?),
                };
                let done = docker.connect_network(to, request).await;
                done.map_err(|e| {
                    Error::from_engine(format!("cannot connect {id} to network {to}"), e)
                })?;
            }
            leaving.extend(endpoints.contains_key(from).then_some(id));
        }
        if let Some(wait) = self.context.after_joining {
            for id in &leaving {
                wait(id, to).await;
            }
        }
        tokio::time::sleep(OVERLAP).await;
        for id in leaving {
            let request = NetworkDisconnectRequest {
                container: id.clone(),
                force: Some(true),
            };
            let done = docker.disconnect_network(from, request).await;
            done.map_err(|e| {
                Error::from_engine(format!("cannot disconnect {id} from network {from}"), e)
            })?;
        }
        Ok(())
    }

    async fn endpoints(&self, id: &str) -> Result<HashMap<String, EndpointSettings>, Error> {
        let settings = self.engine.inspect(id).await?.network_settings;
        Ok(settings.and_then(|s| s.networks).unwrap_or_default())
    }
}

type NewEndpoint<'a> =
    dyn Fn(&str, Option<&EndpointSettings>) -> Result<EndpointSettings, Error> + Sync + 'a;
