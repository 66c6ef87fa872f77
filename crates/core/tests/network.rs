//! Decisions about networks that span nodes.

mod addresses;
mod allocate;
mod change;
mod firewall;
mod fixture;
mod forwarding;
mod names;
mod names_across_stacks;
mod trace;
