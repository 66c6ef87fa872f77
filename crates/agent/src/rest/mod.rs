//! What all routes of the REST API share. [`table`] lists the routes, and [`gate`] stands in front of them: a route that is
//! not listed cannot be called.

mod authorize;
mod conditional;
mod events;
mod gate;
mod idempotency;
mod openapi;
mod pages;
mod problem;
#[cfg(test)]
mod round_trips;
mod route;
mod table;
mod visible;

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use tokio::sync::Mutex;

use crate::context::Context;
use crate::stacks::StackManager;

/// State that lasts from one request to the next.
pub(crate) struct Rest {
    context: Arc<Context>,
    stacks: Arc<StackManager>,
    events: events::EventLog,
    keys: idempotency::Answers,
    /// Held from the check of `If-Match` to the end of the change.
    changing: Mutex<()>,
}

impl Rest {
    pub(crate) fn new(stacks: Arc<StackManager>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(&stacks.context),
            stacks,
            events: events::EventLog::default(),
            keys: idempotency::Answers::default(),
            changing: Mutex::default(),
        })
    }

    /// Adds the routes of this module, and puts the gate in front of all.
    pub(crate) fn guard(self: &Arc<Self>, routes: Router) -> Router {
        Router::new()
            .route("/v1/openapi.json", get(openapi::serve))
            .route("/v1/events", get(events::follow))
            .with_state(Arc::clone(self))
            .merge(routes)
            .layer(axum::middleware::from_fn_with_state(
                Arc::clone(self),
                gate::gate,
            ))
    }
}
