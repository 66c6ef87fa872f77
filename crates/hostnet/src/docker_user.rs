//! Makes Docker's packet filter accept the connections that we publish.
//!
//! Docker drops connections to ports that it did not publish itself: in its chain `FORWARD`, by
//! policy or, since Engine 28, by rule. Accepting them in other tables does not help. `DOCKER-USER`
//! is the chain that Docker leaves to others
//! (<https://docs.docker.com/engine/network/packet-filtering-firewalls/>). There we accept
//! connections to our bridges whose destination was translated, and connections to any bridge that
//! the [`Redirector`](super::Redirector) marked. The user's rules in that chain come first.
//!
//! Docker's nftables back end (Engine 29) has no such chain. It drops the same connections in a table
//! of its own, so there our rules go to the beginning of its base chain. The user's rules are in
//! other tables then, and still apply.

use wharfie_core::network::BRIDGE_PREFIX;

use super::host_firewall::has_legacy_filter;
use super::lan::{MARK, MARK_MASK};
use super::nft::{Expr, Family, ForeignRule, Rule, TableId, Verdict, count_foreign_rules};
use super::{Error, Namespace};

const CHAIN: &str = "DOCKER-USER";
/// The table of the nftables back end, and its base chain for forwarded packets.
const NFTABLES_TABLE: &str = "docker-bridges";
const NFTABLES_CHAIN: &str = "filter-FORWARD";

/// Size of `struct xt_conntrack_mtinfo3` (`linux/netfilter/xt_conntrack.h`), rounded up to 8 bytes,
/// and the offsets of two of its fields.
const CONNTRACK_SIZE: usize = 168;
const MATCH_FLAGS: usize = 146;
const STATE_MASK: usize = 150;
/// `XT_CONNTRACK_STATE`
const MATCH_STATE: u16 = 1;
/// `XT_CONNTRACK_STATE_DNAT`
const STATE_DNAT: u16 = 1 << 7;

/// Size of `struct xt_connmark_mtinfo1` (`linux/netfilter/xt_connmark.h`), rounded up to 8 bytes.
const CONNMARK_SIZE: usize = 16;

/// The notes of our rules. People see them in listings, and we find our rules by them.
const PUBLISHED: &str = "published by the cluster";
const REDIRECTED: &str = "led on by the cluster";

/// A rule in `DOCKER-USER`, for IPv4 and IPv6. The rules for published ports and for LAN addresses
/// are managed separately.
pub struct DockerUserRule {
    /// The places for IPv4 and IPv6 with the rule for each: those of iptables, then those of nftables.
    places: [([ForeignRule; 2], Rule); 2],
    namespace: Namespace,
}

impl DockerUserRule {
    /// The rule for published ports: accepts connections to our bridges.
    pub fn open(host: &Namespace) -> Result<Self, Error> {
        let native = Rule::new()
            .out_interface(&format!("{BRIDGE_PREFIX}*"))
            .has_dnat();
        Self::with(host, (published(), native), PUBLISHED)
    }

    /// The rule for LAN addresses: accepts connections that the [`Redirector`](super::Redirector)
    /// redirects, whichever bridges the containers are on.
    pub fn for_redirected(host: &Namespace) -> Result<Self, Error> {
        let native = Rule::new().connection_mark(MARK_MASK, MARK);
        Self::with(host, (redirected(), native), REDIRECTED)
    }

    fn with(
        host: &Namespace,
        (compatible, native): (Rule, Rule),
        note: &'static str,
    ) -> Result<Self, Error> {
        let open = |name, chain| -> Result<[ForeignRule; 2], Error> {
            let open = |family| ForeignRule::open(host, TableId { family, name }, chain, note);
            Ok([open(Family::Ip)?, open(Family::Ip6)?])
        };
        let accept = |rule: Rule| rule.counter().verdict(Verdict::Accept).note(note);
        let of_nftables = open(NFTABLES_TABLE, NFTABLES_CHAIN)?.map(ForeignRule::first);
        Ok(Self {
            places: [
                (open("filter", CHAIN)?, accept(compatible)),
                (of_nftables, accept(native)),
            ],
            namespace: host.clone(),
        })
    }

    /// Adds or removes the rule, if Docker's chain exists, and repairs what other programs changed.
    /// Returns whether packets get through. They may not if the legacy iptables filters them, which
    /// we cannot tell.
    pub fn set_enabled(&mut self, enabled: bool) -> Result<bool, Error> {
        let mut has_chain = false;
        for ([v4, v6], rule) in &mut self.places {
            let desired = enabled.then_some(&*rule);
            has_chain |= v4.set(desired)?;
            v6.set(desired)?;
        }
        Ok(has_chain || !has_legacy_filter(&self.namespace))
    }
}

/// Whether the kernel has the rules with which Docker translates the addresses of containers. Those of the legacy iptables
/// are not seen.
///
/// # Errors
/// The kernel refuses to list rules.
pub fn has_docker_rules(host: &Namespace) -> Result<bool, Error> {
    let count = |name, chain| {
        count_foreign_rules(
            host,
            TableId {
                family: Family::Ip,
                name,
            },
            chain,
        )
    };
    // A rule in `PREROUTING` jumps to Docker's own chain, which may be empty.
    let has_iptables = count("nat", "DOCKER")?.is_some() && count("nat", "PREROUTING")? > Some(0);
    Ok(has_iptables || count(NFTABLES_TABLE, NFTABLES_CHAIN)? > Some(0))
}

/// `-o wbr+ -m conntrack --ctstate DNAT -j ACCEPT`
fn published() -> Rule {
    let mut info = vec![0; CONNTRACK_SIZE];
    info[MATCH_FLAGS..][..2].copy_from_slice(&MATCH_STATE.to_ne_bytes());
    info[STATE_MASK..][..2].copy_from_slice(&STATE_DNAT.to_ne_bytes());
    let state = Expr::XtMatch {
        name: "conntrack",
        revision: 3,
        info,
    };
    Rule::new()
        .out_interface(&format!("{BRIDGE_PREFIX}*"))
        .expression(state)
}

/// `-m connmark --mark 0x57440000/0xffff0000 -j ACCEPT`
fn redirected() -> Rule {
    let mut info = vec![0; CONNMARK_SIZE]; // the flag after mark and mask inverts the match
    info[..4].copy_from_slice(&MARK.to_ne_bytes());
    info[4..8].copy_from_slice(&MARK_MASK.to_ne_bytes());
    Rule::new().expression(Expr::XtMatch {
        name: "connmark",
        revision: 1,
        info,
    })
}

/// Both rules.
fn all(namespace: &Namespace) -> Result<[DockerUserRule; 2], Error> {
    Ok([
        DockerUserRule::open(namespace)?,
        DockerUserRule::for_redirected(namespace)?,
    ])
}

/// Counts our rules, those for IPv4 and IPv6 separately.
pub(crate) fn count_ours(namespace: &Namespace) -> Result<usize, Error> {
    let mut count = 0;
    for mut rule in all(namespace)? {
        for place in rule.places.iter_mut().flat_map(|(places, _)| places) {
            count += place.count()?;
        }
    }
    Ok(count)
}

/// Removes our rules. Returns their number.
pub(crate) fn remove_all(namespace: &Namespace) -> Result<usize, Error> {
    let count = count_ours(namespace)?;
    for mut rule in all(namespace)? {
        rule.set_enabled(false)?;
    }
    Ok(count)
}
