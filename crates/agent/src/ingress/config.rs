//! What the proxy has to know: routes, the tasks behind them, and certificates.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::PoisonError;

use wharfie_compose::model::Service;
use wharfie_core::Stack;
use wharfie_core::ingress::{Protocol, Route, Rule, Settings, Target, Tls, publisher};
use wharfie_core::network::{NetworkSnapshot, reachable_tasks};
use wharfie_proxy::{Config, Listen};

use super::certificates::Wanted;
use super::{IngressManager, Services};
use crate::context::ServiceName;
use crate::network::HeldServices;

/// The target of the route to the index page.
const INDEX_PAGE: &str = "index page";

/// The addresses that the proxy listens on.
fn listen(settings: &Settings) -> Vec<Listen> {
    let any = [
        IpAddr::from(Ipv4Addr::UNSPECIFIED),
        Ipv6Addr::UNSPECIFIED.into(),
    ];
    let ports = [(settings.http, false), (settings.https, true)];
    let ports = ports.into_iter().filter(|(port, _)| *port != 0);
    let each = ports.flat_map(|(port, tls)| {
        any.map(|ip| Listen {
            address: SocketAddr::new(ip, port),
            tls,
        })
    });
    each.collect()
}

impl IngressManager {
    /// The desired configuration of the proxy. Without settings it only forwards ports.
    pub(super) async fn config(&self, settings: Option<Settings>, held: &HeldServices) -> Config {
        let is_on = settings.is_some();
        let settings = settings.unwrap_or_default();
        let mut routes = match is_on {
            true => self.table(&settings).routes.clone(),
            false => Vec::new(),
        };
        self.certificates.set_wanted(Wanted::of(&settings, &routes));
        let (certificates, challenges) = self.certificates.for_proxy().await;
        routes.splice(0..0, challenges);
        let ambassadors = self.networks.ambassadors.all();
        let forwarded = ambassadors.iter().map(|(name, a)| a.forwarded_port(name));
        let forwarded: Vec<Target> = forwarded.flat_map(|port| port.targets).collect();
        let of_routes = || routes.iter().flat_map(Route::all_targets);
        self.reach(of_routes());
        let mut services = self.services(of_routes().chain(&forwarded));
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
            .map(ToString::to_string)
            .filter(|name| !services.contains_key(name));
        let outside = self
            .lookups
            .addresses(outside.collect(), super::lookups::resolve);
        services.extend(outside);
        let forwards =
            self.networks
                .ambassadors
                .forwards(&ambassadors, &services, &self.relay_socket());
        let stacks = self.context.cache.stacks();
        let mut stacks = stacks.values().map(|e| &e.stack);
        let mut config = Config {
            without_http3: stacks.any(|s| publisher(s, settings.https, true).is_some()),
            forwards,
            listen: if is_on { listen(&settings) } else { Vec::new() },
            settings,
            routes,
            services,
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
            config.sleepers.extend(
                config
                    .services
                    .get(&target.to_string())
                    .into_iter()
                    .flatten(),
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
        let mut reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        reached.retain(|name, _| names.contains(name));
        for name in names {
            let known = reached.entry(name.clone());
            known.or_insert_with(|| self.networks.reach(name));
        }
    }

    /// The ready tasks behind each target.
    pub(super) fn services<'t>(&self, targets: impl Iterator<Item = &'t Target>) -> Services {
        let targets: BTreeSet<&Target> = targets.collect();
        self.networks.state().with_snapshot(|snapshot| {
            let each = targets.into_iter().filter_map(|target| {
                let service = target.service.split_once('/')?;
                Some((target.to_string(), self.tasks(snapshot, service, target)))
            });
            each.collect()
        })
    }

    fn tasks(
        &self,
        snapshot: &NetworkSnapshot<'_>,
        (stack, service): (&str, &str),
        target: &Target,
    ) -> Vec<SocketAddr> {
        let Some(entry) = self.context.cache.stack(stack) else {
            return Vec::new();
        };
        let Some(definition) = entry.stack.project.any_service(service) else {
            return Vec::new();
        };
        let port = target
            .port
            .unwrap_or_else(|| self.lowest_port(&entry.stack, definition));
        let tasks = reachable_tasks(snapshot, &entry.stack, definition).into_iter();
        tasks.map(|ip| SocketAddr::new(ip, port)).collect()
    }

    /// The lowest TCP port that a service exposes, in its definition or else in its image.
    fn lowest_port(&self, stack: &Stack, service: &Service) -> u16 {
        let exposed = service.expose.iter().filter_map(|text| {
            let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
            port.parse().ok().filter(|_| protocol == "tcp")
        });
        let published = service
            .ports
            .iter()
            .filter(|p| matches!(p.protocol.as_str(), "" | "tcp"));
        let defined = exposed.chain(published.map(|p| p.target)).min();
        let nodes = self.context.nodes.members();
        let of_image = || {
            let reports = nodes.iter().filter_map(|n| self.context.nodes.report_of(n));
            let ports = reports.flat_map(|report| {
                let own = report.containers.iter().filter(|c| {
                    c.project == stack.project.name && c.service == service.name && !c.oneoff
                });
                let ports = own.flat_map(|c| &c.ports).filter(|p| p.protocol == "tcp");
                ports.map(|p| p.private).collect::<Vec<u16>>()
            });
            ports.min()
        };
        defined.or_else(of_image).unwrap_or(80)
    }
}

/// The route to the index page, for requests that no other route serves.
fn index_page() -> Route {
    Route {
        name: INDEX_PAGE.to_owned(),
        rule: Rule::Path("/".to_owned()),
        priority: -1,
        tls: Tls::Any,
        filters: Vec::new(),
        targets: vec![Target {
            service: INDEX_PAGE.to_owned(),
            port: None,
            protocol: Protocol::Http,
            weight: None,
            ..Target::default()
        }],
        sticky: None,
        certified: Vec::new(),
    }
}
