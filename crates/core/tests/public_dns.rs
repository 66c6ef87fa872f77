//! The publisher of public names, against a model of a provider.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proptest::prelude::*;
use wharfie_core::ingress::certificates::DnsProvider;
use wharfie_core::ingress::public_dns::{
    ADDRESS_LABEL, AddressSource, Addresses, Answer, Edit, Failure, FoundAddresses, FoundRecords,
    Goal, NameState, PublicHost, PublicName, Publisher, Publishing, address_in, leaving_addresses,
    new_mark,
};

const NAME: &str = "shop.example.org";
const SECOND: i64 = 1_000;

fn address(number: u8) -> IpAddr {
    IpAddr::from([203, 0, 113, number])
}

fn addresses(numbers: &[u8]) -> Addresses {
    numbers.iter().copied().map(address).collect()
}

fn host(number: u8) -> PublicHost {
    PublicHost {
        id: format!("h{number}").into(),
        name: format!("h{number}").into(),
        addresses: addresses(&[number]),
        is_up: true,
        is_drained: false,
        source: AddressSource::Automatic,
    }
}

/// A publisher with its view of three nodes.
struct Side {
    publisher: Publisher,
    hosts: Vec<PublicHost>,
    silent: Addresses,
    routed: BTreeSet<String>,
    stored: BTreeMap<String, PublicName>,
    knows_all_routes: bool,
    is_minority: bool,
    /// The answer of the silent addresses.
    failure: Answer,
}

impl Side {
    fn new() -> Self {
        Self {
            publisher: Publisher::default(),
            hosts: vec![host(1), host(2), host(3)],
            silent: Addresses::new(),
            routed: [NAME.to_owned()].into(),
            stored: BTreeMap::new(),
            knows_all_routes: true,
            is_minority: false,
            failure: Answer::Silent,
        }
    }

    fn lose(&mut self, number: u8) {
        self.hosts[usize::from(number) - 1].is_up = false;
        self.silent.insert(address(number));
    }

    /// Returns the number of writes.
    fn step(&mut self, records: &mut FoundRecords, now: i64) -> usize {
        for probe in self.publisher.due_probes(&self.hosts) {
            let is_silent = self.silent.contains(&probe.0);
            let answer = if is_silent {
                self.failure
            } else {
                Answer::Open
            };
            self.publisher.note_answer(probe, answer);
        }
        let publishing = Publishing {
            provider: DnsProvider::Rfc2136("ns:53".to_owned()),
            ttl: 5,
        };
        let goal = Goal {
            publishing: publishing.clone(),
            mark: new_mark(1),
            targets: self.publisher.targets(&self.hosts, self.is_minority),
            ..Goal::default()
        };
        self.publisher
            .aim(goal, &self.routed, &self.stored, self.knows_all_routes, now);
        let mut writes = 0;
        for work in self.publisher.due(&self.hosts, &self.stored, 8, now) {
            let (edit, state) = self.publisher.edit(&work, records, self.stored.get(NAME));
            let withdrawn = edit.as_ref().map(|edit| edit.withdrawn_from(records));
            writes += usize::from(edit.is_some());
            match edit {
                Some(Edit::Claim(new) | Edit::Replace(new)) => {
                    records.marks.insert(new_mark(1));
                    records.addresses = new;
                }
                Some(Edit::Remove) => *records = FoundRecords::default(),
                None => {}
            }
            self.publisher
                .succeed(NAME, &withdrawn.unwrap_or_default(), now);
            self.stored.clear();
            if !work.removes {
                let publishing = publishing.clone();
                self.stored
                    .insert(work.name, PublicName { publishing, state });
            }
        }
        writes
    }

    fn problems(&self) -> Vec<String> {
        let all = self.publisher.problems(&self.hosts, &self.stored);
        all.into_iter().map(|problem| problem.text).collect()
    }
}

fn published() -> (Side, FoundRecords) {
    let mut side = Side::new();
    let mut records = FoundRecords::default();
    side.step(&mut records, 0);
    assert_eq!(records.addresses, addresses(&[1, 2, 3]));
    (side, records)
}

#[test]
fn a_node_is_withdrawn_only_when_it_is_down_and_silent() {
    let (mut side, mut records) = published();
    side.hosts[1].is_up = false;
    side.silent.insert(address(3));
    assert_eq!(side.step(&mut records, SECOND), 0);
    side.silent.insert(address(2));
    assert_eq!(side.step(&mut records, SECOND), 0, "one lost probe");
    side.step(&mut records, 2 * SECOND);
    assert_eq!(records.addresses, addresses(&[1, 3]));

    side.hosts[1].is_up = true;
    side.step(&mut records, 3 * SECOND);
    assert_eq!(records.addresses, addresses(&[1, 3]));
    assert!(side.problems()[0].contains("h2 does not answer at 203.0.113.2"));
    side.silent.clear();
    side.step(&mut records, 4 * SECOND);
    assert_eq!(records.addresses, addresses(&[1, 2, 3]));
    assert_eq!(side.problems(), [""; 0]);
}

#[test]
fn a_drained_node_stays_only_as_the_last_of_its_family() {
    let (mut side, mut records) = published();
    let v6: IpAddr = "2001:db8::1".parse().unwrap();
    side.hosts[0].addresses.insert(v6);
    side.hosts[0].is_drained = true;
    side.step(&mut records, SECOND);
    assert_eq!(records.addresses, [address(2), address(3), v6].into());
    assert_eq!(
        leaving_addresses(&side.hosts, &"h1".into()),
        addresses(&[1])
    );

    side.lose(2);
    side.lose(3);
    side.step(&mut records, 2 * SECOND);
    assert_eq!(records.addresses, [address(1), v6].into());
    assert_eq!(leaving_addresses(&side.hosts, &"h1".into()), addresses(&[]));
}

#[test]
fn a_changed_address_replaces_the_old_one_although_that_answers() {
    let (mut side, mut records) = published();
    side.hosts[0].addresses = addresses(&[9]);
    side.step(&mut records, SECOND);
    assert_eq!(records.addresses, addresses(&[2, 3, 9]));
}

#[test]
fn a_minority_keeps_the_address_of_a_node_that_it_does_not_know() {
    let (mut side, mut records) = published();
    side.hosts.pop();
    side.is_minority = true;
    side.lose(2);
    side.step(&mut records, SECOND);
    assert_eq!(records.addresses, addresses(&[1, 3]));
}

#[test]
fn a_node_with_only_ipv6_leaves_the_last_a_records() {
    let (mut side, mut records) = published();
    let v6: IpAddr = "2001:db8::1".parse().unwrap();
    side.hosts[0].addresses = [v6].into();
    side.lose(2);
    side.lose(3);
    side.step(&mut records, SECOND);
    assert_eq!(records.addresses, [address(2), address(3), v6].into());
}

#[test]
fn a_router_that_cannot_be_probed_is_published_only_on_request_or_for_lack_of_others() {
    let chosen = |others: &[u8], source| {
        let mut side = Side::new();
        let mut records = FoundRecords::default();
        side.hosts.pop();
        side.hosts[0].source = source;
        side.hosts[1].addresses = addresses(others);
        side.silent = addresses(&[1]);
        side.failure = Answer::BehindRouter;
        side.step(&mut records, 0);
        records.addresses
    };
    assert_eq!(chosen(&[2], AddressSource::Automatic), addresses(&[2]));
    assert_eq!(chosen(&[2], AddressSource::Router), addresses(&[1, 2]));
    assert_eq!(chosen(&[], AddressSource::Automatic), addresses(&[1]));
}

#[test]
fn two_partitions_end_up_with_the_addresses_of_both() {
    let (mut left, mut records) = published();
    let mut right = Side::new();
    left.lose(3);
    right.lose(1);
    right.lose(2);
    let mut late_writes = 0;
    for second in 1..500 {
        let writes =
            left.step(&mut records, second * SECOND) + right.step(&mut records, second * SECOND);
        late_writes += if second > 40 { writes } else { 0 };
    }
    assert_eq!((records.addresses, late_writes), (addresses(&[1, 2, 3]), 0));
}

#[test]
fn records_of_others_are_never_changed() {
    let marks = |all: &[&str]| BTreeSet::from_iter(all.iter().map(|mark| (*mark).to_owned()));
    let own = new_mark(1);
    for (marks, numbers, is_alias, state) in [
        (marks(&[]), &[9][..], false, NameState::Foreign),
        (marks(&[&new_mark(2)]), &[], false, NameState::Foreign),
        (
            marks(&[&own, &new_mark(2)]),
            &[9],
            false,
            NameState::Foreign,
        ),
        (marks(&["wharfie=off"]), &[], false, NameState::Off),
        (marks(&[&own]), &[], true, NameState::Alias),
    ] {
        let mut records = FoundRecords {
            marks,
            addresses: addresses(numbers),
            is_alias,
            may_be_inherited: false,
        };
        let mut side = Side::new();
        assert_eq!(side.step(&mut records, 0), 0);
        assert_eq!(side.stored[NAME].state, state);
        assert_eq!(
            side.problems().len(),
            usize::from(state == NameState::Foreign)
        );
        side.routed.clear();
        let writes = [1, 1_000].map(|second| side.step(&mut records, second * SECOND));
        assert_eq!((writes, side.stored.len()), ([0, 0], 0));
    }
}

#[test]
fn a_name_outlives_its_route_for_sixty_ttls() {
    let (mut side, mut records) = published();
    side.routed.clear();
    side.knows_all_routes = false;
    side.step(&mut records, SECOND);
    side.step(&mut records, 1_000 * SECOND);
    side.knows_all_routes = true;
    side.lose(3);
    side.step(&mut records, 1_001 * SECOND);
    side.step(&mut records, 1_300 * SECOND);
    assert_eq!(records.addresses, addresses(&[1, 2]));
    side.step(&mut records, 1_301 * SECOND);
    assert_eq!(records, FoundRecords::default());
}

#[test]
fn a_busy_provider_is_left_alone_even_after_a_change() {
    let (mut side, mut records) = published();
    let failure = Failure {
        why: "429".to_owned(),
        pause: 10 * SECOND,
    };
    side.publisher.fail(NAME, failure, 0);
    side.lose(3);
    assert_eq!(side.step(&mut records, 9 * SECOND), 0);
    assert_eq!(
        side.problems(),
        ["cannot update the records of shop.example.org: 429"]
    );
    assert_eq!(side.step(&mut records, 10 * SECOND), 1);
    assert_eq!(side.problems(), [""; 0]);
}

#[test]
fn only_public_addresses_are_found() {
    let own = |all: &[&str]| {
        FoundAddresses::of_host(all.iter().map(|a| a.parse().unwrap()).collect())
            .own
            .len()
    };
    assert_eq!(own(&["203.0.113.1", "2001:db8::1"]), 2);
    assert_eq!(own(&["2001:db8::1"]), 1);
    assert_eq!(own(&["203.0.113.1", "fd00::1"]), 1);
    assert_eq!(own(&["192.168.1.2", "2001:db8::1"]), 0);
    assert_eq!(own(&["100.100.0.1"]), 0);
    assert_eq!(
        address_in("fl=1\r\nip=203.0.113.7\r\nts=1\r\n"),
        Some(address(7))
    );
    assert_eq!(address_in(" 203.0.113.7\n"), Some(address(7)));
    assert_eq!(address_in("10.0.0.1").or(address_in("<html>")), None);
    let source =
        |label: &str| AddressSource::of(&[(ADDRESS_LABEL.to_owned(), label.to_owned())].into());
    assert_eq!(
        source("203.0.113.1, 203.0.113.2"),
        AddressSource::Fixed(addresses(&[1, 2]))
    );
    assert_eq!(source("203.0.113.1,"), AddressSource::Invalid);
    assert_eq!(source("http://example.org"), AddressSource::Invalid);
}

proptest! {
    #[test]
    fn no_views_of_two_publishers_empty_a_name(steps in prop::collection::vec(any::<(bool, [(bool, bool, bool); 3], u16)>(), 1..30)) {
        let (first, mut records) = published();
        let mut sides = [first, Side::new()];
        let mut now = 0;
        for (is_second, view, pause) in steps {
            let side = &mut sides[usize::from(is_second)];
            side.silent.clear();
            for (host, (is_up, is_drained, is_silent)) in side.hosts.iter_mut().zip(view) {
                host.is_up = is_up;
                host.is_drained = is_drained;
                if is_silent {
                    side.silent.extend(&host.addresses);
                }
            }
            now += i64::from(pause);
            side.step(&mut records, now);
            prop_assert!(!records.addresses.is_empty());
        }
    }
}
