//! The proxy in the agent's HTTP API: `/v1/ingress`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::response::Response;
use wharfie_api::ingress::{
    AllowHost, CertifiedName, ExplainUrl, Explained, ImportedCertificate, IngressLine,
    IngressStatus, LabelNote, SetIngress,
};
use wharfie_api::routes;
use wharfie_core::Stack;
use wharfie_core::ingress::hosts::HOST;
use wharfie_core::ingress::traefik::Setup;
use wharfie_core::ingress::{self, ADDED, Route, describe, explain};
use wharfie_core::model::desired::Definition;

use super::certificates::Wanted;
use super::tasks::Tasks;
use super::{IngressManager, check, connect, maintenance, ports, sleep};
use crate::error::AgentError;
use crate::handler::Routes;
use crate::handler::reply;
use crate::json::Json;
use crate::kinds::INGRESS;

/// Routes of the proxy.
pub(crate) fn routes(manager: &Arc<IngressManager>) -> Router {
    Routes::new(manager)
        .serve(routes::INGRESS_LS, show)
        .serve(routes::INGRESS_INIT, set)
        .serve(routes::INGRESS_RELEASE, release)
        .serve(routes::INGRESS_CHECK, check::check)
        .serve(routes::INGRESS_PROBE, check::probe)
        .serve(routes::INGRESS_EXPLAIN, explain_url)
        .serve(routes::INGRESS_ALLOW, allow)
        .serve(routes::STACK_ROUTES, check_labels)
        .serve(routes::INGRESS_CA, root)
        .serve(routes::INGRESS_RENEW, renew)
        .serve(routes::INGRESS_CERTIFICATES, list_certificates)
        .serve(routes::INGRESS_IMPORT, import)
        .serve(routes::INGRESS_TRAEFIK, imported)
        .serve(routes::INGRESS_ADD, add)
        .serve(routes::INGRESS_RM, remove)
        .serve(routes::MAINTENANCE_ON, maintenance::turn_on)
        .serve(routes::MAINTENANCE_OFF, maintenance::turn_off)
        .serve(routes::MAINTENANCE_AWAIT, maintenance::await_state)
        .serve(routes::INGRESS_USAGE, sleep::usage)
        .serve(routes::INGRESS_PORTS, ports::owner)
        .serve(routes::FORWARD, connect::connect)
        .into_router()
}

async fn show(State(manager): State<Arc<IngressManager>>) -> Json<IngressStatus> {
    Json(manager.status().await)
}

async fn imported(State(manager): State<Arc<IngressManager>>) -> Json<Option<Setup>> {
    Json(manager.context.cache.ingress().traefik.as_deref().cloned())
}

async fn set(
    State(manager): State<Arc<IngressManager>>,
    Json(request): Json<SetIngress>,
) -> Response {
    reply(manager.set(request).await)
}

async fn allow(
    State(manager): State<Arc<IngressManager>>,
    Json(request): Json<AllowHost>,
) -> Response {
    reply(manager.allow(request).await)
}

async fn check_labels(
    State(manager): State<Arc<IngressManager>>,
    Json(definition): Json<Definition>,
) -> Json<Vec<LabelNote>> {
    let mut stack = Stack {
        project: definition.into(),
        ..Stack::default()
    };
    stack.active = stack.project.services.keys().cloned().collect();
    Json(manager.label_notes(&stack))
}

async fn release(State(manager): State<Arc<IngressManager>>) -> Response {
    reply(manager.release().await)
}

async fn add(
    State(manager): State<Arc<IngressManager>>,
    Path(name): Path<String>,
    Json(route): Json<Route>,
) -> Response {
    reply(manager.add(&name, route).await)
}

async fn remove(State(manager): State<Arc<IngressManager>>, Path(name): Path<String>) -> Response {
    reply(manager.remove(&name).await)
}

async fn explain_url(
    State(manager): State<Arc<IngressManager>>,
    Query(query): Query<ExplainUrl>,
) -> Response {
    reply(manager.explain(&query.url).await)
}

async fn root(State(manager): State<Arc<IngressManager>>) -> Response {
    reply(manager.certificates.root().await)
}

async fn renew(
    State(manager): State<Arc<IngressManager>>,
    Json(names): Json<Vec<String>>,
) -> Response {
    let settings = manager.context.ingress_settings();
    let wanted = settings.map(|s| Wanted::of(&s, &manager.table(&s).routes));
    let wanted = wanted.unwrap_or_default();
    reply(manager.certificates.renew(&wanted, &names).await)
}

async fn list_certificates(State(manager): State<Arc<IngressManager>>) -> Json<Vec<CertifiedName>> {
    Json(manager.certificates.stored().await.certified_names())
}

async fn import(
    State(manager): State<Arc<IngressManager>>,
    Json(all): Json<Vec<ImportedCertificate>>,
) -> Response {
    reply(manager.certificates.import(&all).await)
}

impl IngressManager {
    /// Writes an object of the proxy, and waits until the other nodes have it.
    pub(super) async fn write(
        &self,
        name: &str,
        value: Option<&impl serde::Serialize>,
        note: &'static str,
    ) -> Result<(), AgentError> {
        let value = value.map(serde_json::to_value).transpose();
        let value = value.map_err(|e| AgentError::internal(e.to_string()))?;
        self.context
            .put_everywhere((INGRESS.key(name), value), note)
            .await
    }

    async fn add(&self, name: &str, route: Route) -> Result<(), AgentError> {
        let settings = self.context.ingress_settings().unwrap_or_default();
        let route = Route {
            name: name.to_owned(),
            ..route
        };
        let stacks = self.context.cache.stacks();
        let stacks: Vec<&Stack> = stacks.values().map(|e| &*e.stack).collect();
        let mut surroundings = self.context.route_surroundings();
        surroundings.added.retain(|other| other.name != name);
        surroundings.added.push(route.clone());
        let table = ingress::table(&stacks, &surroundings, &settings);
        let own = |c: &&ingress::table::Clash| c.route == name || c.holder == name;
        if let Some(clash) = table.clashes.iter().find(own) {
            return Err(AgentError::failed(clash.to_string()));
        }
        self.context.check_proxy_ports(&settings).await?;
        self.write(&format!("{ADDED}{name}"), Some(&route), "ingress add")
            .await
    }

    /// Lets a stack have routes for a host name of another owner, or ends that.
    async fn allow(&self, request: AllowHost) -> Result<(), AgentError> {
        let AllowHost {
            host,
            stack,
            allowed,
        } = request;
        let host = host.to_ascii_lowercase();
        if !wharfie_access::confine::is_plain_name(&stack) {
            return Err(AgentError::invalid(format!(
                "{stack:?} is not the name of a stack"
            )));
        }
        let hosts = self.context.route_surroundings().hosts;
        let table = self.table(&self.context.ingress_settings().unwrap_or_default());
        let claim = hosts.claims.get(&host).cloned();
        let claim = claim.or_else(|| hosts.existing_claims(&table.routes).remove(&host));
        let mut claim = claim.ok_or_else(|| {
            AgentError::failed(format!(
                "no stack has used the host name {host}, so any may"
            ))
            .help("`wharfie ingress ls` lists the routes")
        })?;
        let uses = |route: &Route| route.rule.hosts().is_some_and(|all| all.contains(&*host));
        let mut routes = table.routes.iter();
        let is_released = !allowed && claim.stack == stack;
        if is_released && routes.any(|route| route.stack() == stack && uses(route)) {
            return Err(
                AgentError::failed(format!("stack {stack} has a route for {host}"))
                    .help("remove that route first"),
            );
        }
        if allowed {
            claim.allowed.insert(stack);
        } else if !(claim.allowed.remove(&stack) | claim.broad.remove(&stack) | is_released) {
            let owner = hosts.describe_owner(&claim.stack);
            return Err(AgentError::failed(format!(
                "stack {stack} has no permission for {host}, which belongs to stack {} of {owner}",
                claim.stack
            )));
        }
        let claim = (!is_released).then_some(&claim);
        self.write(&format!("{HOST}{host}"), claim, "ingress allow")
            .await
    }

    async fn remove(&self, name: &str) -> Result<(), AgentError> {
        if !self.context.cache.ingress().added.contains_key(name) {
            return Err(AgentError::failed(format!("no route {name} was added"))
                .help("`wharfie ingress ls` lists the routes; those of services are in their compose files"));
        }
        self.write(&format!("{ADDED}{name}"), None::<&Route>, "ingress rm")
            .await
    }

    fn line(&self, route: &Route, services: &Tasks) -> IngressLine {
        let tasks = |target| services.describe(target).len();
        IngressLine {
            name: route.name.clone(),
            requests: describe(&route.rule),
            tls: route.tls,
            transport: route.transport,
            port: route.port,
            targets: route.targets.iter().map(ToString::to_string).collect(),
            tasks: route.targets.iter().map(tasks).sum(),
            urls: Vec::new(),
            filters: route.filters.clone(),
        }
    }

    /// The addresses behind all targets. Those outside of the cluster are the ones that the proxy has.
    fn known_services(&self, table: &ingress::Table) -> Tasks {
        let mut services = self.tasks(table.routes.iter().flat_map(Route::all_targets));
        let current = self.current();
        for (name, addresses) in current.iter().flat_map(|c| &c.services) {
            let known = services.direct.entry(name.clone());
            known.or_insert_with(|| addresses.clone());
        }
        services
    }

    pub(crate) async fn status(&self) -> IngressStatus {
        let Some(settings) = self.context.ingress_settings() else {
            return IngressStatus::default();
        };
        let table = self.table(&settings);
        let services = self.known_services(&table);
        let ignored = table.ignored.iter().map(ToString::to_string);
        let clashes = table.clashes.iter().map(ToString::to_string);
        let stored = self.certificates.stored().await;
        let line = |route: &Route| {
            let mut line = self.line(route, &services);
            line.urls = route.urls(&settings, |host| {
                stored.is_secure(host, settings.acme.as_ref())
            });

            line
        };
        IngressStatus {
            routes: table.routes.iter().map(line).collect(),
            notes: clashes
                .chain(ignored)
                .chain(table.old_proxy.describe(&settings.labels))
                .chain(self.unpublished_names(&table))
                .collect(),
            findings: self.findings(&table),
            settings: Some(settings),
        }
    }

    async fn explain(&self, url: &str) -> Result<Explained, AgentError> {
        let settings = self.context.ingress_settings().ok_or_else(|| {
            AgentError::failed("the HTTP proxy is not enabled").help(
                "enable it with `wharfie ingress init`, or give a service `x-wharfie.ingress`",
            )
        })?;
        let table = self.table(&settings);
        let explained = explain(&table, url)?;
        let services = self.known_services(&table);
        let route = explained.route;
        let targets = route.iter().flat_map(|r| &r.targets);
        let tasks = targets.flat_map(|target| services.describe(target));
        let certificate = match &explained.secure_host {
            Some(host) if settings.https != 0 => {
                let wanted = Wanted::of(&settings, &table.routes);
                Some(self.certificates.describe(&wanted, host).await)
            }
            _ => None,
        };
        Ok(Explained {
            records: route
                .map(|route| self.describe_records(route))
                .unwrap_or_default(),
            certificate,
            tasks: tasks.collect(),
            route: route.map(|r| self.line(r, &services)),
            others: explained
                .others
                .into_iter()
                .map(|(route, why)| (route.name.clone(), why))
                .collect(),
        })
    }
}
