//! Adds and removes records at another server (RFC 2136).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::client::{Reply, exchange_tcp};
use super::name::Name;
use super::record::Record;
use super::tsig::{Key, Signer};
use crate::compiled_here;
use crate::dns::wire::{IN, kind};

const OPCODE_UPDATE: u16 = 5 << 11;
/// The class of a record that is to be removed (RFC 2136 section 2.5.4).
const CLASS_NONE: u16 = 254;
/// The class that stands for all records of a type (RFC 2136 section 2.5.2).
const CLASS_ANY: u16 = 255;
const SERVER_FAILURE: u16 = 2;
/// YXRRSET: records exist that should not.
const RECORDS_EXIST: u16 = 7;

/// A change of the records of one name and type.
#[derive(Debug, Clone)]
pub enum Change {
    /// Adds a record.
    Add(Record),
    /// Removes a record. The others stay.
    Remove(Record),
    /// Removes all records with a name and a type.
    Clear(Name, u16),
}

/// Changes that a server makes in their order, and either all or none.
#[derive(Debug, Clone)]
pub struct Update {
    /// The zone of the records.
    pub zone: Name,
    /// Names and types that must have no records. Those of a wildcard do not count (RFC 2136 section 1.1.3).
    pub absent: Vec<(Name, u16)>,
    /// The changes.
    pub changes: Vec<Change>,
}

fn write_words(out: &mut Vec<u8>, words: &[u16]) {
    out.extend(words.iter().flat_map(|word| word.to_be_bytes()));
}

fn write_record(out: &mut Vec<u8>, name: &Name, kind: u16, class: u16, ttl: u32, data: &[u8]) {
    out.extend_from_slice(name.wire());
    write_words(out, &[kind, class]);
    out.extend_from_slice(&ttl.to_be_bytes());
    write_words(out, &[data.len() as u16]);
    out.extend_from_slice(data);
}

impl Update {
    fn packet(&self, id: u16) -> Vec<u8> {
        let mut out = Vec::with_capacity(512);
        let [absent, changes] = [self.absent.len(), self.changes.len()].map(|count| count as u16);
        write_words(&mut out, &[id, OPCODE_UPDATE, 1, absent, changes, 0]);
        out.extend_from_slice(self.zone.wire());
        write_words(&mut out, &[kind::SOA, IN]);
        for (name, kind) in &self.absent {
            write_record(&mut out, name, *kind, CLASS_NONE, 0, &[]);
        }
        for change in &self.changes {
            match change {
                Change::Add(r) => write_record(&mut out, &r.name, r.kind, IN, r.ttl, &r.data),
                Change::Remove(r) => {
                    write_record(&mut out, &r.name, r.kind, CLASS_NONE, 0, &r.data)
                }
                Change::Clear(name, kind) => write_record(&mut out, name, *kind, CLASS_ANY, 0, &[]),
            }
        }
        out
    }

    /// Sends the update over TCP. The caller limits the time.
    ///
    /// # Errors
    /// The server cannot be reached, or refuses with [`io::ErrorKind::PermissionDenied`]. [`io::ErrorKind::AlreadyExists`] means
    /// that records are not absent.
    #[compiled_here]
    pub async fn send(&self, server: SocketAddr, key: Option<Arc<Key>>) -> io::Result<()> {
        let now = || wharfie_time::since_epoch().as_secs();
        let mut packet = self.packet(rand::random());
        let mut signer = key.map(Signer::new);
        if let Some(signer) = &mut signer {
            signer.sign(&mut packet, now());
        }
        let answer = exchange_tcp(server, &packet).await?;
        let reply =
            Reply::read(&answer).ok_or_else(|| io::Error::other("its answer is malformed"))?;
        let why = match reply.rcode {
            0 if signer.is_none_or(|signer| signer.is_answer(&answer, now())) => return Ok(()),
            0 => "its answer is not signed with the key",
            SERVER_FAILURE => {
                return Err(io::Error::other(
                    "it reports a failure of its own (SERVFAIL)",
                ));
            }
            RECORDS_EXIST => return Err(io::ErrorKind::AlreadyExists.into()),
            5 => "its policy does not allow the update (REFUSED)",
            9 => {
                "it does not accept the key, or the clocks differ by more than five minutes (NOTAUTH)"
            }
            _ => "it rejects the update",
        };
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }
}
