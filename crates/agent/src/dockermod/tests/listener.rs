//! Tests of the protocol over HTTP: authentication, and malformed requests.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use wharfie_settings::listen::Token;

use super::{Cluster, Healthy, cluster};
use crate::dockermod::DockermodListener;
use crate::dockermod::http::MAX_BODY_BYTES;

const TOKEN: &str = "0123456789abcdef";

fn any_port() -> Option<SocketAddr> {
    Some(([127, 0, 0, 1], 0).into())
}

/// A listener over one healthy node. The second value keeps the store alive.
async fn start_listener(name: &str, token: Option<&str>) -> (DockermodListener, super::TestStore) {
    let Cluster { service, store, .. } = cluster(name, &[Healthy]);
    let listener = DockermodListener::new(service);
    let configured = listener
        .configure(any_port(), token.map(Token::new), None)
        .await;
    configured.unwrap();
    (listener, store)
}

/// Sends a raw request, and returns the status and the body of the answer.
async fn send(listener: &DockermodListener, request: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(listener.address().await.unwrap())
        .await
        .unwrap();
    // The server may close the connection before it has read the whole request.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let status = answer.split(' ').nth(1).map(|s| s.parse().unwrap());
    let body = answer.split_once("\r\n\r\n").map(|(_, b)| b.to_owned());
    (status.unwrap_or(0), body.unwrap_or_default())
}

async fn post(listener: &DockermodListener, headers: &str, body: &str) -> (u16, Value) {
    let request = format!(
        "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {}\r\n{headers}\r\n{body}",
        body.len()
    );
    let (status, body) = send(listener, &request).await;
    (status, serde_json::from_str(&body).unwrap_or_default())
}

fn error(reply: &Value) -> &str {
    assert_eq!(reply["status"], "error", "{reply}");
    reply["message"].as_str().unwrap()
}

#[tokio::test]
async fn curl_requests_are_accepted() {
    let (listener, _store) = start_listener("curl", None).await;
    let kind = "Content-Type: application/x-www-form-urlencoded\r\n";
    let (status, reply) = post(&listener, kind, r#"{"action": "list-containers"}"#).await;
    assert_eq!((status, &reply["statusCode"]), (200, &json!(200)));
    let get = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    let (status, body) = send(&listener, get).await;
    assert_eq!(status, 200);
    assert!(body.starts_with("DockerMod HttpService"), "{body}");
    let elsewhere = get.replace("GET /", "GET /x");
    assert_eq!(send(&listener, &elsewhere).await.0, 404);
    assert_eq!(send(&listener, &get.replace("GET", "PUT")).await.0, 405);
}

#[tokio::test]
async fn malformed_requests_get_one_answer() {
    let (listener, _store) = start_listener("odd", None).await;
    for body in [
        "",
        "{",
        "no",
        r#"{"action": "#,
        "\u{0}",
        &"[".repeat(100_000),
    ] {
        let (status, reply) = post(&listener, "", body).await;
        assert_eq!(status, 400, "{reply}");
        assert!(
            error(&reply).starts_with("the request is not valid JSON:"),
            "{reply}"
        );
    }
    for body in ["[]", "3", "null"] {
        let (status, reply) = post(&listener, "", body).await;
        assert_eq!(
            (status, error(&reply)),
            (400, "the request is not a JSON object")
        );
    }
    let (status, reply) = post(&listener, "", r#"{"action": "dance"}"#).await;
    assert_eq!(
        (status, reply),
        (200, json!({"error": "no such action is supported"}))
    );
    let (status, reply) = post(&listener, "", "{}").await;
    assert_eq!((status, error(&reply)), (200, "action must be specified"));
    let huge = format!(r#"{{"action": "{}"}}"#, "a".repeat(MAX_BODY_BYTES));
    let (status, _) = post(&listener, "", &huge).await;
    // The answer may be lost if the server closes while the client still sends.
    assert!(matches!(status, 413 | 0), "{status}");
    let (status, _) = post(&listener, "", r#"{"action": "list-images"}"#).await;
    assert_eq!(status, 200, "later requests are served");
}

#[tokio::test]
async fn clients_without_the_token_are_refused() {
    let (listener, _store) = start_listener("token", Some(TOKEN)).await;
    let list = r#"{"action": "list-containers"}"#;
    for header in [
        String::new(),
        "Authorization: Bearer 0123456789abcdeg\r\n".to_owned(),
        format!("Authorization: Basic {TOKEN}\r\n"),
        format!("Authorization: {TOKEN}\r\n"),
        "Authorization: Bearer \r\n".to_owned(),
        "Authorization: x\r\n".to_owned(),
    ] {
        let (status, reply) = post(&listener, &header, list).await;
        assert_eq!(status, 401, "{header}");
        assert!(error(&reply).contains("a token is required"));
    }
    let get = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    assert_eq!(send(&listener, get).await.0, 401);
    for scheme in ["Bearer", "bearer"] {
        let header = format!("Authorization: {scheme} {TOKEN}\r\n");
        assert_eq!(post(&listener, &header, list).await.0, 200);
    }
    // A new token takes effect at once, without a new port.
    let other = Token::new("fedcba9876543210");
    listener
        .configure(any_port(), Some(other), None)
        .await
        .unwrap();
    let header = format!("Authorization: Bearer {TOKEN}\r\n");
    assert_eq!(post(&listener, &header, list).await.0, 401);
}

#[tokio::test]
async fn web_pages_are_refused() {
    let (listener, _store) = start_listener("origin", None).await;
    let header = "Origin: http://example.org\r\nContent-Type: text/plain\r\n";
    let (status, reply) = post(&listener, header, r#"{"action": "list-containers"}"#).await;
    assert_eq!(status, 403);
    assert!(error(&reply).contains("web pages"));
}

#[tokio::test]
async fn the_owner_of_a_port_in_use_is_named() {
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let taken = other.local_addr().unwrap();
    let Cluster {
        service,
        store: _store,
        ..
    } = cluster("taken", &[Healthy]);
    let listener = DockermodListener::new(service);
    let failure = listener
        .configure(Some(taken), None, None)
        .await
        .unwrap_err()
        .text();
    let port = format!("dockermod-listen: port {} is already taken: ", taken.port());
    assert!(failure.starts_with(&port), "{failure}");
    let pid = format!("(process {})", std::process::id());
    assert!(failure.contains(&pid), "{failure}");
    assert!(!listener.is_open());
}

#[tokio::test]
async fn the_listener_moves_and_closes() {
    let (listener, _store) = start_listener("moves", None).await;
    let list = r#"{"action": "list-containers"}"#;
    let first = listener.address().await.unwrap();
    // The listener stays where it is if the new address is in use.
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let taken = other.local_addr().unwrap();
    listener
        .configure(Some(taken), None, None)
        .await
        .unwrap_err();
    assert_eq!(listener.address().await, Some(first));
    assert_eq!(post(&listener, "", list).await.0, 200);
    // To another port, and then to another address with the same port.
    drop(other);
    listener.configure(Some(taken), None, None).await.unwrap();
    assert_eq!(post(&listener, "", list).await.0, 200);
    let everywhere = SocketAddr::from(([0, 0, 0, 0], taken.port()));
    let token = Some(Token::new(TOKEN));
    listener
        .configure(Some(everywhere), token, None)
        .await
        .unwrap();
    assert_eq!(post(&listener, "", list).await.0, 401);
    listener.configure(None, None, None).await.unwrap();
    assert!(!listener.is_open());
    listener.close().await;
}
