//! `wharfie ingress import`. The translation is in `wharfie-import`.

mod preview;
mod source;
mod switch;

use std::path::{Path, PathBuf};

use clap::Args;
use wharfie_api::ingress::{ImportedCertificate, IngressStatus, SetIngress};
use wharfie_api::{counted, routes};
use wharfie_client::failure::Failure;
use wharfie_core::ingress::traefik::EntryPort;
use wharfie_import::traefik::{Certificate, Takeover, read_acme_json};

use self::preview::Preview;
use self::source::Source;
use crate::commands::import::adopt_project;
use crate::context::Context;
use crate::control::{Container, Control};
use crate::{input, output, terminal};

/// Limit for Traefik's `acme.json`. It has its certificates in Base64, and a request to the agent has at most 16 MiB.
const MAX_ACME_JSON_BYTES: usize = 32 << 20;

/// Takes over a Traefik: its entry points, files, certificates and the stacks behind it.
///
/// The command reads Traefik's container on this host, and lists what it takes and what it cannot. Then it adopts the
/// compose projects behind Traefik as `wharfie import` does, stops Traefik, and opens its ports on all nodes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie ingress import --dry-run                       only show what it would do\n  wharfie ingress import\n  wharfie ingress import --keep --http 8080 --https 8443 try it beside Traefik\n  wharfie ingress import ./rules                         read the file provider's files again\n  wharfie ingress import acme.json                       only certificates"
)]
pub(super) struct Import {
    /// A file instead of a container: the static configuration, acme.json, or a file or directory of the file provider
    #[arg(value_name = "PATH")]
    path: Option<PathBuf>,
    /// Traefik's container [default: the only one on this host]
    #[arg(long, value_name = "NAME", conflicts_with = "path")]
    container: Option<String>,
    /// Leave Traefik running
    #[arg(long)]
    keep: bool,
    /// Port for HTTP on each node [default: Traefik's]
    #[arg(long, value_name = "PORT")]
    http: Option<u16>,
    /// Port for HTTPS on each node [default: Traefik's]
    #[arg(long, value_name = "PORT")]
    https: Option<u16>,
    /// Go on although a site will stop working, or lose a protection
    #[arg(long)]
    accept_gaps: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

async fn store_certificates(
    control: &Control,
    certificates: Vec<Certificate>,
) -> Result<(), Failure> {
    let all = certificates
        .into_iter()
        .map(|Certificate { name, pem }| ImportedCertificate { name, pem });
    control
        .agent()
        .send(routes::INGRESS_IMPORT, &Vec::from_iter(all))
        .await
}

async fn import_certificates(context: &Context, path: &Path) -> Result<(), Failure> {
    let file = path.display();
    let text = input::read_text(path, MAX_ACME_JSON_BYTES);
    let text = text.map_err(|e| {
        input::cannot_read(
            &file.to_string(),
            &e,
            "split its certificates into several files",
        )
    })?;
    let found = read_acme_json(&text).map_err(|why| Failure::usage(format!("{file}: {why}")))?;
    let names = Vec::from_iter(found.iter().map(|c| c.name.as_str())).join(", ");
    if context.dry_run() {
        return output::line(&format!("import certificates for {names}"));
    }
    store_certificates(&Control::acting(context).await?, found).await?;
    output::line(&format!("imported certificates for {names}"))
}

/// Whether a path can only be Traefik's `acme.json`, which may have any name.
fn is_acme_json(path: &Path) -> bool {
    let ending = path
        .extension()
        .unwrap_or_default()
        .to_string_lossy()
        .to_ascii_lowercase();
    !path.is_dir() && !matches!(&*ending, "toml" | "yaml" | "yml")
}

fn print_section(heading: &str, items: &[String]) -> Result<(), Failure> {
    let lines = items.iter().map(|item| {
        if item.starts_with("  ") {
            format!("  {}", output::visible(item))
        } else {
            format!("  - {}", output::visible(item))
        }
    });
    Ok(output::lines(
        (!items.is_empty())
            .then(|| format!("{heading}:"))
            .into_iter()
            .chain(lines),
    )?)
}

impl Import {
    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        if let Some(path) = self.path.as_ref().filter(|path| is_acme_json(path)) {
            return import_certificates(context, path).await;
        }
        let (control, nodes) = Control::acting(context).await?.use_this_host().await?;
        let node = nodes
            .iter()
            .find(|node| node.me)
            .map(|node| node.name.clone())
            .unwrap_or_default();
        let containers = control.engine().all_containers(false).await?;
        let source = match &self.path {
            Some(path) => Source::at_path(path)?,
            None => Source::find(control.engine(), &containers, self.container.as_deref()).await?,
        };
        let earlier = control.agent().call(routes::INGRESS_TRAEFIK).await?;
        let status: IngressStatus = control.agent().call(routes::INGRESS_LS).await?;
        let mut takeover = source
            .translate(
                &control,
                &containers,
                node,
                (&status.settings.unwrap_or_default(), earlier),
            )
            .await?;
        let stops_traefik = if self.keep { None } else { source.container() };
        let mut request = self.request(&takeover, stops_traefik.is_some());

        let preview =
            Preview::of(&request, control.engine(), &containers, source.container()).await;
        takeover.taken.push(counted(preview.open_routes, "route"));
        takeover.notes.extend(preview.notes);
        takeover.gaps.extend(preview.gaps);
        let stacks = self
            .check_stacks(
                context,
                &control,
                (&containers, source.container()),
                preview.projects,
                &mut takeover,
            )
            .await;
        print_section("Takes over", &takeover.taken)?;
        print_section("Leaves out", &takeover.notes)?;
        print_section("Cannot take over", &takeover.gaps)?;
        control.agent().send(routes::INGRESS_INIT, &request).await?;
        if !takeover.gaps.is_empty() && !self.accept_gaps {
            let mut help =
                "fix what is listed under \"Cannot take over\", or do without it: `--accept-gaps`"
                    .to_owned();
            if let Some(traefik) = source.container().filter(|c| !c.project().is_empty()) {
                help += &format!(
                    ". Or keep Traefik, and run it as a stack: `wharfie import {}`",
                    traefik.project()
                );
            }
            let what = "nothing was changed, because sites may stop working or lose a protection";
            return Err(Failure::failed(what).help(help));
        }
        if context.dry_run() {
            return output::line("dry run, nothing was changed");
        }
        if let Some(traefik) = stops_traefik
            && !self.yes
            && std::io::IsTerminal::is_terminal(&std::io::stdin())
        {
            output::say(&format!(
                "Next, {} is stopped, and Wharfie takes its ports.",
                traefik.name
            ));
            if !terminal::ask_on_terminal()? {
                return Err(Failure::failed("nothing was changed"));
            }
        }

        store_certificates(&control, takeover.certificates).await?;
        for name in &stacks {
            let adopted = adopt_project(
                context,
                &control,
                &containers,
                (name, left_out(source.container(), name)),
            )
            .await;
            output::lines(adopted.as_ref().unwrap_or_else(|lines| lines))?;
            adopted.map_err(|_| {
                Failure::failed(format!(
                    "stack {name} cannot be adopted, so Traefik runs on"
                ))
            })?;
        }
        // Only now does the agent know all routes.
        request.issues_certificates = true;
        control.agent().send(routes::INGRESS_INIT, &request).await?;
        request.dry_run = false;
        match stops_traefik {
            Some(traefik) => switch::replace(context, &control, traefik, &request).await,
            None => control.agent().send(routes::INGRESS_INIT, &request).await,
        }?;
        let ports = [request.settings.http, request.settings.https]
            .into_iter()
            .filter(|port| *port != 0);
        let ports = Vec::from_iter(ports.map(|port| port.to_string())).join(" and ");
        output::line(&format!(
            "every node answers at port {ports}: `wharfie ingress ls` lists the routes"
        ))
    }

    /// The request for a dry run.
    fn request(&self, takeover: &Takeover, stops_traefik: bool) -> SetIngress {
        let mut settings = takeover.settings.clone();
        let further = takeover
            .setup
            .entry_points
            .values()
            .filter_map(|entry| match entry.port {
                EntryPort::Tcp(port) | EntryPort::Udp(port) => Some(port),
                _ => None,
            });
        let released_ports = if stops_traefik {
            further.chain([settings.http, settings.https]).collect()
        } else {
            Default::default()
        };
        settings.http = self.http.unwrap_or(settings.http);
        settings.https = self.https.unwrap_or(settings.https);
        SetIngress {
            settings,
            dry_run: true,
            old_proxy: None,
            knows_dns: true,
            credentials: Some(takeover.credentials.clone()).filter(|all| !all.is_empty()),
            traefik: Some(takeover.setup.clone()),
            released_ports,
            issues_certificates: false,
        }
    }

    /// Returns the projects that can be adopted, and notes the others as gaps.
    async fn check_stacks(
        &self,
        context: &Context,
        control: &Control,
        (containers, traefik): (&[Container], Option<&Container>),
        projects: std::collections::BTreeSet<String>,
        takeover: &mut Takeover,
    ) -> Vec<String> {
        let mut trial = context.clone();
        let mut adoptable = Vec::new();
        trial.global.dry_run = true;
        for name in projects {
            if control
                .read(routes::STACK_INSPECT.at([&name]))
                .await
                .is_some()
            {
                continue;
            }
            match adopt_project(
                &trial,
                control,
                containers,
                (&name, left_out(traefik, &name)),
            )
            .await
            {
                Ok(_) => adoptable.push(name),
                Err(lines) => takeover.gaps.extend(lines),
            }
        }
        if !adoptable.is_empty() {
            takeover.taken.push(format!(
                "the running containers of {}",
                adoptable.join(", ")
            ));
        }
        adoptable
    }
}

/// Traefik's service, if it belongs to a project.
fn left_out<'c>(traefik: Option<&'c Container>, project: &str) -> Option<&'c str> {
    traefik
        .filter(|traefik| traefik.project() == project)
        .map(|traefik| traefik.service.as_str())
}
