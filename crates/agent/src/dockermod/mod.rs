//! DockerMod's protocol: JSON actions over HTTP. Any node answers them for the whole cluster, so that
//! programs written for DockerMod (2014, a masterless cluster for Docker) keep working.
//!
//! [`listener`] accepts connections, [`http`] authenticates and reads requests, and [`request`] parses them.
//! [`service`] selects the nodes ([`find`], [`pool`]) and queries their Engines ([`engine`]). [`reply`]
//! returns the Engines' answers unchanged. [`legacy`] converts create requests of the Engine of 2014 into the
//! current form. [`nodes`] is the interface to the cluster, and [`templates`] stores the templates.
//! [`users`] puts the requests of users behind the checks of their roles.

mod engine;
mod find;
mod http;
mod legacy;
mod listener;
pub(crate) mod nodes;
mod pool;
mod reply;
mod request;
mod service;
pub(crate) mod templates;
#[cfg(test)]
mod tests;
mod users;

pub(crate) use listener::DockermodListener;
pub(crate) use service::Service;
pub(crate) use users::Users;
