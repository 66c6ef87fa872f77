//! The stacks and containers that a client sees.

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use wharfie_access::{Caller, Object, Owners, Principal};

use crate::context::Context;

/// Header of a forwarded request with the client of the first node. It can only hide more.
const ON_BEHALF_OF: &str = "x-wharfie-view";

/// Decides what is left out of an answer.
pub(super) struct View {
    owners: Arc<Owners>,
    /// All of them have to see an object. Without any, nothing is seen.
    viewers: Vec<Arc<Principal>>,
}

impl View {
    pub(super) fn of(context: &Context, request: &Parts) -> Self {
        let caller = request.extensions.get::<Caller>();
        let mut viewers = Vec::from_iter(caller.map(|c| Arc::clone(&c.principal)));
        if let Some(header) = request.headers.get(ON_BEHALF_OF) {
            let json = STANDARD.decode(header).unwrap_or_default();
            match serde_json::from_slice(&json) {
                Ok(client) if !viewers.is_empty() => viewers.push(Arc::new(client)),
                _ => viewers.clear(),
            }
        }
        Self {
            owners: context.access.owners(),
            viewers,
        }
    }

    /// Has another node, for which this one is an admin, leave out the same.
    pub(super) fn pass_on(&self, headers: &mut HeaderMap) {
        let client = self.viewers.first().map(|client| &**client);
        let json = serde_json::to_vec(&client).unwrap_or_default();
        let value = HeaderValue::try_from(STANDARD.encode(json));
        headers.insert(ON_BEHALF_OF, value.unwrap_or(HeaderValue::from_static("")));
    }

    pub(super) fn sees(&self, object: Object<'_>) -> bool {
        let mut viewers = self.viewers.iter();
        !self.viewers.is_empty() && viewers.all(|who| self.owners.sees(who, object))
    }

    pub(super) fn sees_all(&self) -> bool {
        !self.viewers.is_empty() && self.viewers.iter().all(|who| who.is_admin())
    }

    pub(super) fn sees_stack(&self, stack: &str) -> bool {
        self.sees(Object::Stack(stack))
    }

    /// Whether the client sees a container of a stack, or one without a stack that has this owner.
    pub(super) fn sees_container(&self, stack: &str, owner: Option<&str>) -> bool {
        match stack {
            "" => self.sees(Object::Loose(owner)),
            stack => self.sees_stack(stack),
        }
    }
}
