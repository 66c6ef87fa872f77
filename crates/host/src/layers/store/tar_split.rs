//! Puts a layer's archive together from its files and from the Engine's record of all else that was in it.
//!
//! That record is in the format of `tar-split`: one JSON object for each piece of the archive, in order.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;

const FILE: u8 = 1;
const SEGMENT: u8 = 2;

#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "type")]
    kind: u8,
    name: Option<String>,
    /// In place of a name that is not UTF-8.
    name_raw: Option<String>,
    #[serde(default)]
    size: u64,
    /// The bytes of a segment, or the checksum of a file.
    payload: Option<String>,
}

enum Piece {
    /// Headers and padding.
    Bytes(Vec<u8>),
    /// The content of a file, which has this size.
    File(PathBuf, u64),
}

impl Piece {
    fn size(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(_, size) => *size,
        }
    }
}

fn pieces(list: impl BufRead) -> impl Iterator<Item = io::Result<Piece>> {
    let decode = |text: Option<String>| {
        BASE64_STANDARD
            .decode(text.unwrap_or_default())
            .map_err(io::Error::other)
    };
    list.lines().map(move |line| {
        let entry: Entry = serde_json::from_str(&line?)?;
        match (entry.kind, entry.name) {
            (SEGMENT, _) => Ok(Piece::Bytes(decode(entry.payload)?)),
            (FILE, Some(name)) => Ok(Piece::File(name.into(), entry.size)),
            (FILE, None) => Ok(Piece::File(
                OsString::from_vec(decode(entry.name_raw)?).into(),
                entry.size,
            )),
            (kind, _) => Err(io::Error::other(format!("unknown type of entry {kind}"))),
        }
    })
}

/// The size of the archive in bytes.
pub(super) fn size(list: impl BufRead) -> io::Result<u64> {
    pieces(list).try_fold(0_u64, |sum, piece| Ok(sum.saturating_add(piece?.size())))
}

/// Writes the archive from a certain byte on.
pub(super) fn assemble(
    list: impl BufRead,
    open: &dyn Fn(&Path) -> io::Result<File>,
    from: u64,
    to: &mut dyn Write,
) -> io::Result<()> {
    let mut to_skip = from;
    for piece in pieces(list) {
        let piece = piece?;
        let start = to_skip.min(piece.size());
        to_skip -= start;
        let length = piece.size() - start;
        match piece {
            // Directories, links and whiteouts have no content.
            _ if length == 0 => {}
            Piece::Bytes(bytes) => to.write_all(&bytes[start as usize..])?,
            Piece::File(name, _) => {
                let mut file = open(&name)?;
                file.seek(SeekFrom::Start(start))?;
                if io::copy(&mut file.take(length), to)? < length {
                    return Err(io::Error::other(format!(
                        "{} has become shorter",
                        name.display()
                    )));
                }
            }
        }
    }
    Ok(())
}

/// Reads any bytes as a record, for the fuzz target `layer`.
#[doc(hidden)]
pub fn decode_for_fuzzing(list: &[u8]) {
    let from = size(list).unwrap_or(0) / 2;
    let _ = assemble(
        list,
        &|_| Err(io::ErrorKind::NotFound.into()),
        from,
        &mut io::sink(),
    );
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn an_archive_is_put_together_from_any_byte_on(parts: Vec<(Vec<u8>, Vec<u8>)>, at: prop::sample::Index) {
            let folder = tempfile::tempdir().unwrap();
            let mut list = String::new();
            let mut whole = Vec::<u8>::new();
            for (number, (header, content)) in parts.iter().take(4).enumerate() {
                let name = [&[0xff][..], number.to_string().as_bytes()].concat();
                std::fs::write(folder.path().join(OsString::from_vec(name.clone())), content).unwrap();
                let segment = json!({"type": 2, "payload": BASE64_STANDARD.encode(header)});
                let file = json!({"type": 1, "name_raw": BASE64_STANDARD.encode(name), "size": content.len()});
                list += &format!("{segment}\n{file}\n");
                whole.extend([header, content].into_iter().flatten());
            }
            prop_assert_eq!(size(list.as_bytes()).unwrap(), whole.len() as u64);
            let from = at.index(whole.len() + 1);
            let mut written = Vec::new();
            assemble(list.as_bytes(), &|name| File::open(folder.path().join(name)), from as u64, &mut written).unwrap();
            prop_assert_eq!(&written[..], &whole[from..]);
        }
    }
}
