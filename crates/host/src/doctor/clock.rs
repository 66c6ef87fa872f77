//! Checks the clock. Hosts order changes by time, and the validity of certificates depends on it.

use std::fs;

use super::Finding;

/// A time before this program was written: 2026-01-01, in seconds since 1970.
const EARLIEST_PLAUSIBLE_SECS: u64 = 1_767_225_600;
/// A time that no correct clock shows yet: 2100-01-01, in seconds since 1970.
const LATEST_PLAUSIBLE_SECS: u64 = 4_102_444_800;

/// What synchronises the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimeSync {
    /// `systemd-timesyncd`, which has reached a server.
    Synchronised,
    /// `systemd-timesyncd`, which has not reached a server yet.
    NotYet,
    /// Another program, whose state we cannot read.
    Other(&'static str),
    /// No known program.
    None,
}

/// Collected facts.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    /// Seconds since 1970.
    now: u64,
    time_sync: TimeSync,
}

pub(super) fn probe() -> Facts {
    let there = |path: &str| fs::exists(path).unwrap_or(false);
    let daemons = [
        ("/run/chrony", "chronyd"),
        ("/run/chronyd.pid", "chronyd"),
        ("/run/ntpd.pid", "ntpd"),
        ("/run/ntpsec/ntpd.pid", "ntpd"),
        ("/run/ntpd.sock", "openntpd"),
        ("/run/ptp4l", "ptp4l"),
    ];
    let other = daemons.iter().find(|(path, _)| there(path));
    let time_sync = if there("/run/systemd/timesync/synchronized") {
        TimeSync::Synchronised
    } else if let Some((_, name)) = other {
        TimeSync::Other(name)
    } else if there("/run/systemd/timesync") {
        TimeSync::NotYet
    } else {
        TimeSync::None
    };
    Facts {
        now: wharfie_time::since_epoch().as_secs(),
        time_sync,
    }
}

pub(super) fn judge(facts: &Facts) -> Vec<Finding> {
    let clock = if (EARLIEST_PLAUSIBLE_SECS..LATEST_PLAUSIBLE_SECS).contains(&facts.now) {
        Finding::ok("clock", "the time is plausible")
    } else {
        Finding::broken(
            "clock",
            format!("the time is wrong: {} s since 1970", facts.now),
        )
        .with_fix("set it: `timedatectl set-ntp true`, or `date -s`")
    };
    let advice =
        "`timedatectl set-ntp true`, or install chrony: hosts order changes by their clocks";
    let time_sync = match facts.time_sync {
        TimeSync::Synchronised => {
            Finding::ok("time server", "systemd-timesyncd synchronises the clock")
        }
        TimeSync::Other(name) => {
            Finding::ok("time server", format!("{name} synchronises the clock"))
        }
        TimeSync::NotYet => Finding::warning(
            "time server",
            "systemd-timesyncd is running, but has not reached a server since it started",
        )
        .with_fix("find out why: `timedatectl timesync-status`"),
        TimeSync::None => Finding::unknown(
            "time server",
            "no known program synchronises the clock; the hypervisor may do it",
        )
        .with_fix(advice),
    };
    vec![clock, time_sync]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Verdict;

    fn verdicts(now: u64, time_sync: TimeSync) -> Vec<Verdict> {
        let findings = judge(&Facts { now, time_sync });
        findings.iter().map(|f| f.verdict).collect()
    }

    #[test]
    fn the_clock_is_judged() {
        let now = 1_795_323_402;
        assert_eq!(
            verdicts(now, TimeSync::Synchronised),
            [Verdict::Ok, Verdict::Ok]
        );
        assert_eq!(
            verdicts(0, TimeSync::Other("chronyd")),
            [Verdict::Broken, Verdict::Ok]
        );
        assert_eq!(verdicts(now, TimeSync::NotYet)[1], Verdict::Warning);
        assert_eq!(verdicts(now, TimeSync::None)[1], Verdict::Unknown);
    }
}
