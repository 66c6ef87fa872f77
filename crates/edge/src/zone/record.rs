//! Resource records: owner name, type, TTL, and the data in wire format.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::name::Name;
use crate::dns::wire::kind;

/// A resource record of class IN.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record {
    /// Owner name.
    pub name: Name,
    /// Type (RFC 1035 section 3.2.2 and later).
    pub kind: u16,
    /// Time to live, in seconds.
    pub ttl: u32,
    /// Data in wire format. Names in it are not compressed.
    pub data: Box<[u8]>,
}

/// The data of a record, for building one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Data {
    /// A or AAAA.
    Address(IpAddr),
    /// NS: a name server of this zone, or of a delegated one.
    Server(Name),
    /// CNAME.
    Alias(Name),
    /// PTR.
    Pointer(Name),
    /// MX: preference and mail server.
    Mail(u16, Name),
    /// SRV (RFC 2782).
    Service {
        /// Clients try the servers with the lowest priority first.
        priority: u16,
        /// Share of the clients, relative to the other servers of the same priority.
        weight: u16,
        /// Port.
        port: u16,
        /// Host name.
        target: Name,
    },
    /// TXT: strings of up to 255 bytes. Longer ones are split.
    Text(Vec<Vec<u8>>),
}

impl Record {
    /// Creates a record.
    #[must_use]
    pub fn new(name: Name, ttl: u32, data: &Data) -> Self {
        let (kind, data) = encode(data);
        Self {
            name,
            kind,
            ttl,
            data: data.into(),
        }
    }

    /// The address of an A or AAAA record.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        match self.kind {
            kind::A => Some(Ipv4Addr::from(<[u8; 4]>::try_from(&*self.data).ok()?).into()),
            kind::AAAA => Some(Ipv6Addr::from(<[u8; 16]>::try_from(&*self.data).ok()?).into()),
            _ => None,
        }
    }

    /// The first string of a TXT record.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match (self.kind, self.data.split_first()?) {
            (kind::TXT, (length, rest)) => str::from_utf8(rest.get(..usize::from(*length))?).ok(),
            _ => None,
        }
    }

    /// The name that the record points to, for NS, CNAME, PTR, MX and SRV records.
    #[must_use]
    pub fn target(&self) -> Option<Name> {
        let at = match self.kind {
            kind::NS | kind::CNAME | kind::PTR => 0,
            kind::MX => 2,
            kind::SRV => 6,
            _ => return None,
        };
        Name::from_wire(self.data.get(at..)?)
    }
}

fn encode(data: &Data) -> (u16, Vec<u8>) {
    let named = |words: &[u16], name: &Name| -> Vec<u8> {
        let words = words.iter().flat_map(|w| w.to_be_bytes());
        words.chain(name.wire().iter().copied()).collect()
    };
    match data {
        Data::Address(IpAddr::V4(a)) => (kind::A, a.octets().to_vec()),
        Data::Address(IpAddr::V6(a)) => (kind::AAAA, a.octets().to_vec()),
        Data::Server(name) => (kind::NS, named(&[], name)),
        Data::Alias(name) => (kind::CNAME, named(&[], name)),
        Data::Pointer(name) => (kind::PTR, named(&[], name)),
        Data::Mail(preference, name) => (kind::MX, named(&[*preference], name)),
        Data::Service {
            priority,
            weight,
            port,
            target,
        } => (kind::SRV, named(&[*priority, *weight, *port], target)),
        Data::Text(texts) => {
            let mut out = Vec::new();
            for text in texts {
                // An empty text is one empty string.
                let mut parts = text.chunks(255).peekable();
                if parts.peek().is_none() {
                    out.push(0);
                }
                for part in parts {
                    out.push(part.len() as u8); // 255 at most
                    out.extend_from_slice(part);
                }
            }
            (kind::TXT, out)
        }
    }
}

const KINDS: &[(u16, &str)] = &[
    (kind::A, "A"),
    (kind::NS, "NS"),
    (kind::CNAME, "CNAME"),
    (kind::SOA, "SOA"),
    (kind::PTR, "PTR"),
    (kind::HINFO, "HINFO"),
    (kind::MX, "MX"),
    (kind::TXT, "TXT"),
    (kind::AAAA, "AAAA"),
    (kind::SRV, "SRV"),
    (kind::DNAME, "DNAME"),
    (kind::DS, "DS"),
    (kind::CAA, "CAA"),
];

/// The name of a record type, or `TYPE123` if it has none here (RFC 3597 section 5).
#[must_use]
pub fn kind_name(kind: u16) -> String {
    let known = KINDS.iter().find(|(k, _)| *k == kind);
    known.map_or_else(|| format!("TYPE{kind}"), |(_, n)| (*n).to_owned())
}

/// Parses the name of a record type, including `TYPE123`.
#[must_use]
pub fn kind_of(name: &str) -> Option<u16> {
    let known = KINDS.iter().find(|(_, n)| n.eq_ignore_ascii_case(name));
    known.map(|(k, _)| *k).or_else(|| {
        let (prefix, number) = name.split_at_checked(4)?;
        let digits = number.bytes().all(|b| b.is_ascii_digit());
        (prefix.eq_ignore_ascii_case("TYPE") && digits)
            .then(|| number.parse().ok())
            .flatten()
    })
}

/// Whether a zone can contain records of this type. The other types only occur in queries or as
/// parts of messages (RFC 6895 section 3.1).
pub(crate) fn is_zone_type(kind: u16) -> bool {
    kind != 0 && kind != kind::OPT && !(128..=255).contains(&kind)
}
