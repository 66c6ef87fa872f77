//! What the proxy has to know: routes, the tasks behind them, and certificates.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use wharfie_core::ingress::{Route, Rule, Settings, Target, Transport, publisher, site};
use wharfie_core::network::scope;
use wharfie_edge::forward::ClientHeader;
use wharfie_proxy::{Config, Forward, Listen};

use super::certificates::Wanted;
use super::tasks::Tasks;
use super::{IngressManager, Services};
use crate::context::ServiceName;
use crate::network::HeldServices;

/// The target of the route to the index page.
const INDEX_PAGE: &str = "index page";

/// The addresses that the proxy listens on.
fn listen(settings: &Settings, routes: &[Route]) -> Vec<Listen> {
    let any = [
        IpAddr::from(Ipv4Addr::UNSPECIFIED),
        Ipv6Addr::UNSPECIFIED.into(),
    ];
    let ports = [(settings.http, false), (settings.https, true)];
    let further = routes
        .iter()
        .filter(|route| route.transport != Transport::Udp);
    let further = further.filter_map(|route| Some((route.port?, false)));
    let ports: BTreeSet<_> = ports
        .into_iter()
        .filter(|(port, _)| *port != 0)
        .chain(further)
        .collect();
    let each = ports.into_iter().flat_map(|(port, tls)| {
        any.map(|ip| Listen {
            address: SocketAddr::new(ip, port),
            tls,
        })
    });
    each.collect()
}

/// The ports of the routes for UDP.
fn udp_forwards(routes: &[Route], services: &Services) -> impl Iterator<Item = Forward> {
    routes
        .iter()
        .filter(|route| route.transport == Transport::Udp)
        .filter_map(|route| {
            let tasks = route
                .targets
                .iter()
                .filter_map(|target| services.get(&target.key()))
                .flatten();
            Some(Forward {
                port: route.port?,
                udp: true,
                to: tasks.map(|address| (*address).into()).collect(),
                backup: Vec::new(),
                header: ClientHeader::None,
                generation: 0,
                is_loopback_only: false,
            })
        })
}

impl IngressManager {
    /// The desired configuration of the proxy. Without settings it only forwards ports. Targets without a known task keep
    /// the `inherited` ones.
    pub(super) async fn config(
        &self,
        settings: Option<Settings>,
        held: &HeldServices,
        inherited: &Services,
    ) -> Config {
        let is_on = settings.is_some();
        let settings = settings.unwrap_or_default();
        let mut routes = if is_on {
            self.table(&settings).routes.clone()
        } else {
            Vec::new()
        };
        self.certificates.set_wanted(Wanted::of(&settings, &routes));
        let (certificates, challenges) = self.certificates.for_proxy().await;
        routes.splice(0..0, challenges);
        let ambassadors = self.networks.ambassadors.all();
        let forwarded = ambassadors.iter().map(|(name, a)| a.forwarded_port(name));
        let forwarded: Vec<Target> = forwarded.flat_map(|port| port.targets).collect();
        let of_routes = || routes.iter().flat_map(Route::all_targets);
        self.reach(of_routes());
        let Tasks {
            direct,
            relayed,
            fallbacks,
            judged,
        } = self.tasks(of_routes());
        let mut services = self.services(forwarded.iter());
        services.extend(direct);
        for (target, former) in inherited {
            let tasks = services.get_mut(target);
            if let Some(tasks) = tasks.filter(|t| t.is_empty() && !relayed.contains_key(target)) {
                tasks.clone_from(former);
            }
        }
        let page = *self.index_page.borrow();
        if let Some(page) = page {
            services.insert(INDEX_PAGE.to_owned(), vec![page]);
            routes.push(index_page());
        }
        let targets = routes.iter().flat_map(Route::all_targets);
        let outside = targets
            .chain(&forwarded)
            .filter(|t| !t.service.contains('/'));
        let outside = outside
            .map(Target::key)
            .filter(|name| !services.contains_key(name));
        let outside = self
            .lookups
            .addresses(outside.collect(), super::lookups::resolve);
        services.extend(outside);
        let vantage = self.networks.vantage();
        let stacks = self.context.cache.stacks();
        let routes = site::confine(routes, |stack, service| {
            let entry = stacks.get(stack);
            entry.is_none_or(|entry| scope::is_served(&entry.stack, service, &vantage))
        });
        let mut forwards = self.networks.ambassadors.forwards(
            &ambassadors,
            &services,
            &self.relay_socket(),
            &vantage,
        );
        forwards.extend(udp_forwards(&routes, &services));
        let mut stacks = stacks.values().map(|e| &e.stack);
        let mut config = Config {
            without_http3: stacks.any(|s| publisher(s, settings.https, true).is_some()),
            forwards,
            listen: if is_on {
                listen(&settings, &routes)
            } else {
                Vec::new()
            },
            settings,
            routes,
            services,
            relayed,
            fallbacks,
            judged,
            relay_socket: self.relay_socket(),
            log: self.context.state_dir().join("access.log"),
            certificates,
            ..Config::default()
        };
        self.add_sleepers(&mut config, held);
        config
    }

    /// Tells the proxy which services behind its routes may sleep, and which of them do.
    fn add_sleepers(&self, config: &mut Config, held: &HeldServices) {
        let sleepers = self.networks.sleepers.all();
        if sleepers.is_empty() {
            return;
        }
        for target in config.routes.iter().flat_map(Route::all_targets) {
            let owner = self.context.pod_owner(&target.service);
            let Some(owner) = owner.filter(|o| sleepers.contains_key(o)) else {
                continue;
            };
            let relayed = config
                .relayed
                .get(&target.key())
                .into_iter()
                .flatten()
                .map(|task| &task.address);
            config.sleepers.extend(
                config
                    .services
                    .get(&target.key())
                    .into_iter()
                    .flatten()
                    .chain(relayed),
            );
            if held.contains_key(&owner) {
                config
                    .held
                    .insert(target.service.clone(), self.wake_request(&owner));
            }
        }
    }

    /// Gives this node a way to the services behind routes. Pages for errors may come from one without a route.
    pub(super) fn reach<'t>(&self, targets: impl Iterator<Item = &'t Target>) {
        let names = targets.filter_map(|t| t.service.split_once('/'));
        let names = names.map(|(stack, service)| (stack.to_owned(), service.to_owned()));
        let names: BTreeSet<ServiceName> = names.collect();
        let mut reached = self.reached.lock();
        reached.retain(|name, _| names.contains(name));
        for name in names {
            let known = reached.entry(name.clone());
            known.or_insert_with(|| self.networks.reach(name));
        }
    }
}

/// The route to the index page, for requests that no other route serves.
fn index_page() -> Route {
    Route {
        name: INDEX_PAGE.to_owned(),
        rule: Rule::Path("/".to_owned()),
        priority: -1,
        targets: vec![Target::new(INDEX_PAGE, None)],
        ..Route::default()
    }
}
