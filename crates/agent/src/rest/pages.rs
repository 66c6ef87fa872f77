//! Pages of lists, for clients that ask with `limit` or `offset`.

use axum::extract::Query;
use axum::http::header::LINK;
use axum::http::{HeaderMap, HeaderValue, Uri};
use serde_json::Value;
use wharfie_api::common::PageQuery;

use crate::error::AgentError;

/// A part of a list.
pub(super) struct Page {
    path: String,
    limit: usize,
    offset: usize,
}

impl Page {
    /// The page that a request asks for. `None` for the whole list.
    pub(super) fn of(uri: &Uri) -> Result<Option<Self>, AgentError> {
        let Query(PageQuery { limit, offset }) = Query::try_from_uri(uri).map_err(|_| {
            AgentError::invalid(
                "`limit` must be a single integer of at least 1, and `offset` one of at least 0",
            )
        })?;
        Ok((limit.is_some() || offset.is_some()).then(|| Self {
            path: uri.path().to_owned(),
            limit: limit.map_or(usize::MAX, |limit| limit.get() as usize),
            offset: offset.unwrap_or(0) as usize,
        }))
    }

    /// Cuts the page out of a list, and says in the headers what else there is (RFC 8288).
    pub(super) fn apply(&self, list: &mut Value, headers: &mut HeaderMap) {
        let Value::Array(items) = list else {
            return;
        };
        headers.insert("x-total-count", items.len().into());
        items.drain(..self.offset.min(items.len()));
        if items.len() > self.limit {
            items.truncate(self.limit);
            let next = format!(
                "<{}?limit={}&offset={}>; rel=\"next\"",
                self.path,
                self.limit,
                self.offset + self.limit
            );
            headers.extend(HeaderValue::try_from(next).ok().map(|next| (LINK, next)));
        }
    }
}
