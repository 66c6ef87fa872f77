//! The two secrets of a session.
//!
//! Browsers send a host's cookies to all of its ports, and so also to containers that publish one. The cookie therefore
//! only reads pages, which show no values of variables and no files. Every `POST` also needs the key, which the script keeps
//! in the storage of the dashboard's own port. The cookie is the digest of the key.

use std::sync::Arc;

use axum::http::HeaderMap;
use axum::http::header::{COOKIE, HOST, SET_COOKIE};
use axum::http::uri::Authority;
use axum::response::{IntoResponse, Response};
use maud::html;
use wharfie_access::directory::digest;
use wharfie_access::session::SESSION_LIFETIME_MS;

use crate::params::Params;
use crate::sse::Update;
use crate::{App, PREFIX, html as ui};

/// Header with the key. Pages of other origins cannot send such a header.
pub(crate) const KEY_HEADER: &str = "x-wharfie-key";

/// The other end of a connection.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Its address.
    pub address: Arc<str>,
    /// Whether the connection has TLS.
    pub has_tls: bool,
}

/// The proof with which a browser logs in.
pub enum Credentials {
    /// The secret of a one-time link.
    Link(String),
    /// A token of the API.
    Token(String),
    /// A name and a password.
    Password {
        /// Name of the user.
        user: String,
        /// The password.
        password: String,
    },
}

impl Peer {
    /// The name has the port, since several nodes may be forwarded to ports of one host.
    fn cookie_name(&self, headers: &HeaderMap) -> String {
        let port = headers
            .get(HOST)
            .and_then(|host| Authority::try_from(host.as_bytes()).ok()?.port_u16());
        format!(
            "{}wharfie-{}",
            if self.has_tls { "__Secure-" } else { "" },
            port.unwrap_or(0)
        )
    }

    fn cookie<'h>(&self, headers: &'h HeaderMap) -> Option<&'h [u8]> {
        let name = self.cookie_name(headers);
        // Cookies of other programs on this host need not be text.
        let mut pairs = headers
            .get_all(COOKIE)
            .iter()
            .flat_map(|value| value.as_bytes().split(|b| *b == b';'));
        pairs.find_map(|pair| {
            pair.trim_ascii()
                .strip_prefix(name.as_bytes())?
                .strip_prefix(b"=")
        })
    }

    /// The digest of a request's cookie, by which the store knows its session.
    #[must_use]
    pub fn session_digest(&self, headers: &HeaderMap) -> Option<String> {
        self.cookie(headers).map(digest)
    }

    /// Whether a request has the key of its cookie.
    pub(crate) fn has_key(&self, headers: &HeaderMap) -> bool {
        let both = headers.get(KEY_HEADER).zip(self.cookie(headers));
        both.is_some_and(|(key, cookie)| digest(key.as_bytes()).as_bytes() == cookie)
    }

    fn set_cookie(&self, headers: &HeaderMap, value: &str, seconds: i64) -> String {
        let secure = if self.has_tls { "; Secure" } else { "" };
        format!(
            "{}={value}; Path={PREFIX}; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}",
            self.cookie_name(headers)
        )
    }
}

pub(crate) async fn log_in(app: &App, peer: &Peer, headers: &HeaderMap, form: &Params) -> Response {
    let credentials = match (form.get("link"), form.get("token").trim()) {
        ("", "") => Credentials::Password {
            user: form.get("user").trim().to_lowercase(),
            password: form.get("password").to_owned(),
        },
        ("", token) => Credentials::Token(token.to_owned()),
        (link, _) => Credentials::Link(link.to_owned()),
    };
    let key = digest(&rand::random::<[u8; 32]>());
    let cookie = digest(key.as_bytes());
    match app
        .agent
        .log_in(
            credentials,
            digest(cookie.as_bytes()),
            Arc::clone(&peer.address),
        )
        .await
    {
        Ok(()) => (
            [(
                SET_COOKIE,
                peer.set_cookie(headers, &cookie, SESSION_LIFETIME_MS / 1000),
            )],
            Update::Key(key),
        )
            .into_response(),
        Err(failure) => {
            Update::Patch(html! { div #login-error role="alert" { (ui::failure(&failure)) } })
                .into_response()
        }
    }
}

pub(crate) async fn log_out(app: &App, peer: &Peer, headers: &HeaderMap) -> Response {
    match app
        .agent
        .log_out(peer.session_digest(headers).unwrap_or_default())
        .await
    {
        Ok(()) => (
            [(SET_COOKIE, peer.set_cookie(headers, "", 0))],
            Update::Key(String::new()),
        )
            .into_response(),
        Err(failure) => Update::failure(&failure).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_cookie_does_not_give_away_its_key() {
        let peer = Peer {
            address: "".into(),
            has_tls: false,
        };
        let cookie = digest(b"key");
        let has_key = |key: &str| {
            let all = [
                b"wharfie-7702=\xff; wharfie-7701=",
                cookie.as_bytes(),
                b"; other=1",
            ]
            .concat();
            let mut headers = HeaderMap::new();
            headers.insert(COOKIE, HeaderValue::from_bytes(&all).unwrap());
            headers.insert(HOST, HeaderValue::from_static("127.0.0.1:7701"));
            headers.insert(KEY_HEADER, key.parse().unwrap());
            assert_eq!(
                peer.session_digest(&headers),
                Some(digest(cookie.as_bytes()))
            );
            peer.has_key(&headers)
        };
        assert_eq!(
            [has_key("key"), has_key(&cookie), has_key("")],
            [true, false, false]
        );
    }
}
