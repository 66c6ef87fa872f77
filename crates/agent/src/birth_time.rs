//! The time at which a file was created, which tells a directory from another one in its place.

use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;

/// In nanoseconds since 1970, if the file system knows it. Links are followed.
pub(crate) fn birth_time(path: &Path) -> io::Result<Option<u64>> {
    let found = match statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME) {
        Err(Errno::NOSYS) => return Ok(None),
        found => found?,
    };
    if found.stx_mask & StatxFlags::BTIME.bits() == 0 {
        return Ok(None);
    }
    let time = found.stx_btime;
    let nanoseconds = i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec);
    Ok(u64::try_from(nanoseconds).ok())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn it_is_the_time_that_stat_prints() {
        for path in [env!("CARGO_MANIFEST_DIR"), "/proc/self/cwd", "/proc"] {
            let stat = Command::new("stat").args(["-Lc", "%.9W", path]).output();
            let printed = String::from_utf8(stat.unwrap().stdout).unwrap();
            let expected: u64 = printed.trim().replace(['.', ','], "").parse().unwrap();
            assert_eq!(
                birth_time(path.as_ref()).unwrap().unwrap_or(0),
                expected,
                "{path}"
            );
        }
    }
}
