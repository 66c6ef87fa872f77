//! The connection to the Engine, and its events.

use std::sync::Arc;

use futures_util::StreamExt;
use tracing::{info, warn};
use wharfie_host::Engine;
use wharfie_settings::Settings;
use wharfie_time::Backoff;

use crate::error::engine_fault;
use crate::stacks::StackManager;

/// Pauses between attempts to connect to the Engine.
const RECONNECT_PAUSES: Backoff = Backoff::from_millis(100, 2_000);

/// Connects to the Engine and forwards its events. Connects again when the connection is lost, as long as the
/// agent runs.
pub(crate) async fn follow_engine(stacks: Arc<StackManager>) {
    let context = Arc::clone(&stacks.context);
    let mut settings = context.settings.subscribe();
    let mut attempts = 0;
    let mut was_away = false;
    let mut last_reason = String::new();
    loop {
        let current = settings.borrow_and_update().clone();
        let host = current.engine.clone();
        match crate::boot::connect_engine(&current).await {
            Ok(engine) => {
                let engine = match settings.borrow().socket.parent() {
                    Some(dir) => engine.with_runtime_dir(dir),
                    None => engine,
                };
                info!(address = engine.address(), api = %engine.api(), "the Engine answers");
                last_reason.clear();
                let began = tokio::time::Instant::now();
                let events = forward_events(&stacks, &engine, was_away);
                let reconfigured = tokio::select! {
                    () = events => false,
                    () = engine_changed(&mut settings, &host) => true,
                };
                let away = engine_fault(wharfie_host::Error::NotRunning {
                    address: engine.address().to_owned(),
                });
                context.set_engine(Err(away));
                was_away = true;
                // An Engine that answers but ends the event stream must not be asked without a pause.
                if began.elapsed() > RECONNECT_PAUSES.longest {
                    attempts = 0;
                } else if !reconfigured {
                    tokio::time::sleep(RECONNECT_PAUSES.next(&mut attempts)).await;
                }
                if reconfigured {
                    info!("the settings name another Engine");
                } else {
                    warn!(
                        "lost the connection to the Engine; containers are checked again when it is back"
                    );
                }
            }
            Err(e) => {
                let reason = e.to_string();
                if reason != last_reason {
                    warn!("{reason}");
                    last_reason = reason;
                }
                context.set_engine(Err(engine_fault(e)));
                tokio::select! {
                    () = tokio::time::sleep(RECONNECT_PAUSES.next(&mut attempts)) => {}
                    () = engine_changed(&mut settings, &host) => {}
                }
            }
        }
    }
}

/// Returns when the settings name another Engine.
async fn engine_changed(
    settings: &mut tokio::sync::watch::Receiver<Settings>,
    host: &Option<String>,
) {
    loop {
        if settings.changed().await.is_err() {
            return std::future::pending().await;
        }
        if settings.borrow_and_update().engine != *host {
            return;
        }
    }
}

/// Forwards events until the connection is lost.
async fn forward_events(stacks: &StackManager, engine: &Engine, was_away: bool) {
    let mut events = std::pin::pin!(engine.watch_events());
    // The stream begins before the first observation, so no event is missed in between.
    stacks.context.set_engine(Ok(engine.clone()));
    stacks.engine_is_back(was_away);
    while let Some(Ok(event)) = events.next().await {
        stacks.happened(&event);
    }
}
