//! `wharfie ingress`: HTTP routes to services.

mod acme;
mod import;
mod init;
mod public_dns;

use clap::{Args, Subcommand};
use serde_json::json;
use wharfie_api::ingress::{IngressLine, IngressStatus};
use wharfie_client::failure::Failure;
use wharfie_core::ingress::definition::added;
use wharfie_core::ingress::filter::{AllowList, Grouping};
use wharfie_core::ingress::{Filter, Route};

use self::import::Import;
use self::init::Init;
use crate::context::Context;
use crate::control::Control;

use crate::output::table::Table;
use crate::output::{self, Listing};
use wharfie_api::ingress::ExplainUrl;
use wharfie_api::routes;

/// Routes HTTP requests to services, by host and path.
///
/// Services define their routes with `x-wharfie.ingress` in their compose file.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie ingress ls\n  wharfie ingress explain https://shop.example.org/cart\n  wharfie ingress import                       take over a Traefik\n  wharfie ingress add nas nas.example.org --to 192.168.1.20:5000"
)]
pub(crate) struct Ingress {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    Init(Box<Init>),
    Ls(Ls),
    Explain(Explain),
    Add(Add),
    Rm(Rm),
    Allow(Allow),
    Ca(Ca),
    Renew(Renew),
    Import(Import),
    Release(Release),
}

/// Lets a stack have routes for a host name that belongs to another owner.
///
/// A host name belongs to the owner of the stack that used it first, also after `down`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie ingress allow example.org blog\n  wharfie ingress allow --revoke example.org blog"
)]
struct Allow {
    /// Host name
    #[arg(value_name = "HOST")]
    host: String,
    /// Stack
    #[arg(value_name = "STACK")]
    stack: String,
    /// Take the permission back; for the stack that used the name first, make the name free
    #[arg(long)]
    revoke: bool,
}

impl Allow {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let host = &self.host;
        let stack = &self.stack;
        let may = if self.revoke { "may no longer" } else { "may" };
        let line = format!("stack {stack} {may} have routes for {host}");
        if context.dry_run() {
            return output::line(&format!("dry run, nothing was changed: {line}"));
        }
        let request = wharfie_api::ingress::AllowHost {
            host: host.clone(),
            stack: stack.clone(),
            allowed: !self.revoke,
        };
        context
            .agent()
            .send(routes::INGRESS_ALLOW, &request)
            .await?;
        output::line(&line)
    }
}

/// Lists the routes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  wharfie ingress ls\n  wharfie ingress ls --format json")]
struct Ls {
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
}

/// Shows which route serves a URL, which tasks are behind it, and why other routes do not match.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie ingress explain https://shop.example.org/cart")]
struct Explain {
    /// URL
    #[arg(value_name = "URL")]
    url: String,
}

/// Adds a route to a server outside of the cluster.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie ingress add nas nas.example.org --to 192.168.1.20:5000\n  wharfie ingress add wiki example.org/wiki --to wiki.lan:80 --strip-prefix"
)]
struct Add {
    /// Name of the route
    #[arg(value_name = "NAME")]
    name: String,
    /// Requests to match, as HOST, HOST/PATH or /PATH
    #[arg(value_name = "REQUESTS")]
    requests: String,
    /// Address of the server
    #[arg(long, value_name = "HOST:PORT")]
    to: String,
    /// Remove the path from the requests
    #[arg(long)]
    strip_prefix: bool,
}

/// Removes routes that were added with `ingress add`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie ingress rm nas")]
struct Rm {
    /// Names of the routes
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

/// Prints the root certificate of the cluster's own certificate authority (CA), in PEM format.
///
/// This CA issues certificates for private names, such as nas.lan. Browsers accept these certificates once the root is
/// installed.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie ingress ca > wharfie.pem")]
struct Ca {}

/// Orders new certificates before they are due.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie ingress renew shop.example.org")]
struct Renew {
    /// Host names
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<String>,
}

/// Deletes the proxy's settings. It keeps running only if a service has `x-wharfie.ingress`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie ingress release")]
struct Release {}

impl Ingress {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        match &self.what {
            What::Init(init) => init.run(context).await,
            What::Ls(ls) => ls.run(context).await,
            What::Explain(explain) => explain.run(context).await,
            What::Add(add) => add.run(context).await,
            What::Rm(rm) => rm.run(context).await,
            What::Allow(allow) => allow.run(context).await,
            What::Ca(_) => {
                let root: String = context.agent().call(routes::INGRESS_CA).await?;
                output::line(root.trim_end())
            }
            What::Renew(renew) => renew.run(context).await,
            What::Import(import) => import.run(context).await,
            What::Release(_) => {
                if context.dry_run() {
                    return output::line("delete the settings of the proxy");
                }
                let agent = context.agent();
                agent.call(routes::INGRESS_RELEASE).await
            }
        }
    }
}

impl Ls {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let status: IngressStatus = agent.call(routes::INGRESS_LS).await?;
        if matches!(self.format, Listing::Json) {
            return Ok(output::lines(status.routes.iter().map(|r| {
                json!({
                    "Name": r.name,
                    "Requests": r.requests,
                    "Schemes": r.schemes(),
                    "Targets": r.targets,
                    "Tasks": r.tasks,
                })
                .to_string()
            }))?);
        }
        if status.settings.is_none() {
            return Err(Failure::failed("the HTTP proxy is not enabled").help(
                "enable it with `wharfie ingress init`, or give a service `x-wharfie.ingress`",
            ));
        }
        let mut table = Table::new(10, ["REQUESTS", "SCHEMES", "TO", "TASKS", "ROUTE"]);
        for route in &status.routes {
            table.row([
                route.requests.clone(),
                route.schemes(),
                match route.filters.last() {
                    Some(Filter::Text { status: 503, .. }) => "(closed)".to_owned(),
                    Some(last) if route.targets.is_empty() => format!(
                        "({})",
                        describe(
                            route
                                .filters
                                .iter()
                                .find(|f| is_redirect(f))
                                .unwrap_or(last)
                        )
                    ),
                    _ => route.targets.join(", "),
                },
                route.tasks.to_string(),
                route.name.clone(),
            ]);
        }
        output::print(&table.render())?;
        status.notes.iter().for_each(|note| output::warn(note));
        Ok(())
    }
}

fn is_redirect(filter: &Filter) -> bool {
    matches!(
        filter,
        Filter::RedirectScheme { .. } | Filter::RedirectPattern { .. }
    )
}

/// Describes a filter for people.
fn describe(filter: &Filter) -> String {
    let names = |fields: &[(String, String)]| {
        let names: Vec<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
        names.join(", ")
    };
    let each = |grouping: &Grouping| match grouping {
        Grouping::Address(_) => "each address".to_owned(),
        Grouping::Header(name) => format!("each value of {name}"),
        Grouping::Host => "each host".to_owned(),
    };
    match filter {
        Filter::StripPrefix(prefixes) => format!("removes {} from the path", prefixes.join(" or ")),
        Filter::AddPrefix(prefix) => format!("adds {prefix} to the path"),
        Filter::ReplacePath(path) => format!("replaces the path with {path}"),
        Filter::ReplacePathPattern(pattern, with) => {
            format!("replaces {pattern} in the path with {with}")
        }
        Filter::Rewrite { path, query } => match query {
            Some(query) => format!("rewrites the request to {path}?{query}"),
            None => format!("replaces the path with {path}"),
        },
        Filter::Redirect(to) | Filter::RedirectTo(_, to) => format!("redirects to {to}"),
        Filter::RedirectScheme { scheme, .. } => format!("redirects to {scheme}"),
        Filter::RedirectPattern { pattern, .. } => format!("redirects URLs that match {pattern}"),
        Filter::RequestHeaders(fields) => format!("sets {} of requests", names(fields)),
        Filter::ResponseHeaders(fields) => format!("sets {} of responses", names(fields)),
        Filter::Allow(ranges)
        | Filter::AllowBy(ranges, _)
        | Filter::AllowList(AllowList { ranges, .. }) => {
            let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
            format!("allows only clients in {}", ranges.join(", "))
        }
        Filter::BasicAuth(_) => "asks for a name and a password".to_owned(),
        Filter::RateLimit { .. } => "limits the requests of each client".to_owned(),
        Filter::RateLimitBy(_, grouping) => format!("limits the requests of {}", each(grouping)),
        Filter::MaxInFlight(max, grouping) => {
            format!(
                "limits the requests in progress to {max} for {}",
                each(grouping)
            )
        }
        Filter::AllowHosts { hosts, .. } => format!("allows only the hosts {}", hosts.join(", ")),
        Filter::MaxBody(bytes) => format!("refuses requests with more than {bytes} bytes"),
        Filter::Text { status, .. } => format!("answers with status {status}"),
        Filter::StripPattern(patterns) => {
            format!(
                "removes {} from the path",
                Vec::from_iter(patterns.iter().map(ToString::to_string)).join(" or ")
            )
        }
        Filter::ForwardAuth(auth) => format!(
            "asks {} at {} whether a request may pass",
            auth.target, auth.path
        ),
        Filter::Cors(_) => "answers preflight requests, and adds CORS headers".to_owned(),
        Filter::Maintenance(_) => "answers with the maintenance page".to_owned(),
        Filter::Compress(_) => "compresses responses".to_owned(),
        Filter::ErrorPages(pages) => format!("takes error pages from {}", pages.target),
    }
}

impl Explain {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let url = self.url.clone();
        let explained = agent
            .call(routes::INGRESS_EXPLAIN.query(&ExplainUrl { url }))
            .await?;
        let mut lines = Vec::new();
        match &explained.route {
            None => lines.push("no route serves this: the answer is 404".to_owned()),
            Some(route) => lines.extend(explain_route(route, &explained.tasks)),
        }
        lines.extend(explained.certificate);
        lines.extend(explained.records);
        let others = explained.others.iter();
        lines.extend(others.map(|(name, why)| format!("not {name}: {why}")));
        output::lines(lines)?;
        if explained
            .route
            .is_some_and(|r| r.tasks > 0 || r.targets.is_empty())
        {
            Ok(())
        } else {
            Err(Failure::failed("the request reaches no task"))
        }
    }
}

fn explain_route(route: &IngressLine, tasks: &[String]) -> Vec<String> {
    let mut lines = vec![format!("route {} serves {}", route.name, route.requests)];
    lines.extend(route.filters.iter().map(|f| format!("it {}", describe(f))));
    let to = route.targets.join(", ");
    match (route.targets.is_empty(), tasks) {
        (true, _) => {}
        (_, []) => lines.push(format!(
            "it forwards to {to}, which has no ready task: the answer is 503"
        )),
        (_, tasks) => lines.push(format!("it forwards to {to}, at {}", tasks.join(", "))),
    }
    lines
}

impl Add {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let route = self.route()?;
        if context.dry_run() {
            return output::line(&format!("add route {}", self.name));
        }
        let control = Control::acting(context).await?;
        let add = routes::INGRESS_ADD.at([&self.name]);
        control.agent().send(add, &route).await
    }

    fn route(&self) -> Result<Route, Failure> {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if self.name.is_empty() || !self.name.chars().all(plain) {
            return Err(Failure::usage(format!(
                "{:?} is not a valid route name",
                self.name
            )));
        }
        let added = added(&self.requests, &self.to, self.strip_prefix);
        added.map_err(Failure::usage)
    }
}

impl Rm {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        if context.dry_run() {
            return output::line(&format!("remove {}", self.names.join(", ")));
        }
        let agent = context.agent();
        for name in &self.names {
            let route = routes::INGRESS_RM.at([name]);
            agent.call(route).await?;
        }
        Ok(())
    }
}

impl Renew {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let hosts: Vec<String> = self.hosts.iter().map(|h| h.to_ascii_lowercase()).collect();
        if context.dry_run() {
            return output::line(&format!("order new certificates for {}", hosts.join(", ")));
        }
        let control = Control::acting(context).await?;
        control.agent().send(routes::INGRESS_RENEW, &hosts).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_checked() {
        let add = |requests: &str, to: &str| {
            let add = Add {
                name: "nas".to_owned(),
                requests: requests.to_owned(),
                to: to.to_owned(),
                strip_prefix: true,
            };
            add.route()
                .map(|r| wharfie_core::ingress::describe(&r.rule))
        };
        assert_eq!(
            add("Nas.org/files", "10.0.0.1:80").unwrap(),
            "nas.org/files"
        );
        assert_eq!(add("/files", "nas:80").unwrap(), "/files");
        for (requests, to) in [
            ("", "nas:80"),
            ("http://a", "nas:80"),
            ("a", "nas"),
            ("a", ":80"),
        ] {
            assert!(add(requests, to).is_err(), "{requests} {to}");
        }
    }
}
