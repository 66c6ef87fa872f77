//! Ambassadors in the agent's HTTP API: `/v1/ambassadors`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use serde_json::json;
use wharfie_api::routes;
use wharfie_core::ingress::ambassador::{AMBASSADOR, Ambassador, check_added};

use super::Ambassadors;
use crate::error::AgentError;
use crate::handler::{Routes, reply};
use crate::json::Json;
use crate::kinds::INGRESS;

pub(crate) fn routes(ambassadors: &Arc<Ambassadors>) -> Router {
    Routes::new(ambassadors)
        .serve(routes::AMBASSADOR_LS, list)
        .serve(routes::AMBASSADOR_SET, set)
        .serve(routes::AMBASSADOR_RM, remove)
        .into_router()
}

async fn list(State(ambassadors): State<Arc<Ambassadors>>) -> Json<BTreeMap<String, Ambassador>> {
    Json(ambassadors.all())
}

async fn set(
    State(ambassadors): State<Arc<Ambassadors>>,
    Path(name): Path<String>,
    Json(new): Json<Ambassador>,
) -> Response {
    reply(ambassadors.set(&name, &new).await)
}

async fn remove(State(ambassadors): State<Arc<Ambassadors>>, Path(name): Path<String>) -> Response {
    reply(ambassadors.remove(&name).await)
}

impl Ambassadors {
    /// Adds an ambassador, or leads it somewhere else.
    async fn set(&self, name: &str, new: &Ambassador) -> Result<(), AgentError> {
        new.check_form()?;
        self.check_remote_nodes(new)?;
        let (stacks, proxy) = (self.context.cache.stacks(), self.context.ingress_settings());
        let stacks = stacks.values().map(|e| &*e.stack);
        check_added(name, new, self.all(), stacks, proxy.as_ref())?;
        self.context.check_ports(self.new_ports([new])).await?;
        let put = INGRESS.put(format!("{AMBASSADOR}{name}"), &json!(new));
        self.context.put_everywhere(put, "ambassador").await
    }

    async fn remove(&self, name: &str) -> Result<(), AgentError> {
        if !self.added().contains_key(name) {
            return Err(AgentError::failed(format!("there is no ambassador {name}"))
                .help("`wharfie ambassador ls` lists them"));
        }
        let delete = INGRESS.delete(format!("{AMBASSADOR}{name}"));
        self.context.put_everywhere(delete, "ambassador rm").await
    }
}
