//! HTTP client for servers outside of the cluster. It opens a connection for each request, since there are few.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::{HOST, PROXY_AUTHORIZATION, RETRY_AFTER};
use axum::http::{HeaderMap, HeaderValue, Request, Response, Uri};
use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use wharfie_host::{BoxedStream, http1};

/// Time for a connection to one of the server's addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Verifies servers with these certificates, or else with those of the system.
pub(crate) fn connector(own: Vec<CertificateDer<'static>>) -> Result<TlsConnector, String> {
    let mut store = RootCertStore::empty();
    let all = if own.is_empty() {
        rustls_native_certs::load_native_certs().certs
    } else {
        own
    };
    store.add_parsable_certificates(all);
    if store.is_empty() {
        return Err(
            "this host has no root certificates: install the package ca-certificates".to_owned(),
        );
    }
    let provider = wharfie_proxy::crypto_provider();
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.map_err(|e| e.to_string())?;
    let config = config.with_root_certificates(store).with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// The addresses that a request may go to. As an extension of a request, it limits [`send`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Reach {
    #[default]
    Any,
    /// Not the loopback, and no link-local address, where clouds serve their credentials.
    Remote,
    /// Only over IPv4, and through no proxy, so that the server sees the address of this host's router.
    DirectIpv4,
}

/// The addresses of a server.
pub(crate) async fn resolve(host: &str, port: u16, reach: Reach) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::from_iter(tokio::net::lookup_host((host, port)).await?);
    if reach == Reach::DirectIpv4 {
        addresses.retain(SocketAddr::is_ipv4);
    }
    let is_local = |address: &SocketAddr| match address.ip().to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local(),
    };
    if reach == Reach::Remote && addresses.iter().any(is_local) {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "only admins may use loopback and link-local addresses",
        ));
    }
    Ok(addresses)
}

/// Connects to the first address that answers soon: packets to an IPv6 address may be lost without an error.
async fn connect(host: &str, port: u16, reach: Reach) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the name has no address");
    for address in resolve(host, port, reach).await? {
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last = error,
            Err(_) => last = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last)
}

/// As an extension of a request, takes the place of the agent's `HTTPS_PROXY` and `NO_PROXY`.
#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) url: String,
    pub(crate) exceptions: String,
}

/// The proxy for a URL, if there is one.
fn proxy_for(uri: &Uri, host: &str, own: Option<&Proxy>) -> Result<Option<Intercept>, AnyError> {
    if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        return Ok(None);
    }
    let matcher = match own {
        Some(proxy) => Matcher::builder()
            .https(&proxy.url)
            .no(&proxy.exceptions)
            .build_strict()?,
        None => Matcher::from_env(),
    };
    Ok(matcher.intercept(uri))
}

/// Has a proxy connect to `host:port` (RFC 9110 section 9.3.6).
async fn tunnel(proxy: &Intercept, server: &str) -> Result<BoxedStream, AnyError> {
    let uri = proxy.uri();
    let (Some("http"), Some(host)) = (uri.scheme_str(), uri.host()) else {
        return Err("it is not an http:// URL".into());
    };
    let stream = connect(
        host.trim_matches(['[', ']']),
        uri.port_u16().unwrap_or(80),
        Reach::Any,
    )
    .await?;
    let mut request = Request::connect(server)
        .header(HOST, server)
        .body(http_body_util::Empty::new())?;
    request.headers_mut().extend(
        proxy
            .basic_auth()
            .map(|login| (PROXY_AUTHORIZATION, login.clone())),
    );
    let response = http1::send(Box::new(stream), request).await?;
    if !response.status().is_success() {
        return Err(format!("it answers {}", response.status()).into());
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
}

/// The time before which a server wants no further request (RFC 9110 section 10.2.3).
pub(crate) fn retry_at(
    headers: &HeaderMap,
    now: wharfie_time::Millis,
) -> Option<wharfie_time::Millis> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let date = || {
        Some(
            jiff::fmt::rfc2822::DateTimeParser::new()
                .parse_timestamp(text)
                .ok()?
                .as_millisecond(),
        )
    };
    text.parse::<u32>()
        .ok()
        .map(|seconds| now + i64::from(seconds) * 1_000)
        .or_else(date)
}

/// The answer of a plain HTTP server reads as a damaged record of TLS.
fn explain_handshake(error: std::io::Error) -> std::io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            std::io::Error::other("the server does not speak HTTPS at that port")
        }
        _ => error,
    }
}

/// Sends a request to the server in its URL, over TLS if there is a connector.
pub(crate) async fn send<B>(
    tls: Option<TlsConnector>,
    mut request: Request<B>,
) -> Result<Response<Incoming>, AnyError>
where
    B: Body<Data = Bytes, Error: Into<AnyError>> + Send + 'static,
{
    let uri = request.uri().clone();
    let authority = uri.authority().ok_or("the URL has no host")?;
    let host = authority.host().trim_matches(['[', ']']).to_owned();
    let port = authority
        .port_u16()
        .unwrap_or(if tls.is_some() { 443 } else { 80 });
    let reach = request.extensions().get().copied().unwrap_or_default();
    let proxy = if tls.is_some() && reach != Reach::DirectIpv4 {
        proxy_for(&uri, &host, request.extensions().get())?
    } else {
        None
    };
    let stream: BoxedStream = match proxy {
        Some(proxy) => {
            // The proxy may know names that this host does not.
            if reach == Reach::Remote
                && let Err(refusal) = resolve(&host, port, reach).await
                && refusal.kind() == io::ErrorKind::PermissionDenied
            {
                return Err(refusal.into());
            }
            let opened = tunnel(&proxy, &format!("{}:{port}", authority.host())).await;
            opened.map_err(|why| format!("the proxy in HTTPS_PROXY fails: {why}"))?
        }
        None => Box::new(connect(&host, port, reach).await?),
    };
    let stream: BoxedStream = match tls {
        Some(tls) => {
            let connected = tls.connect(ServerName::try_from(host)?, stream).await;
            Box::new(connected.map_err(explain_handshake)?)
        }
        None => stream,
    };
    let without_user = authority.as_str().rsplit('@').next().unwrap_or_default();
    request
        .headers_mut()
        .insert(HOST, HeaderValue::from_str(without_user)?);
    *request.uri_mut() = uri
        .path_and_query()
        .cloned()
        .map_or(Uri::from_static("/"), Uri::from);
    Ok(http1::send(stream, request).await?)
}
