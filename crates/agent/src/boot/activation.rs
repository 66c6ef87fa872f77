//! Keeps the agent from starting an Engine that the administrator has stopped. The agent's connection may activate the
//! Engine's socket only until the Engine has run once since the boot: some hosts start it in no other way.

use wharfie_host::{Engine, Error, never_activate};
use wharfie_settings::Settings;
use wharfie_settings::boot::ENGINE_MARKER;

use super::marker;

/// Connects to the Engine of the settings.
pub(crate) async fn connect_engine(settings: &Settings) -> Result<Engine, Error> {
    let started = marker::read(settings, ENGINE_MARKER);
    if let Some(address) = &started {
        never_activate(address);
    }
    let engine = Engine::connect(settings.engine.as_deref()).await?;
    if started.as_deref() == Some(engine.address()) || !engine.is_socket_activated().await {
        return Ok(engine);
    }
    marker::write(settings, ENGINE_MARKER, engine.address());
    never_activate(engine.address());
    // The first connection does not have that protection.
    Engine::connect(settings.engine.as_deref()).await
}
