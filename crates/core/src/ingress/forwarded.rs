//! Ports of all nodes whose connections lead to a service or a server, whatever their protocol.

use wharfie_compose::Invalid;

use super::{Protocol, Target};

/// Largest weight of a target.
pub(super) const MAX_WEIGHT: u32 = 100;

/// A port that the proxy opens and forwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedPort {
    /// What has the port, as messages name it.
    pub owner: String,
    /// Port on every node.
    pub port: u16,
    /// Whether it is a UDP port.
    pub udp: bool,
    /// The services and servers that it leads to.
    pub targets: Vec<Target>,
    /// Whether the kernel can forward its connections to the only target. It cannot add headers, weigh targets, or try
    /// another one.
    pub is_plain: bool,
    /// Connections that began with a smaller number end.
    pub generation: u64,
}

/// Reads `stack/service:port` or `host:port`, with a weight behind `=`.
///
/// # Errors
/// The text is neither.
pub fn read_target(text: &str) -> Result<Target, Invalid> {
    let wrong = || {
        Invalid(format!(
            "{text:?} is not a valid target: write it as in shop/redis:6379 or 192.168.1.52:6379"
        ))
    };
    let (text, weight) = match text.rsplit_once('=') {
        Some((text, weight)) => {
            let weight: u32 = weight.parse().map_err(|_| wrong())?;
            if weight > MAX_WEIGHT {
                return Err(Invalid(format!(
                    "{text}={weight}: the largest weight is {MAX_WEIGHT}"
                )));
            }
            (text, Some(weight))
        }
        None => (text, None),
    };
    let (name, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port: u16 = port.parse().ok().filter(|p| *p > 0).ok_or_else(wrong)?;
    let is_service = name.split_once('/').is_some_and(|(stack, service)| {
        !stack.is_empty() && !service.is_empty() && !service.contains('/')
    });
    if name.is_empty() || name.contains(char::is_whitespace) || name.contains('/') != is_service {
        return Err(wrong());
    }
    Ok(Target {
        service: if is_service { name } else { text }.to_owned(),
        port: is_service.then_some(port),
        protocol: Protocol::Http,
        weight,
        ..Target::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_services_or_addresses() {
        let read = |text: &str| read_target(text).map(|t| (t.service, t.port));
        assert_eq!(
            read("shop/redis:6379").unwrap(),
            ("shop/redis".to_owned(), Some(6379))
        );
        assert_eq!(
            read("10.0.0.1:80").unwrap(),
            ("10.0.0.1:80".to_owned(), None)
        );
        assert_eq!(read_target("a/b:80=3").unwrap().weight, Some(3));
        assert!(read_target("a/b:80=101").is_err());
        for wrong in [
            "", "redis", ":80", "a/b/c:80", "/b:80", "a:0", "a:99999", "a b:80", "a:80=x",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
