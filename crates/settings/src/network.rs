//! Settings of cluster networks, which span several hosts.

use std::net::IpAddr;

use ipnet::IpNet;
use wharfie_api::Fault;
use wharfie_core::network::encrypt::Demand;
use wharfie_core::network::{self, parse_cidr};

use super::{Given, duration};

/// Valid prefix lengths of a subnet. A subnet needs room for a slice per node and one for services.
const PREFIX_LENGTHS: std::ops::RangeInclusive<u8> = 8..=26;

/// Default time after which a node replaces its encryption key: one day.
const DEFAULT_KEY_LIFETIME_MS: i64 = 24 * 60 * 60 * 1000;
/// With a shorter lifetime nodes would spend most of their time on key exchanges.
const MIN_KEY_LIFETIME_MS: i64 = 1000;

/// Address ranges of cluster networks, and how their traffic travels between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkSettings {
    /// Address ranges to allocate subnets from, in order of preference.
    pub pools: Vec<IpNet>,
    /// Prefix length of a subnet.
    pub prefix: u8,
    /// This host's address for traffic between nodes. Detected if unset.
    pub address: Option<IpAddr>,
    /// Whether to encrypt traffic between nodes.
    pub encrypt: Demand,
    /// Ranges of node addresses within which [`Demand::Auto`] does not encrypt.
    pub private: Vec<IpNet>,
    /// Time after which a node replaces its encryption key, in milliseconds.
    pub key_lifetime: i64,
}

impl NetworkSettings {
    /// Parses and checks the settings, and fills in defaults.
    pub fn resolve(given: &Given) -> Result<Self, Fault> {
        let default = network::Settings::default();
        let prefix = given.network_prefix.unwrap_or(default.prefix);
        if !PREFIX_LENGTHS.contains(&prefix) {
            return Err(Fault::usage(format!(
                "network-prefix: {prefix} is not between {} and {}",
                PREFIX_LENGTHS.start(),
                PREFIX_LENGTHS.end()
            )));
        }
        let pools = match &given.network_pool {
            None => default.pools,
            Some(text) => {
                let each = text.split(',').map(str::trim).filter(|t| !t.is_empty());
                each.map(|text| parse_pool(text, prefix))
                    .collect::<Result<_, _>>()?
            }
        };
        Ok(Self {
            pools,
            prefix,
            address: parse_address(given)?,
            encrypt: parse_encrypt(given)?,
            private: parse_private(given)?,
            key_lifetime: parse_key_lifetime(given)?,
        })
    }
}

fn parse_address(given: &Given) -> Result<Option<IpAddr>, Fault> {
    let Some(text) = &given.network_address else {
        return Ok(None);
    };
    let address = text.parse().ok();
    let address = address.filter(|a: &IpAddr| !a.is_unspecified() && !a.is_loopback());
    address.map(Some).ok_or_else(|| {
        let what =
            format!("network-address: {text:?} is not an address that other nodes can reach");
        Fault::usage(what).help("write an address of this host, as in 192.168.56.10")
    })
}

fn parse_encrypt(given: &Given) -> Result<Demand, Fault> {
    match given.network_encrypt.as_deref() {
        None | Some("auto") => Ok(Demand::Auto),
        Some("always") => Ok(Demand::Always),
        Some("never") => Ok(Demand::Never),
        Some(text) => Err(
            Fault::usage(format!("network-encrypt: {text:?} is not a valid value"))
                .help("write auto, always or never"),
        ),
    }
}

fn parse_private(given: &Given) -> Result<Vec<IpNet>, Fault> {
    let text = given.network_private.as_deref().unwrap_or_default();
    let each = text.split(',').map(str::trim).filter(|t| !t.is_empty());
    each.map(|text| {
        parse_cidr(text).map_err(|_| {
            Fault::usage(format!("network-private: {text:?} is not an address range"))
                .help("write ranges as in 10.0.0.0/24, separated by commas")
        })
    })
    .collect()
}

fn parse_key_lifetime(given: &Given) -> Result<i64, Fault> {
    let Some(text) = &given.network_key_lifetime else {
        return Ok(DEFAULT_KEY_LIFETIME_MS);
    };
    let millis = duration(text).filter(|millis| *millis >= MIN_KEY_LIFETIME_MS);
    millis.ok_or_else(|| {
        let what = format!(
            "network-key-lifetime: {text:?} is not a duration of at least {MIN_KEY_LIFETIME_MS}ms"
        );
        Fault::usage(what).help("write it as in 24h")
    })
}

fn parse_pool(text: &str, prefix: u8) -> Result<IpNet, Fault> {
    let invalid = |what: &str| {
        Fault::usage(format!("network-pool: {text:?} {what}"))
            .help("write IPv4 ranges as in 10.128.0.0/9, separated by commas")
    };
    let cidr = parse_cidr(text).map_err(|_| invalid("is not an address range"))?;
    if cidr.addr().is_ipv6() {
        return Err(invalid(
            "is an IPv6 range: Wharfie chooses IPv6 ranges itself",
        ));
    }
    if cidr.prefix_len() > prefix {
        let what = format!("has no room for a subnet of /{prefix} (network-prefix)");
        return Err(invalid(&what));
    }
    Ok(cidr)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(toml: &str) -> Result<NetworkSettings, String> {
        let given: Given = toml::from_str(toml).unwrap();
        NetworkSettings::resolve(&given).map_err(|f| f.text())
    }

    #[test]
    fn encryption_is_read() {
        let default = resolve("").unwrap();
        assert_eq!(default.encrypt, Demand::Auto);
        assert!(default.private.is_empty() && default.key_lifetime == DEFAULT_KEY_LIFETIME_MS);
        let own =
            resolve("network-encrypt = \"always\"\nnetwork-private = \"10.0.0.0/24, fd00::/64\"");
        let own = own.unwrap();
        assert_eq!((own.encrypt, own.private.len()), (Demand::Always, 2));
        for (toml, what) in [
            ("network-encrypt = \"yes\"", "\"yes\" is not a valid value"),
            ("network-private = \"here\"", "is not an address range"),
            (
                "network-private = \"10.0.0.0/24, 10.1.0.0/+8\"",
                "\"10.1.0.0/+8\" is not an address range",
            ),
            ("network-key-lifetime = \"1ms\"", "at least 1000ms"),
        ] {
            let error = resolve(toml).unwrap_err();
            assert!(error.contains(what), "{error}");
        }
    }

    #[test]
    fn the_address_is_read() {
        assert_eq!(resolve("").unwrap().address, None);
        let own = resolve("network-address = \"192.168.56.10\"").unwrap();
        assert_eq!(own.address, Some([192, 168, 56, 10].into()));
        for text in ["eth1", "0.0.0.0", "127.0.0.1", "10.0.0.1:4789"] {
            let error = resolve(&format!("network-address = {text:?}")).unwrap_err();
            assert!(error.contains("is not an address that other"), "{error}");
        }
    }

    #[test]
    fn pools_are_read() {
        let default = resolve("").unwrap();
        assert_eq!(
            (default.pools[0].to_string().as_str(), default.prefix),
            ("10.128.0.0/9", 18)
        );
        let own = resolve("network-pool = \"10.9.0.0/16, 10.8.0.0/16\"\nnetwork-prefix = 24");
        let own = own.unwrap();
        let pools: Vec<String> = own.pools.iter().map(ToString::to_string).collect();
        assert_eq!(pools, ["10.9.0.0/16", "10.8.0.0/16"]);
        for (toml, what) in [
            (
                "network-pool = \"10.9.0.0/24\"",
                "has no room for a subnet of /18",
            ),
            (
                "network-pool = \"here\"",
                "\"here\" is not an address range",
            ),
            ("network-pool = \"fd00::/48\"", "is an IPv6 range"),
            ("network-prefix = 30", "30 is not between 8 and 26"),
        ] {
            let error = resolve(toml).unwrap_err();
            assert!(error.contains(what), "{error}");
        }
    }
}
