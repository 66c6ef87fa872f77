//! API for the templates of DockerMod requests: `/v1/templates`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use wharfie_api::routes;
use wharfie_api::template;

use crate::context::Context;
use crate::dockermod::templates::Templates;
use crate::error::AgentError;
use crate::handler::Routes;
use crate::handler::{error_response, reply};
use crate::json::Json;

/// The routes.
pub(crate) fn routes(context: &Arc<Context>) -> Router {
    Routes::new(context)
        .serve(routes::TEMPLATE_LS, list)
        .serve(routes::TEMPLATE_SHOW, show)
        .serve(routes::TEMPLATE_PUT, put)
        .serve(routes::TEMPLATE_RM, remove)
        .into_router()
}

fn templates(context: &Context) -> Templates {
    Templates::new(Arc::clone(&context.replica), Arc::clone(&context.nodes))
}

fn not_found(name: &str) -> Response {
    let failure = AgentError::failed(format!("there is no template {name}"))
        .help("`wharfie template ls` lists them");
    error_response(StatusCode::NOT_FOUND, failure)
}

async fn list(State(context): State<Arc<Context>>) -> Response {
    reply(templates(&context).list().await)
}

async fn show(State(context): State<Arc<Context>>, Path(name): Path<String>) -> Response {
    match templates(&context).get(&name).await {
        Ok(Some(template)) => Json(template).into_response(),
        Ok(None) => not_found(&name),
        Err(failure) => reply::<()>(Err(failure)),
    }
}

async fn put(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    body: String,
) -> Response {
    let body = match template::parse(&body) {
        Ok(body) => body,
        Err(fault) => {
            return reply::<()>(Err(AgentError::invalid(
                fault.of(&format!("template {name}")),
            )));
        }
    };
    match templates(&context).put(&name, body).await {
        Ok(info) => Json(info).into_response(),
        Err(failure) => reply::<()>(Err(failure)),
    }
}

async fn remove(State(context): State<Arc<Context>>, Path(name): Path<String>) -> Response {
    match templates(&context).remove(&name).await {
        Ok(true) => Json(()).into_response(),
        Ok(false) => not_found(&name),
        Err(failure) => reply::<()>(Err(failure)),
    }
}
