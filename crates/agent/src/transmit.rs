//! Hands a notification to its receiver: by mail, by HTTP, or to a command.

use std::process::Stdio;
use std::time::Duration;

use axum::http::header::{CONTENT_TYPE, USER_AGENT};
use axum::http::{Method, Request};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use wharfie_core::notifications::{
    Destination, Encryption, Endpoint, HttpCall, Mail, Message, Refusal,
};
use wharfie_spawn::spawn_blocking;
use wharfie_time::now;

use crate::http_client::{self, AnyError, Reach};

/// Time for one delivery.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// Limit of the text of a mail. It also fits into one environment variable.
const MAX_TEXT_BYTES: usize = 60_000;
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// Delivers a message from the node with a name.
pub(crate) async fn deliver(
    to: &Destination,
    reach: Reach,
    message: &Message,
    node: &str,
) -> Result<(), Refusal> {
    let delivered = async {
        match to {
            Destination::Http(endpoint) => {
                for call in endpoint.calls(message, node, now()) {
                    request(endpoint, call, reach).await?;
                }
                Ok(())
            }
            Destination::Mail(mail) => send_mail(mail, reach, message, node)
                .await
                .map_err(Refusal::new),
            Destination::Command(command) => {
                let (event, subject) = message.event();
                let text = message.text(MAX_TEXT_BYTES);
                run(command, event, &subject, &text)
                    .await
                    .map_err(Refusal::new)
            }
        }
    };
    let late = || Refusal::new(format!("no answer within {} s", DELIVERY_TIMEOUT.as_secs()));
    tokio::time::timeout(DELIVERY_TIMEOUT, delivered)
        .await
        .map_err(|_| late())?
}

async fn request(endpoint: &Endpoint, call: HttpCall, reach: Reach) -> Result<(), Refusal> {
    let is_tls = call.url.starts_with("https:");
    let tls = is_tls
        .then(|| http_client::connector(Vec::new()))
        .transpose();
    let mut request = Request::builder()
        .uri(call.url)
        .header(USER_AGENT, concat!("wharfie/", env!("CARGO_PKG_VERSION")))
        .extension(reach);
    if let Some((name, value)) = call.login {
        request = request.header(name, value);
    }
    if call.body.is_some() {
        request = request
            .method(Method::POST)
            .header(CONTENT_TYPE, "application/json");
    }
    let body = call.body.map(|body| body.to_string()).unwrap_or_default();
    let request = request
        .body(Full::new(Bytes::from(body)))
        .map_err(Refusal::new)?;
    let response = http_client::send(tls.map_err(Refusal::new)?, request).await;
    let (head, body) = response.map_err(Refusal::new)?.into_parts();
    let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await.ok();
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    let judged = endpoint.judge(head.status.as_u16(), &body, now());
    judged.map_err(|refusal| Refusal {
        retry_at: refusal
            .retry_at
            .max(http_client::retry_at(&head.headers, now())),
        ..refusal
    })
}

fn compose_mail(mail: &Mail, message: &Message, node: &str) -> Result<lettre::Message, AnyError> {
    let address = |text: &str| {
        let parsed = text.parse::<lettre::Address>();
        parsed.map_err(|e| format!("{text:?} is no mail address: {e}"))
    };
    let from = address(&mail.from)?;
    let id = format!("<{:032x}@{}>", rand::random::<u128>(), from.domain());
    let name = mail.from_name.replace(char::is_control, " ");
    let mut builder = lettre::Message::builder()
        .from(Mailbox::new(Some(name), from))
        .subject(message.title())
        .message_id(Some(id))
        .header(ContentType::TEXT_PLAIN);
    for to in &mail.to {
        builder = builder.to(address(to)?.into());
    }
    let text = message.text(MAX_TEXT_BYTES);
    Ok(builder.body(format!("{text}\n\nSent by node {node}.\n"))?)
}

async fn send_mail(
    mail: &Mail,
    reach: Reach,
    message: &Message,
    node: &str,
) -> Result<(), AnyError> {
    let composed = compose_mail(mail, message, node)?;
    let addresses = http_client::resolve(&mail.host, mail.port, reach).await?;
    // This reads the system's certificates.
    let tls = async || {
        let host = mail.host.clone();
        Ok::<_, AnyError>(spawn_blocking(move || TlsParameters::new(host)).await??)
    };
    let at_once = match mail.encryption {
        Encryption::Tls => Some(tls().await?),
        _ => None,
    };
    let hello = ClientId::Domain(node.to_owned());
    let connected = AsyncSmtpConnection::connect_tokio1(
        &addresses[..],
        Some(CONNECT_TIMEOUT),
        &hello,
        at_once,
        None,
    );
    let mut connection = connected.await?;
    match (mail.encryption, connection.can_starttls()) {
        (Encryption::StartTls | Encryption::IfOffered, true) => {
            connection.starttls(tls().await?, &hello).await?
        }
        (Encryption::StartTls, false) => {
            return Err("the server offers no STARTTLS; `encryption=None` in the URL sends mails and password unencrypted".into());
        }
        _ => {}
    }
    if let Some((user, password)) = mail.login.clone() {
        connection
            .auth(DEFAULT_MECHANISMS, &Credentials::new(user, password))
            .await?;
    }
    connection
        .send(composed.envelope(), &composed.formatted())
        .await?;
    // The server has taken the mail.
    let _ = connection.quit().await;
    Ok(())
}

/// Runs a receiver's command, with the notification in its environment.
pub(crate) async fn run(
    command: &[String],
    event: &str,
    subject: &str,
    text: &str,
) -> Result<(), AnyError> {
    let (program, arguments) = command.split_first().ok_or("the command is empty")?;
    let mut process = tokio::process::Command::new(program);
    process
        .args(arguments)
        .envs([
            ("WHARFIE_EVENT", event),
            ("WHARFIE_SUBJECT", subject),
            ("WHARFIE_TEXT", text),
        ])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .kill_on_drop(true);
    match process
        .status()
        .await
        .map_err(|e| format!("{program}: {e}"))?
    {
        status if status.success() => Ok(()),
        status => Err(format!("{program}: {status}").into()),
    }
}
