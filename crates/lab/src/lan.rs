//! The LAN: a bridge in its own network namespace, and a veth pair to each machine.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result};

use crate::faults::Faults;
use crate::files;
use crate::layout::{BRIDGE, INTERFACE, Layout, Subnet, namespace_file};
use crate::state::MachineState;
use crate::tools;

/// Creates the bridge. It also acts as the router, so that hosts have a default route like real
/// ones.
pub(crate) fn create(layout: &Layout, subnet: Subnet) -> Result<()> {
    let namespace = layout.lan_namespace();
    tools::ip_batch(None, &[format!("netns add {namespace}")])?;
    let lines = [
        "link set lo up".to_owned(),
        // Snooping without a querier would stop multicast (mDNS) after some minutes.
        format!("link add {BRIDGE} type bridge mcast_snooping 0"),
        format!(
            "addr add {}/{} dev {BRIDGE}",
            subnet.router(),
            subnet.length()
        ),
        format!("link set {BRIDGE} up"),
    ];
    tools::ip_batch(Some(&namespace), &lines).context("cannot create the LAN")
}

/// Creates a machine's network namespace and connects it to the bridge.
pub(crate) fn create_network(
    layout: &Layout,
    subnet: Subnet,
    machine: &MachineState,
) -> Result<()> {
    let MachineState { name, address } = machine;
    let namespace = layout.namespace(name);
    tools::ip_batch(None, &[format!("netns add {namespace}")])?;
    tools::ip_batch(
        Some(&layout.lan_namespace()),
        &[
            format!(
                "link add {name} type veth peer name {INTERFACE} address {} netns {namespace}",
                mac_address(*address)
            ),
            format!("link set {name} master {BRIDGE} up"),
        ],
    )?;
    let router = subnet.router();
    tools::ip_batch(
        Some(&namespace),
        &[
            "link set lo up".to_owned(),
            format!(
                "addr add {address}/{} brd + dev {INTERFACE}",
                subnet.length()
            ),
            format!("link set {INTERFACE} up"),
            format!("route add default via {router}"),
        ],
    )
    .with_context(|| format!("cannot connect {name} to the LAN"))
}

/// A locally administered MAC address made from the IP address. A machine keeps it when it boots
/// again, so its neighbours' ARP tables stay valid.
fn mac_address(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:4c:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

/// Gives a machine its own host name, in a UTS namespace that is mounted in its directory.
pub(crate) fn set_host_name(layout: &Layout, name: &str) -> Result<()> {
    let file = layout.machine_dir(name).join("uts");
    fs::write(&file, "").with_context(|| format!("cannot create {}", file.display()))?;
    let uts = format!("--uts={}", file.display());
    tools::run(tools::command("unshare").args([&uts, "hostname", name]))?;
    Ok(())
}

/// Connects or disconnects a machine's cable. Without it the machine's interface has no carrier.
pub(crate) fn set_carrier(layout: &Layout, name: &str, on: bool) -> Result<()> {
    let state = if on { "up" } else { "down" };
    let line = format!("link set {name} {state}");
    tools::ip_batch(Some(&layout.lan_namespace()), &[line])
}

/// Limits how much a machine sends, in bytes per second. Excess packets wait for up to a second
/// instead of being dropped. Only the sender is limited: on a shared bottleneck, flows could starve
/// each other.
pub(crate) fn throttle(layout: &Layout, name: &str, rate: Option<u64>) -> Result<()> {
    let queue = match rate {
        Some(rate) => format!("tbf rate {rate}bps burst 128kb latency 1s"),
        None => "noqueue".to_owned(),
    };
    let mut tc = tools::command("nsenter");
    tc.arg(net_argument(&layout.namespace(name)))
        .args(["tc", "qdisc", "replace", "dev", INTERFACE, "root"])
        .args(queue.split(' '));
    tools::run(&mut tc)?;
    Ok(())
}

/// Deletes both ends of a machine's cable at once. The kernel frees a namespace and its contents
/// only some time later, but the name of the bridge port must be free before that.
pub(crate) fn delete_cable(layout: &Layout, name: &str) -> Result<()> {
    let line = format!("link delete {name}");
    tools::ip_batch(Some(&layout.lan_namespace()), &[line])
}

/// Applies all faults in one transaction.
pub(crate) fn apply(layout: &Layout, faults: &Faults) -> Result<()> {
    let mut nft = tools::command("nsenter");
    nft.arg(net_argument(&layout.lan_namespace()))
        .args(["nft", "-f", "-"]);
    tools::run_with_input(&mut nft, &faults.ruleset())?;
    Ok(())
}

/// Returns an `nsenter` command for a machine's namespaces. `ip netns exec` does not work here,
/// because it mounts another /sys in which an Engine finds no cgroups.
pub(crate) fn nsenter(layout: &Layout, name: &str) -> Command {
    let program = tools::which("nsenter").unwrap_or_else(|| "nsenter".into());
    let uts = layout.machine_dir(name).join("uts");
    let process = files::process_link(layout, name);
    let mut command = if process.is_symlink() {
        // Entering a mount namespace changes the directory, and the caller has yet to choose one.
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"exec "$0" --wdns="$PWD" "$@""#]);
        shell
            .arg(program)
            .arg(format!("--mount={}/ns/mnt", process.display()));
        shell
    } else {
        Command::new(program)
    };
    command
        .arg(net_argument(&layout.namespace(name)))
        .arg(format!("--uts={}", uts.display()))
        .arg("--");
    command
}

fn net_argument(namespace: &str) -> String {
    format!("--net={}", namespace_file(namespace).display())
}
