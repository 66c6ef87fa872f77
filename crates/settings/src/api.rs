//! Settings of the ports for clients on other machines.

use std::net::{Ipv6Addr, SocketAddr};

use wharfie_api::Fault;

use super::{Given, listen};

/// Default port of the REST API over HTTPS.
pub const API_PORT: u16 = 7701;

/// Settings of the ports for clients on other machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiSettings {
    /// Address of the REST API.
    pub listen: Option<SocketAddr>,
    /// Address of Docker's API.
    pub docker_listen: Option<SocketAddr>,
    /// More host names and addresses for the certificate of both.
    pub names: Vec<String>,
}

impl ApiSettings {
    pub(super) fn resolve(given: &Given) -> Result<Self, Fault> {
        let everywhere = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), API_PORT);
        let names = given.api_names.iter().flat_map(|names| names.split(','));
        let names: Vec<String> = names
            .map(|name| name.trim().to_owned())
            .filter(|name| !name.is_empty())
            .collect();
        let is_plain = |name: &&String| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "-.:*".contains(c))
        };
        if let Some(name) = names.iter().find(|name| !is_plain(name)) {
            return Err(
                Fault::usage(format!("api-names: {name:?} is not a host name or address"))
                    .help("separate them by commas, as in prod.example.org,203.0.113.7"),
            );
        }
        Ok(Self {
            listen: address("api-listen", given.api_listen.as_deref(), Some(everywhere))?,
            docker_listen: address("docker-listen", given.docker_listen.as_deref(), None)?,
            names,
        })
    }
}

fn address(
    key: &str,
    text: Option<&str>,
    default: Option<SocketAddr>,
) -> Result<Option<SocketAddr>, Fault> {
    match text {
        None => Ok(default),
        Some("none") => Ok(None),
        Some(text) => listen::parse_address(text).map(Some).ok_or_else(|| {
            Fault::usage(format!("{key}: {text:?} is not an address")).help(
                "write ADDRESS:PORT, as in 0.0.0.0:7701; a port alone, for this host only; or none",
            )
        }),
    }
}
