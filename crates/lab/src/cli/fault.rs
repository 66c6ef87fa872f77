use anyhow::Result;
use clap::{Args, ValueEnum};
use wharfie_lab::Direction;

use super::{WhichLab, machine};

/// Cut a host or client off from the LAN
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  wharfie-lab cut h2\n  wharfie-lab cut h2 --one-way out\n  \
                        wharfie-lab cut h2 --from h3\n  wharfie-lab cut h2 --unplug"
)]
pub(super) struct Cut {
    #[command(flatten)]
    lab: WhichLab,
    /// The host or client
    name: String,
    /// Drop only packets to the machine (in), or only packets from it (out)
    #[arg(long, value_enum, value_name = "DIRECTION")]
    one_way: Option<Way>,
    /// Drop only packets between the machine and this other one
    #[arg(long, value_name = "OTHER")]
    from: Option<String>,
    /// Take the link down instead of dropping packets, so that the interface has no carrier
    #[arg(long, conflicts_with_all = ["one_way", "from"])]
    unplug: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Way {
    In,
    Out,
}

impl Cut {
    pub(super) fn run(self) -> Result<()> {
        let lab = self.lab.open()?;
        let one = machine(&lab, &self.name)?;
        let other = self.from.map(|name| machine(&lab, &name)).transpose()?;
        match (other, self.one_way) {
            _ if self.unplug => one.unplug(),
            (None, None) => one.cut(),
            (None, Some(Way::In)) => one.cut_one_way(Direction::In),
            (None, Some(Way::Out)) => one.cut_one_way(Direction::Out),
            (Some(other), None) => one.cut_from(&other),
            (Some(other), Some(Way::In)) => other.cut_one_way_to(&one),
            (Some(other), Some(Way::Out)) => one.cut_one_way_to(&other),
        }
    }
}

/// Remove all faults of a host or client, or of the whole lab
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie-lab heal h2\n  wharfie-lab heal")]
pub(super) struct Heal {
    #[command(flatten)]
    lab: WhichLab,
    /// The host or client. All machines if not given
    name: Option<String>,
}

impl Heal {
    pub(super) fn run(self) -> Result<()> {
        let lab = self.lab.open()?;
        match self.name {
            Some(name) => machine(&lab, &name)?.heal(),
            None => lab.heal(),
        }
    }
}

/// Drop a percentage of the packets from and to a host or client
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie-lab loss h2 30\n  wharfie-lab loss h2 0")]
pub(super) struct Loss {
    #[command(flatten)]
    lab: WhichLab,
    /// The host or client
    name: String,
    /// Percentage of packets to drop in each direction. 0 ends the fault
    #[arg(value_parser = clap::value_parser!(u8).range(0..=100))]
    percent: u8,
}

impl Loss {
    pub(super) fn run(self) -> Result<()> {
        machine(&self.lab.open()?, &self.name)?.loss(self.percent)
    }
}

/// Split the LAN: no machine of one group reaches one of the other
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie-lab partition h1,h2 h3,c1")]
pub(super) struct Partition {
    #[command(flatten)]
    lab: WhichLab,
    /// Hosts and clients, separated by commas
    one: String,
    /// The other group
    other: String,
}

impl Partition {
    pub(super) fn run(self) -> Result<()> {
        let lab = self.lab.open()?;
        let group = |names: &str| -> Result<Vec<_>> {
            names.split(',').map(|name| machine(&lab, name)).collect()
        };
        lab.partition(&group(&self.one)?, &group(&self.other)?)
    }
}
