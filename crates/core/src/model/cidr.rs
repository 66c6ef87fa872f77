//! Address ranges in CIDR notation (RFC 4632, RFC 4291 section 2.3), for both families.
//!
//! Stored ranges have no bits after the prefix, so that equal ranges compare equal. [`IpNet`] keeps
//! such bits: use [`parse_cidr`] instead of its parser, and [`IpNet::trunc`] after [`IpNet::new`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Deserializer};
use wharfie_compose::Invalid;

/// Whether the host of a URL or of `host:port` means the machine that connects to it. Linux takes an unspecified address for that too.
#[must_use]
pub(crate) fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|a| a.to_canonical().is_loopback() || a.is_unspecified())
}

/// Operations on address ranges that `ipnet` lacks.
pub trait IpNetExt: Sized {
    /// Number of bits after the prefix.
    fn free_bits(&self) -> u8;

    /// Whether the two ranges have an address in common.
    fn overlaps(&self, other: &Self) -> bool;

    /// Returns the address at an index from 0, or `None` past the end.
    fn at(&self, index: u128) -> Option<IpAddr>;

    /// Returns the index of an address from 0, or `None` if it is outside the range.
    fn offset(&self, address: IpAddr) -> Option<u128>;

    /// Returns the subnet with a longer prefix at an index from 0. Returns `None` past the end, or
    /// if the prefix is shorter.
    fn part(&self, prefix: u8, index: u128) -> Option<Self>;
}

impl IpNetExt for IpNet {
    fn free_bits(&self) -> u8 {
        self.max_prefix_len() - self.prefix_len()
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.contains(other) || other.contains(self)
    }

    fn at(&self, index: u128) -> Option<IpAddr> {
        let free = u32::from(self.free_bits());
        let fits = free == 128 || index >> free == 0;
        let first = self.network();
        fits.then(|| address_like(first, bits(first) | index))
    }

    fn offset(&self, address: IpAddr) -> Option<u128> {
        let is_inside = self.contains(&address);
        is_inside.then(|| bits(address) ^ bits(self.network()))
    }

    fn part(&self, prefix: u8, index: u128) -> Option<Self> {
        let more = prefix.checked_sub(self.prefix_len())?;
        let rest = self.max_prefix_len().checked_sub(prefix)?;
        if more < 128 && index >> more != 0 {
            return None;
        }
        let first = index.checked_shl(u32::from(rest)).unwrap_or(0);
        Self::new(self.at(first)?, prefix).ok()
    }
}

/// The address as a number.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(a) => u128::from(a.to_bits()),
        IpAddr::V6(a) => a.to_bits(),
    }
}

/// Makes an address of the same family as another from a number.
fn address_like(family: IpAddr, bits: u128) -> IpAddr {
    match family {
        #[allow(clippy::cast_possible_truncation)] // an IPv4 address has 32 bits
        IpAddr::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(bits).into(),
    }
}

fn parse_error(text: &str) -> String {
    format!("{text:?} is not an address range such as 10.1.0.0/16")
}

/// Parses `10.1.0.0/16`. Like the Engine, it ignores bits after the prefix.
pub fn parse_cidr(text: &str) -> Result<IpNet, Invalid> {
    let wrong = || Invalid(parse_error(text));
    let (address, prefix) = text.split_once('/').ok_or_else(wrong)?;
    let address: IpAddr = address.parse().map_err(|_| wrong())?;
    // A sign is more likely a typo than intended.
    let is_number = prefix.bytes().all(|b| b.is_ascii_digit());
    let prefix = if is_number { prefix.parse().ok() } else { None };
    let range = IpNet::new(address, prefix.ok_or_else(wrong)?);
    range.map(|r| r.trunc()).map_err(|_| wrong())
}

/// A range that is deserialized with [`parse_cidr`].
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Parsed(IpNet);

impl TryFrom<String> for Parsed {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Ok(Self(parse_cidr(&text)?))
    }
}

/// Deserializes a range with [`parse_cidr`].
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<IpNet, D::Error> {
    Parsed::deserialize(d).map(|range| range.0)
}

/// Deserializes an optional range with [`parse_cidr`].
pub(crate) fn deserialize_option<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<IpNet>, D::Error> {
    let range = Option::<Parsed>::deserialize(d)?;
    Ok(range.map(|range| range.0))
}

/// Deserializes a list of ranges with [`parse_cidr`].
pub(crate) fn deserialize_list<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<IpNet>, D::Error> {
    let ranges = Vec::<Parsed>::deserialize(d)?;
    Ok(ranges.into_iter().map(|range| range.0).collect())
}

/// Deserializes routes, which are ranges with a device, with [`parse_cidr`].
pub(crate) fn deserialize_routes<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Vec<(IpNet, String)>, D::Error> {
    let routes = Vec::<(Parsed, String)>::deserialize(d)?;
    let routes = routes.into_iter().map(|(to, device)| (to.0, device));
    Ok(routes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cidr(text: &str) -> IpNet {
        parse_cidr(text).unwrap()
    }

    #[test]
    fn parses_and_prints() {
        assert_eq!(cidr("10.1.2.3/16").to_string(), "10.1.0.0/16");
        assert_eq!(cidr("fd00::1/64").to_string(), "fd00::/64");
        assert_eq!(cidr("0.0.0.0/0").broadcast().to_string(), "255.255.255.255");
        assert_eq!(cidr("::/0").free_bits(), 128);
        for bad in [
            "",
            "10.0.0.0",
            "10.0.0.0/",
            "10.0.0.0/33",
            "::/129",
            "x/8",
            "10.0.0.0/-1",
            "10.0.0.0/+1",
            "010.0.0.0/8",
        ] {
            assert!(parse_cidr(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn prefixes_may_have_leading_zeros() {
        // Settings and stored values of the first release may contain them.
        for (text, same) in [("10.0.0.0/08", "10.0.0.0/8"), ("::/00", "::/0")] {
            assert!(parse_cidr(text).is_ok(), "{text}");
            assert_eq!(parse_cidr(text), parse_cidr(same));
        }
    }

    /// Other versions of Wharfie, and scripts, read and write the same JSON.
    #[test]
    fn json_is_the_text_without_bits_after_the_prefix() {
        let mut json = serde_json::Deserializer::from_str(r#"["10.1.2.3/16", "fd00::1/64"]"#);
        let ranges = deserialize_list(&mut json).unwrap();
        assert_eq!(ranges, [cidr("10.1.0.0/16"), cidr("fd00::/64")]);
        let text = serde_json::to_string(&ranges).unwrap();
        assert_eq!(text, r#"["10.1.0.0/16","fd00::/64"]"#);
        let mut json = serde_json::Deserializer::from_str(r#"["10.1.0.0/16", "here"]"#);
        assert!(deserialize_list(&mut json).is_err(), "nothing is left out");
    }

    #[test]
    fn families_never_mix() {
        assert_eq!(cidr("::/0").offset("10.0.0.1".parse().unwrap()), None);
        assert!(!cidr("0.0.0.0/0").overlaps(&cidr("::/0")));
    }

    #[test]
    fn splits_into_subnets() {
        let pool = cidr("10.128.0.0/9");
        assert_eq!(pool.part(18, 1), Some(cidr("10.128.64.0/18")));
        assert_eq!(pool.part(18, 511), Some(cidr("10.255.192.0/18")));
        assert_eq!(pool.part(18, 512), None);
        assert_eq!(pool.part(8, 0), None);
        assert_eq!(
            cidr("::/0").part(128, u128::MAX).map(|c| c.prefix_len()),
            Some(128)
        );
    }

    proptest! {
        #[test]
        fn index_and_address_match(base: u128, prefix in 0_u8..=128, index: u128) {
            let range = IpNet::new(Ipv6Addr::from_bits(base).into(), prefix).unwrap().trunc();
            if let Some(address) = range.at(index) {
                prop_assert!(range.contains(&address));
                prop_assert_eq!(range.offset(address), Some(index));
            }
        }

        #[test]
        fn overlap_is_a_common_address(a: u32, pa in 0_u8..=32, b: u32, pb in 0_u8..=32) {
            let range = |a: u32, p| IpNet::new(Ipv4Addr::from_bits(a).into(), p).unwrap().trunc();
            let (a, b) = (range(a, pa), range(b, pb));
            let common = a.network().max(b.network()) <= a.broadcast().min(b.broadcast());
            prop_assert_eq!(a.overlaps(&b), common);
        }

        #[test]
        fn text_survives_a_round_trip(base: u128, prefix in 0_u8..=128) {
            let range = IpNet::new(Ipv6Addr::from_bits(base).into(), prefix).unwrap().trunc();
            prop_assert_eq!(parse_cidr(&range.to_string()), Ok(range));
        }
    }
}
