//! Users and their credentials, and the listeners at which they log in: HTTPS, Docker's API over TLS, and restricted
//! sockets. What a user may do is decided in `wharfie-access`.

mod attempts;
mod audit;
mod credentials;
mod listeners;
mod logins;
mod session;
mod tls;
mod users;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::routing::{delete, get, post, put};
use tokio::sync::Notify;

use crate::context::Context;
use crate::ingress::CertificateManager;

pub(crate) use listeners::{Apis, listen};
pub(crate) use session::{Guesses, bearer};

/// Users, and the listeners for them.
pub(crate) struct AccessManager {
    context: Arc<Context>,
    certificates: Arc<CertificateManager>,
    tls: tls::Configs,
    guesses: Guesses,
    attempts: logins::PasswordAttempts,
    /// Why listeners cannot be opened, by listener.
    faults: Mutex<BTreeMap<listeners::Place, String>>,
    /// Signalled when the listeners follow the latest state.
    settled: Notify,
}

impl AccessManager {
    pub(crate) fn new(context: Arc<Context>, certificates: Arc<CertificateManager>) -> Arc<Self> {
        Arc::new(Self {
            context,
            certificates,
            tls: tls::Configs::default(),
            guesses: Guesses::default(),
            attempts: logins::PasswordAttempts::default(),
            faults: Mutex::default(),
            settled: Notify::new(),
        })
    }

    /// Why listeners cannot be opened, for `status`.
    pub(crate) fn faults(&self) -> Vec<String> {
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        faults.values().cloned().collect()
    }
}

/// The routes.
pub(crate) fn routes(manager: &Arc<AccessManager>) -> Router {
    Router::new()
        .route("/v1/whoami", get(users::whoami))
        .route("/v1/users", get(users::list).post(users::add))
        .route(
            "/v1/users/{name}",
            get(users::show).post(users::change).delete(users::remove),
        )
        .route("/v1/users/{name}/password", put(logins::set_password))
        .route(
            "/v1/sessions",
            post(logins::create_link).delete(logins::end_all),
        )
        .route("/v1/owners", get(users::list_owners))
        .route(
            "/v1/owners/{name}",
            get(users::show_owner).post(users::change_owner),
        )
        .route(
            "/v1/tokens",
            get(credentials::list).post(credentials::issue),
        )
        .route("/v1/tokens/{id}", delete(credentials::revoke))
        .route("/v1/sockets", get(credentials::list_sockets))
        .route(
            "/v1/sockets/{name}",
            put(credentials::put_socket).delete(credentials::remove_socket),
        )
        .route("/v1/audit", get(audit::of_cluster))
        .route(audit::LOCAL_PATH, post(audit::of_node))
        .with_state(Arc::clone(manager))
}

type Manager = axum::extract::State<Arc<AccessManager>>;

/// The answer for an object that does not exist. `what` is also the command that lists its kind.
fn not_found(what: &str, name: &str) -> axum::response::Response {
    let failure = wharfie_api::failure::Failure::failed(format!("there is no {what} {name}"));
    let failure = failure.help(format!("`wharfie {what} ls` lists them"));
    crate::handler::error_response(axum::http::StatusCode::NOT_FOUND, failure)
}
