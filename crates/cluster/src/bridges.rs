//! Recognises container bridges. Every host has the same addresses on them, so other nodes cannot
//! use them to reach this one.

/// Whether an interface is a container bridge, judged by its name. Docker uses `docker0`,
/// `docker_gwbridge` and `br-` with twelve digits of the network's id. Wharfie uses `wbr` with six
/// digits. Bridges that people create have other names.
pub(crate) fn is_bridge(name: &str) -> bool {
    let numbered = |prefix, digits| {
        let id = name.strip_prefix(prefix).unwrap_or_default();
        id.len() == digits && id.bytes().all(|b| b.is_ascii_hexdigit())
    };
    numbered("br-", 12)
        || numbered("wbr", 6)
        || ["docker", "podman", "virbr"]
            .iter()
            .any(|p| name.starts_with(p))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_container_bridges_only() {
        assert!(
            ["docker0", "br-0123456789ab", "wbr0a1b2c"]
                .into_iter()
                .all(is_bridge)
        );
        assert!(!["eth0", "br-lan", "br0"].into_iter().any(is_bridge));
    }
}
