//! Service addresses on the surrounding LAN: assigns them to devices, announces them to the
//! neighbours, and redirects packets for them to tasks.

mod addresses;
mod device;
mod host_addresses;
mod neighbours;
pub(crate) mod packet;
mod redirect;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;

pub use addresses::{LanAddress, LanAddresses, LanChanges};
pub use device::{LanDevice, device, device_of, on_link_subnets};
pub use host_addresses::{OwnAddress, own_addresses};
pub use neighbours::{Conflicts, announce, announce_remote_neighbours, probe};
pub use redirect::{Redirected, Redirecting, Redirector};

/// Redirected connections have this value in the upper half of their mark. The lower half belongs
/// to other programs.
pub(crate) const MARK: u32 = 0x5744_0000;
pub(crate) const MARK_MASK: u32 = 0xffff_0000;

/// Up to this number of changes are applied one by one. For more it is faster to compare
/// everything.
const MAX_SINGLE_CHANGES: usize = 64;

/// The ranges in which two lists differ, without their common beginning and end.
fn differing_ranges<T: PartialEq>(old: &[T], new: &[T]) -> (Range<usize>, Range<usize>) {
    let begin = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let rests = old[begin..].iter().rev().zip(new[begin..].iter().rev());
    let end = rests.take_while(|(a, b)| a == b).count();
    (begin..old.len() - end, begin..new.len() - end)
}

/// Whether an address is there more than once.
fn has_duplicates(addresses: impl IntoIterator<Item = IpAddr>) -> bool {
    let mut seen = BTreeSet::new();
    !addresses.into_iter().all(|address| seen.insert(address))
}

#[cfg(test)]
mod tests {
    use super::{IpAddr, differing_ranges, has_duplicates};

    #[test]
    fn duplicates_are_found() {
        let [a, b] = [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from);
        assert!(has_duplicates([a, b, a]));
        assert!(!has_duplicates([a, b]));
    }

    #[test]
    fn common_beginnings_and_ends_are_left_out() {
        let of = |old: &str, new: &str| {
            let (old_at, new_at) = differing_ranges(old.as_bytes(), new.as_bytes());
            (old[old_at].to_owned(), new[new_at].to_owned())
        };
        let words = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        assert_eq!(of("abc", "abc"), words("", ""));
        assert_eq!(of("abc", "axc"), words("b", "x"));
        assert_eq!(of("abc", "abbc"), words("", "b"));
        assert_eq!(of("aaa", "a"), words("aa", ""));
        assert_eq!(of("", "ab"), words("", "ab"));
    }
}
