//! The description of a route. The gate and the OpenAPI document both follow it.

use std::collections::BTreeMap;

use axum::http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::visible::Filter;

/// The parameters in the path of a request, decoded.
pub(super) type Params = BTreeMap<String, String>;

/// Makes the schema of a type.
pub(super) type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// Who may call a route, besides admins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Everybody, without a login.
    Public,
    /// Every user. The answer has only what the user sees.
    Login,
    /// Every operator.
    Operator,
    /// Users who see the stack in the path.
    See,
    /// Operators who own the stack in the path.
    Change,
    /// The same, or any operator for an unused name. The project in the body must be confined.
    Deploy(Payload),
    /// Operators who own the stack, if the version that a rollback would restore is confined.
    Rollout,
    /// Operators who own the stacks of the secrets in the body.
    Secrets,
    /// Operators who own the stack of the project in the body, if that is confined.
    OneOff,
    /// Every operator, unless the copy changes which build an image of other owners is.
    Fetch,
    /// Operators who own the stack of the service in the query.
    Connect,
    /// Every user for the Engine, which is then behind the checks of Docker's API.
    NodeService,
    /// Nobody else.
    Admin,
    /// Nobody else. Nodes call it, and the document leaves it out.
    Node,
}

/// The type of a body that has a project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Payload {
    Request,
    Definition,
    Stack,
}

impl Need {
    /// The weakest role that may succeed; `none` if no login is needed.
    pub(super) fn role(self) -> &'static str {
        match self {
            Self::Public => "none",
            Self::Login | Self::See | Self::NodeService => "viewer",
            Self::Admin | Self::Node => "admin",
            _ => "operator",
        }
    }
}

/// The body of a successful answer.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    Json(MakeSchema),
    /// A JSON array, in pages if the client asks.
    List(MakeSchema),
    /// A stream or text of this media type, with the schema of each of its items.
    Other(&'static str, MakeSchema),
    /// Status 202 without a body.
    Accepted,
    /// The connection becomes a stream of bytes.
    Upgrade,
}

/// The stored object whose revision is the `ETag` of a route.
#[derive(Debug, Clone, Copy)]
pub(super) struct Versioned {
    pub(super) kind: &'static str,
    /// The object's name, before the parameter `name` if the path has one.
    pub(super) prefix: &'static str,
}

/// A method of a path.
pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    /// Name in the audit trail and, with hyphens, in the document.
    pub(super) action: &'static str,
    pub(super) summary: &'static str,
    pub(super) need: Need,
    /// Whether it changes something, and so takes an `Idempotency-Key`.
    pub(super) changes: bool,
    /// Whether the audit trail has its calls. It has all refused ones.
    pub(super) audited: bool,
    pub(super) query: Option<MakeSchema>,
    pub(super) body: Option<MakeSchema>,
    pub(super) answer: Answer,
    pub(super) filter: Option<Filter>,
    pub(super) versioned: Option<Versioned>,
    /// The types of its body and its answer.
    #[cfg(test)]
    pub(super) messages: Vec<super::round_trips::MessageType>,
}

/// A body or an answer. One side writes it, and the other reads it.
pub(super) trait Message: JsonSchema + Serialize + DeserializeOwned {}

impl<T: JsonSchema + Serialize + DeserializeOwned> Message for T {}

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

impl Route {
    /// A route for admins that answers `null`.
    pub(super) fn new(
        method: Method,
        path: &'static str,
        action: &'static str,
        summary: &'static str,
    ) -> Self {
        Self {
            changes: method != Method::GET,
            audited: method != Method::GET,
            method,
            path,
            action,
            summary,
            need: Need::Admin,
            query: None,
            body: None,
            answer: Answer::Json(schema::<()>),
            filter: None,
            versioned: None,
            #[cfg(test)]
            messages: Vec::new(),
        }
    }

    /// Notes a type for the tests.
    #[cfg_attr(not(test), expect(unused_mut))]
    fn with_message<T: Message>(mut self) -> Self {
        #[cfg(test)]
        self.messages
            .push(super::round_trips::MessageType::of::<T>());
        self
    }

    pub(super) fn needs(self, need: Need) -> Self {
        Self { need, ..self }
    }

    /// For every user, with an answer that `filter` reduces to what the user sees.
    pub(super) fn filtered(self, filter: Filter) -> Self {
        let filter = Some(filter);
        Self {
            filter,
            need: Need::Login,
            ..self
        }
    }

    pub(super) fn read_only(self) -> Self {
        Self {
            changes: false,
            audited: false,
            ..self
        }
    }

    pub(super) fn audited(self) -> Self {
        Self {
            audited: true,
            ..self
        }
    }

    pub(super) fn query<T: JsonSchema>(self) -> Self {
        let query: Option<MakeSchema> = Some(T::json_schema);
        Self { query, ..self }
    }

    pub(super) fn body<T: Message>(self) -> Self {
        let body: Option<MakeSchema> = Some(schema::<T>);
        Self { body, ..self }.with_message::<T>()
    }

    pub(super) fn answers<T: Message>(self) -> Self {
        self.answer(Answer::Json(schema::<T>)).with_message::<T>()
    }

    pub(super) fn lists<T: Message>(self) -> Self {
        self.answer(Answer::List(schema::<Vec<T>>))
            .with_message::<T>()
    }

    /// Answers with one JSON message per line.
    pub(super) fn lines<T: Message>(self) -> Self {
        self.streams::<T>("application/x-ndjson")
    }

    pub(super) fn streams<T: Message>(self, media_type: &'static str) -> Self {
        self.answer(Answer::Other(media_type, schema::<T>))
            .with_message::<T>()
    }

    pub(super) fn answer(self, answer: Answer) -> Self {
        Self { answer, ..self }
    }

    pub(super) fn versioned(self, kind: &'static str, prefix: &'static str) -> Self {
        let versioned = Some(Versioned { kind, prefix });
        Self { versioned, ..self }
    }
}
