//! Requests for sleeping services wait until the agent has started them.

use std::sync::Arc;
use std::time::Duration;

use wharfie_core::ingress::sleep::WAKE_TIMEOUT;

use crate::route::ActiveRoute;
use crate::state::{Shared, State};
use crate::upstream;

/// Longest wait of a request. The agent gives up earlier, unless it is away.
const HOLD_TIMEOUT: Duration = WAKE_TIMEOUT.saturating_add(Duration::from_secs(30));
/// How often a waiting request reminds the agent, which may be restarting.
const REMIND_INTERVAL: Duration = Duration::from_secs(1);
/// How often unused connections to services that may sleep are closed.
const CLOSE_INTERVAL: Duration = Duration::from_secs(1);

/// Wakes the services of a route, and returns the route with their tasks. `None` if they are awake, if the route
/// changes meanwhile, or if they take too long.
pub(crate) async fn wake(state: &State, route: &ActiveRoute) -> Option<Arc<ActiveRoute>> {
    state.held(route).next()?;
    // The box keeps the futures of all other requests small.
    Box::pin(tokio::time::timeout(HOLD_TIMEOUT, wait(state, route)))
        .await
        .ok()?
}

async fn wait(first: &State, route: &ActiveRoute) -> Option<Arc<ActiveRoute>> {
    let mut latest = first.latest.subscribe();
    loop {
        let newer = latest.borrow_and_update().upgrade();
        let state = newer.as_deref().unwrap_or(first);
        let held: Vec<_> = state.held(route).collect();
        if held.is_empty() {
            return state.same_route(route);
        }
        for request in held {
            // The next round repeats a request that fails.
            let _ = tokio::time::timeout(REMIND_INTERVAL, request.open()).await;
        }
        let _ = tokio::time::timeout(REMIND_INTERVAL, latest.changed()).await;
    }
}

/// Closes this thread's unused connections to services that may sleep: an open connection keeps a service awake.
pub(crate) async fn close_unused(shared: Arc<Shared>) {
    loop {
        shared.until(|state| !state.sleepers.is_empty()).await;
        tokio::time::sleep(CLOSE_INTERVAL).await;
        upstream::close_unused(&shared.state().sleepers);
    }
}
