//! A DNS server that takes dynamic updates (RFC 2136).

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use wharfie_core::ingress::certificates::Credentials;
use wharfie_core::ingress::public_dns::{Edit, FoundRecords, Goal};
use wharfie_edge::zone::check::Question;
use wharfie_edge::zone::{Change, Data, Key, Name, Record, Update, kind_of};

use super::{Names, ProviderError};

/// Time for one answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RECORD_TTL: u32 = 60;

pub(in crate::ingress) struct UpdateServer<'s> {
    /// `host:port`.
    name: &'s str,
    /// Unset for a server that allows updates by address.
    key: Option<Arc<Key>>,
}

/// Where a name was read.
pub(super) struct Listing {
    zone: Name,
    server: SocketAddr,
}

fn type_of(name: &str) -> u16 {
    kind_of(name).unwrap_or_default()
}

impl<'s> UpdateServer<'s> {
    pub(in crate::ingress) fn new(
        name: &'s str,
        credentials: &Credentials,
    ) -> Result<Self, ProviderError> {
        let [key, secret, algorithm] = ["KEY", "SECRET", "ALGORITHM"]
            .map(|part| credentials.get(&format!("RFC2136_TSIG_{part}")));
        let algorithm = algorithm.map_or("hmac-sha256", |name| name.trim_end_matches('.'));
        let key = match (key, secret) {
            (None, None) => None,
            (Some(key), Some(secret)) => Some(
                Key::new(key, algorithm, secret).map_err(|why| ProviderError::Refused(why.0))?,
            ),
            _ => {
                return Err(ProviderError::Refused(
                    "a key needs both RFC2136_TSIG_KEY and RFC2136_TSIG_SECRET".to_owned(),
                ));
            }
        };
        let key = key.map(Arc::new);
        Ok(Self { name, key })
    }

    fn delayed(&self, why: impl std::fmt::Display) -> ProviderError {
        ProviderError::Delayed(format!(
            "the DNS server {} cannot be used: {why}",
            self.name
        ))
    }

    /// The zone that the server has for a name, with the address that has answered.
    pub(in crate::ingress) async fn zone(
        &self,
        name: &Name,
    ) -> Result<Option<(Name, SocketAddr)>, ProviderError> {
        let kind = type_of("SOA");
        'addresses: for to in tokio::net::lookup_host(self.name)
            .await
            .map_err(|e| self.delayed(e))?
        {
            // The answer for an alias may be about the zone of its target.
            for asked in std::iter::successors(Some(name.clone()), Name::parent) {
                let question = Question {
                    to,
                    by_tcp: true,
                    recursive: false,
                    name: asked,
                    kind,
                };
                let Some(reply) = question.ask(REQUEST_TIMEOUT).await else {
                    continue 'addresses;
                };
                if !reply.authoritative {
                    break;
                }
                if let Some(soa) = reply
                    .sections
                    .iter()
                    .flatten()
                    .find(|r| r.kind == kind && name.is_in(&r.name))
                {
                    return Ok(Some((soa.name.clone(), to)));
                }
            }
            return Ok(None);
        }
        Err(self.delayed("it does not answer"))
    }

    pub(in crate::ingress) async fn set_text(
        &self,
        name: &Name,
        value: &str,
        adds: bool,
    ) -> Result<(), ProviderError> {
        let Some((zone, server)) = self.zone(name).await? else {
            return if adds {
                Err(self.delayed(format!("it has no zone for {name}")))
            } else {
                Ok(())
            };
        };
        let record = Record::new(name.clone(), RECORD_TTL, &Data::Text(vec![value.into()]));
        let change = if adds {
            Change::Add(record)
        } else {
            Change::Remove(record)
        };
        let update = Update {
            zone,
            absent: Vec::new(),
            changes: vec![change],
        };
        self.send(&update, server, name).await.map(drop)
    }

    /// Returns false if the update has found records that must be absent.
    async fn send(
        &self,
        update: &Update,
        server: SocketAddr,
        name: &Name,
    ) -> Result<bool, ProviderError> {
        let sent =
            tokio::time::timeout(REQUEST_TIMEOUT, update.send(server, self.key.clone())).await;
        match sent.map_err(|_| self.delayed("it does not answer"))? {
            Ok(()) => Ok(true),
            Err(why) if why.kind() == ErrorKind::AlreadyExists => Ok(false),
            Err(why) if why.kind() == ErrorKind::PermissionDenied => Err(ProviderError::Refused(
                format!("the DNS server {} does not change {name}: {why}", self.name),
            )),
            Err(why) => Err(self.delayed(why)),
        }
    }

    /// The records that the server answers for a name itself, also its CNAME.
    async fn records(
        &self,
        to: SocketAddr,
        name: &Name,
        kind: &str,
    ) -> Result<Vec<Record>, ProviderError> {
        let question = Question {
            to,
            by_tcp: true,
            recursive: false,
            name: name.clone(),
            kind: type_of(kind),
        };
        let reply = question.ask(REQUEST_TIMEOUT).await;
        let reply = reply.ok_or_else(|| self.delayed("it does not answer"))?;
        // The other codes are failures, which say nothing about the records.
        if !matches!(reply.rcode, 0 | 3) {
            return Err(self.delayed(format!("it answers with code {} for {name}", reply.rcode)));
        }
        let [mut answers, ..] = reply.sections;
        answers.retain(|record| record.name == *name);
        Ok(answers)
    }

    /// Reads the addresses and the marks of a name. `None` if the server has no zone for it.
    pub(super) async fn read(
        &self,
        names: &Names,
    ) -> Result<Option<(Listing, FoundRecords)>, ProviderError> {
        let Some((zone, server)) = self.zone(&names.host).await? else {
            return Ok(None);
        };
        let marks = self.records(server, &names.mark, "TXT").await?;
        let mut records = self.records(server, &names.host, "A").await?;
        records.extend(self.records(server, &names.host, "AAAA").await?);
        let found = FoundRecords {
            marks: marks
                .iter()
                .filter_map(Record::text)
                .map(str::to_owned)
                .collect(),
            addresses: records.iter().filter_map(Record::address).collect(),
            is_alias: records.iter().any(|record| record.kind == type_of("CNAME")),
            may_be_inherited: true,
        };
        Ok(Some((Listing { zone, server }, found)))
    }

    /// Changes a name in one update. Returns false if a claim has found records.
    pub(super) async fn write(
        &self,
        listing: Listing,
        names: &Names,
        edit: &Edit,
        goal: &Goal,
    ) -> Result<bool, ProviderError> {
        let Names { host, mark } = names;
        let ttl = goal.publishing.ttl;
        let add = |address: &IpAddr| {
            Change::Add(Record::new(host.clone(), ttl, &Data::Address(*address)))
        };
        let mark = Record::new(
            mark.clone(),
            ttl,
            &Data::Text(vec![goal.mark.as_str().into()]),
        );
        let mut absent = Vec::new();
        let mut changes =
            Vec::from(["A", "AAAA"].map(|kind| Change::Clear(host.clone(), type_of(kind))));
        match edit {
            Edit::Claim(addresses) => {
                absent.extend(["A", "AAAA", "CNAME"].map(|kind| (host.clone(), type_of(kind))));
                changes.extend(addresses.iter().map(add).chain([Change::Add(mark)]));
            }
            Edit::Replace(addresses) => changes.extend(addresses.iter().map(add)),
            Edit::Remove => changes.push(Change::Remove(mark)),
        }
        let update = Update {
            zone: listing.zone,
            absent,
            changes,
        };
        self.send(&update, listing.server, host).await
    }
}
