//! Reads tables back from the kernel, to compare them with what was written and to get counters.

use std::collections::{BTreeMap, BTreeSet};

use rustix::io::Errno;

use super::super::Error;
use super::super::netlink::attributes::{Attributes, attribute, attributes, be_u32, be_u64, text};
use super::super::netlink::message::{self, NLM_F_ACK, NLM_F_DUMP};
use super::super::netlink::{Payload, Socket};
use super::batch::{
    INTERVAL_END, NFNL_SUBSYS_NFTABLES, NFT_MSG_GETCHAIN, NFT_MSG_GETGEN, NFT_MSG_GETRULE,
    NFT_MSG_GETSET, NFT_MSG_GETSETELEM, NFT_MSG_GETTABLE, set_header,
};
use super::table::{Chain, Family, Key, Set, Table, TableId, Value};
use super::{MARK, expr};

/// The number of attempts for a dump that changes interrupt.
const DUMP_ATTEMPTS: u32 = 5;
/// Size of `struct nfgenmsg`.
pub(super) const HEADER_BYTES: usize = 4;

/// The counter of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RuleCounter {
    pub(crate) chain: String,
    pub(crate) comment: String,
    pub(crate) packets: u64,
    pub(crate) bytes: u64,
}

/// Sends a request. Returns the address family and the attributes of each object. A missing object
/// gives an empty list.
pub(super) fn request(
    socket: &mut Socket,
    kind: u16,
    family: u8,
    flags: u16,
    about: &str,
    write: impl Fn(&mut Attributes<'_>),
) -> Result<Vec<(u8, Vec<u8>)>, Error> {
    for _ in 0..DUMP_ATTEMPTS {
        let mut bytes = Vec::new();
        let sequence = socket.next_sequence();
        message::write(
            &mut bytes,
            NFNL_SUBSYS_NFTABLES << 8 | kind,
            flags,
            sequence,
            |out| {
                out.extend_from_slice(&[family, 0, 0, 0]);
                write(&mut Attributes(out));
            },
        );
        let responses = socket.request(&bytes)?;
        if responses.interrupted {
            continue;
        }
        let mut objects = Vec::new();
        for response in responses.all {
            match response.payload {
                Payload::Object { body, .. } => {
                    let family = body.first().copied().unwrap_or(0);
                    objects.push((family, body.get(HEADER_BYTES..).unwrap_or(&[]).to_vec()));
                }
                Payload::Refused { errno, .. } if errno == Errno::NOENT.raw_os_error() => {
                    return Ok(Vec::new());
                }
                Payload::Refused { errno, message } => {
                    return Err(Error::refused(
                        format!("to list {about}"),
                        errno,
                        message.as_deref(),
                    ));
                }
                Payload::Ack => {}
            }
        }
        return Ok(objects);
    }
    Err(Error::System {
        doing: format!("list {about}"),
        reason: "it keeps changing".into(),
        gone: false,
    })
}

/// The generation ID of the namespace's nftables. Each transaction increases it.
pub(super) fn generation(socket: &mut Socket) -> Result<u32, Error> {
    let about = "the generation of nftables";
    let objects = request(socket, NFT_MSG_GETGEN, 0, 0, about, |_| {})?;
    let id = objects
        .first()
        .and_then(|(_, body)| be_u32(attribute(body, 1)?));
    Ok(id.unwrap_or(0))
}

/// Whether a table of this name exists. A table without our mark is an error.
pub(super) fn exists(socket: &mut Socket, id: TableId<'_>) -> Result<bool, Error> {
    let about = format!("the table {id}");
    let found = request(
        socket,
        NFT_MSG_GETTABLE,
        id.family as u8,
        NLM_F_ACK,
        &about,
        |message| {
            message.text(1, id.name);
        },
    )?;
    match found.first() {
        None => Ok(false),
        Some((_, body)) if is_marked(body) => Ok(true),
        Some(_) => Err(Error::Foreign {
            object: format!("the nftables table {id}"),
        }),
    }
}

pub(super) fn is_marked(table: &[u8]) -> bool {
    attribute(table, 6).and_then(comment).as_deref() == Some(MARK)
}

/// Lists the tables with our mark, by family and name. Tables that are bound to a socket are left
/// out: only their owner can remove them, and the kernel removes them with the socket.
pub(super) fn list_marked_tables(socket: &mut Socket) -> Result<Vec<(Family, String)>, Error> {
    let tables = request(
        socket,
        NFT_MSG_GETTABLE,
        0,
        NLM_F_DUMP,
        "the tables of nftables",
        |_| {},
    )?;
    let has_no_owner = |body: &[u8]| attribute(body, 7).is_none(); // `NFTA_TABLE_OWNER`
    let marked = tables.into_iter();
    let marked = marked.filter(|(_, body)| is_marked(body) && has_no_owner(body));
    let table = |(family, body): (u8, Vec<u8>)| {
        Some((Family::from_number(family)?, text(attribute(&body, 1)?)))
    };
    Ok(marked.filter_map(table).collect())
}

/// Finds the comment in userdata, in nft's format.
pub(super) fn comment(userdata: &[u8]) -> Option<String> {
    let mut rest = userdata;
    while let [kind, length, more @ ..] = rest {
        let value = more.get(..usize::from(*length))?;
        if *kind == 0 {
            return Some(text(value));
        }
        rest = &more[value.len()..];
    }
    None
}

/// Whether the table in the kernel has exactly this content.
pub(super) fn matches(socket: &mut Socket, id: TableId<'_>, table: &Table) -> Result<bool, Error> {
    if !exists(socket, id)? {
        return Ok(false);
    }
    Ok(chains_match(socket, id, table)?
        && rules_match(socket, id, table)?
        && sets_match(socket, id, table)?)
}

pub(super) fn dump_objects(
    socket: &mut Socket,
    id: TableId<'_>,
    kind: u16,
    what: &str,
) -> Result<Vec<Vec<u8>>, Error> {
    let about = format!("the {what} of table {id}");
    let objects = request(
        socket,
        kind,
        id.family as u8,
        NLM_F_DUMP,
        &about,
        |message| {
            message.text(1, id.name);
        },
    )?;
    // Some kernels also return objects of other tables.
    let of_table = |(_, body): (u8, Vec<u8>)| {
        (attribute(&body, 1).map(text).as_deref() == Some(id.name)).then_some(body)
    };
    Ok(objects.into_iter().filter_map(of_table).collect())
}

fn chains_match(socket: &mut Socket, id: TableId<'_>, table: &Table) -> Result<bool, Error> {
    let chains = dump_objects(socket, id, NFT_MSG_GETCHAIN, "chains")?;
    let is_known = |body: &Vec<u8>| {
        let name = attribute(body, 3).map(text).unwrap_or_default();
        let chain = table.chains.get(&name);
        chain.is_some_and(|chain| hook_matches(body, chain))
    };
    Ok(chains.len() == table.chains.len() && chains.iter().all(is_known))
}

fn hook_matches(body: &[u8], chain: &Chain) -> bool {
    let number = |bytes: Option<&[u8]>| bytes.and_then(be_u32);
    let observed = attribute(body, 4).map(|hook| {
        let policy = number(attribute(body, 5));
        (
            number(attribute(hook, 1)),
            number(attribute(hook, 2)),
            policy,
        )
    });
    let desired = chain.hook.map(|hook| {
        let priority = hook.priority.cast_unsigned();
        (
            Some(hook.at as u32),
            Some(priority),
            Some(hook.policy as u32),
        )
    });
    observed == desired
}

fn rules_match(socket: &mut Socket, id: TableId<'_>, table: &Table) -> Result<bool, Error> {
    let mut observed: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for body in dump_objects(socket, id, NFT_MSG_GETRULE, "rules")? {
        let chain = attribute(&body, 2).map(text).unwrap_or_default();
        let tag = attribute(&body, 7).and_then(comment).unwrap_or_default();
        observed.entry(chain).or_default().push(tag);
    }
    let with_rules = table
        .chains
        .iter()
        .filter(|(_, chain)| !chain.rules.is_empty());
    let desired: BTreeMap<String, Vec<String>> = with_rules
        .map(|(name, chain)| {
            (
                name.clone(),
                chain.rules.iter().map(super::Rule::comment).collect(),
            )
        })
        .collect();
    Ok(observed == desired)
}

fn sets_match(socket: &mut Socket, id: TableId<'_>, table: &Table) -> Result<bool, Error> {
    let sets = dump_objects(socket, id, NFT_MSG_GETSET, "sets")?;
    if sets.len() != table.sets.len() {
        return Ok(false);
    }
    for body in sets {
        let name = attribute(&body, 2).map(text).unwrap_or_default();
        let Some(set) = table.sets.get(&name) else {
            return Ok(false);
        };
        let number = |kind| attribute(&body, kind).and_then(be_u32);
        // The kernel omits the flags attribute if there are no flags.
        let header = (number(3).or(Some(0)), number(4), number(5));
        let (flags, kind, length) = set_header(set);
        if header != (Some(flags), Some(kind), Some(length)) {
            return Ok(false);
        }
        if !elements_match(socket, id, &name, set)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn elements_match(
    socket: &mut Socket,
    id: TableId<'_>,
    name: &str,
    set: &Set,
) -> Result<bool, Error> {
    let about = format!("the elements of {name} in table {id}");
    let write = |message: &mut Attributes<'_>| {
        message.text(1, id.name).text(2, name);
    };
    let family = id.family as u8;
    let parts = request(
        socket,
        NFT_MSG_GETSETELEM,
        family,
        NLM_F_DUMP,
        &about,
        write,
    )?;
    let mut observed = BTreeSet::new();
    for (_, body) in &parts {
        for (_, element) in attribute(body, 3).into_iter().flat_map(attributes) {
            let (key, data) = read_element(element);
            if !set
                .elements
                .get(&key)
                .is_some_and(|value| value_matches(value, data))
            {
                return Ok(false);
            }
            observed.insert(key);
        }
    }
    Ok(observed.len() == set.elements.len())
}

fn read_element(element: &[u8]) -> (Key, Option<&[u8]>) {
    let bytes = attribute(element, 1).and_then(|key| attribute(key, 1));
    let flags = attribute(element, 3).and_then(be_u32).unwrap_or(0);
    let key = Key {
        bytes: bytes.unwrap_or(&[]).to_vec(),
        interval_end: flags & INTERVAL_END != 0,
    };
    (key, attribute(element, 2))
}

fn value_matches(value: &Value, data: Option<&[u8]>) -> bool {
    match value {
        Value::None => data.is_none(),
        Value::Bytes(bytes) => data.and_then(|data| attribute(data, 1)) == Some(bytes),
        Value::Verdict(verdict) => data.and_then(expr::parse_verdict).as_ref() == Some(verdict),
    }
}

/// The counters of a table's rules. Rules without a counter are left out.
pub(super) fn counters(socket: &mut Socket, id: TableId<'_>) -> Result<Vec<RuleCounter>, Error> {
    let rules = dump_objects(socket, id, NFT_MSG_GETRULE, "rules")?;
    Ok(rules
        .iter()
        .filter_map(|body| parse_counter(body))
        .collect())
}

fn parse_counter(body: &[u8]) -> Option<RuleCounter> {
    let mut expressions = attributes(attribute(body, 4)?);
    let data = expressions.find_map(|(_, expression)| {
        let is_counter = text(attribute(expression, 1)?) == "counter";
        is_counter.then(|| attribute(expression, 2)).flatten()
    })?;
    Some(RuleCounter {
        chain: text(attribute(body, 2)?),
        comment: attribute(body, 7).and_then(comment).unwrap_or_default(),
        bytes: be_u64(attribute(data, 1)?)?,
        packets: be_u64(attribute(data, 2)?)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_found_in_userdata() {
        let mine = super::super::batch::comment("wharfie");
        assert_eq!(comment(&mine).as_deref(), Some("wharfie"));
        let other = [[7, 2, 1, 2].to_vec(), mine].concat();
        assert_eq!(comment(&other).as_deref(), Some("wharfie"));
        for broken in [&[][..], &[0], &[0, 9, 1], &[1, 0]] {
            assert_eq!(comment(broken), None);
        }
    }
}
