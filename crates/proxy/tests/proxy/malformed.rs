//! Malformed and unusual HTTP/1 requests: the proxy's answers, and the bytes that reach a task.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::unbounded_channel;

use crate::support::{DEADLINE, Proxy, Task, config, get};
use Expected::{Forwarded, Refused};

/// Follows each case on its connection, and shows whether the server finds the end of the case.
pub(crate) const NEXT: &str = "GET /next HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
const CHUNKS: &str = "5\r\nhello\r\n0\r\n\r\n";

pub(crate) enum Expected {
    /// The client gets this status, and the connection ends.
    Refused(u16),
    /// The task gets a request with this ending.
    Forwarded(&'static str),
}

/// Name, request and result of each case.
#[rustfmt::skip] // a table
pub(crate) fn cases() -> Vec<(&'static str, String, Expected)> {
    let post = |fields: &str, body: &str| format!("POST / HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n{body}");
    let length = |value: &str| post(&format!("Content-Length: {value}"), "hello");
    let coding = |value: &str| post(&format!("Transfer-Encoding: {value}"), CHUNKS);
    let chunks = |body: &str| post("Transfer-Encoding: chunked", body);
    let size = |line: &str| chunks(&format!("{line}\r\nhello\r\n0\r\n\r\n"));
    let trailer = |text: &str| chunks(&format!("5\r\nhello\r\n0\r\n{text}"));
    let field = |text: &str| format!("GET / HTTP/1.1\r\nHost: a\r\n{text}\r\n\r\n");
    let line = |text: &str| format!("{text}\r\nHost: a\r\n\r\n");
    let long = |kilobytes: usize| "y".repeat(kilobytes * 1_000);
    let with_length = || Forwarded("\r\nContent-Length: 5\r\n\r\nhello");
    let in_chunks = || Forwarded("\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n");
    vec![
        ("valid, with a length", length("5"), with_length()),
        ("valid, chunked", chunks(CHUNKS), in_chunks()),

        ("two different lengths", length("5\r\nContent-Length: 6"), Refused(400)),
        ("two equal lengths", length("5\r\nContent-Length: 5"), Refused(400)),
        ("length `5, 5`", length("5, 5"), Refused(400)),
        ("length `+5`", length("+5"), Refused(400)),
        ("length `-5`", length("-5"), Refused(400)),
        ("length `005`", length("005"), with_length()),
        ("empty length", length(""), Refused(400)),
        ("length above 64 bits", length("18446744073709551621"), Refused(400)),
        ("length named in `Connection`", length("5\r\nConnection: content-length"), with_length()),
        ("length and chunked", coding("chunked\r\nContent-Length: 3"), Refused(400)),
        ("chunked twice", coding("chunked\r\nTransfer-Encoding: chunked"), Refused(501)),
        ("coding `chunked, identity`", coding("chunked, identity"), Refused(501)),
        ("coding `xchunked`", coding("xchunked"), Refused(501)),
        ("coding `CHUNKED` after a tab", coding("\tCHUNKED"), in_chunks()),
        ("chunked in HTTP/1.0", chunks(CHUNKS).replace("1.1", "1.0"), Refused(400)),

        ("bare LF after the request line", "GET / HTTP/1.1\nHost: a\r\n\r\n".into(), Refused(400)),
        ("bare LF between fields", field("X: a\nY: b"), Refused(400)),
        ("bare LF ends the head", "GET / HTTP/1.1\r\nHost: a\r\n\n".into(), Refused(400)),
        ("bare LF after a chunk size", chunks("5\nhello\r\n0\r\n\r\n"), Refused(400)),
        ("bare LF in a chunk extension", size("5;a\nb"), Refused(400)),
        ("bare LF after chunk data", chunks("5\r\nhello\n0\r\n\r\n"), Refused(400)),
        ("bare LF ends the chunks", trailer("\n"), Refused(400)),
        ("bare LF ends a trailer", trailer("X: y\r\n\n"), Refused(400)),

        ("chunk size `0x5`", size("0x5"), Refused(400)),
        ("chunk size `-5`", size("-5"), Refused(400)),
        ("space after a chunk size", size("5 "), Refused(400)),
        ("chunk size above 64 bits", size("10000000000000005"), Refused(400)),
        ("chunk longer than its size", size("3"), Refused(400)),
        ("chunk extension", size("5;a=\"b\""), in_chunks()),
        ("length in a trailer", trailer("Content-Length: 9\r\n\r\n"), in_chunks()),
        ("request in place of a trailer", trailer(&line("GET /hidden HTTP/1.1")), Refused(400)),

        ("folded field", field("X: a\r\n b"), Refused(400)),
        ("folded `Transfer-Encoding`", coding("\r\n chunked"), Refused(400)),
        ("space before a colon", post("Content-Length : 5", "hello"), Refused(400)),
        ("field without a colon", field("X"), Refused(400)),
        ("field without a name", field(": a"), Refused(400)),
        ("bare CR in a value", field("X: a\rb"), Refused(400)),
        ("NUL in a value", field("X: a\0b"), Refused(400)),
        ("two hosts", field("Host: b"), Refused(400)),
        ("no host", "GET / HTTP/1.1\r\n\r\n".into(), Refused(400)),
        ("request line of one word", line("nonsense"), Refused(400)),
        ("version `HTTP/3.1`", line("GET / HTTP/3.1"), Refused(505)),

        ("target of 100 kB", line(&format!("GET /{} HTTP/1.1", long(100))), Refused(431)),
        ("field of 100 kB", field(&format!("X: {}", long(100))), Refused(431)),
        ("200 fields", field(&["X: y"; 200].join("\r\n")), Refused(431)),
        ("chunk extension of 20 kB", size(&format!("5;{}", long(20))), Refused(400)),
        ("trailer of 20 kB", trailer(&format!("X: {}\r\n\r\n", long(20))), Refused(400)),
    ]
}

/// Whether a lenient server has a whole request.
fn is_complete(request: &str) -> bool {
    let request = request.to_lowercase();
    let Some((head, body)) = request.split_once("\r\n\r\n") else {
        return false;
    };
    if head.contains("chunked") {
        return format!("\n{body}").contains("\n0\r\n") && body.ends_with("\r\n\r\n");
    }
    let length = head
        .lines()
        .find_map(|l| l.strip_prefix("content-length: ")?.parse().ok());
    body.len() >= length.unwrap_or(0)
}

/// Answers any whole request with 200, so that every refusal is the proxy's. Returns the bytes that arrived.
pub(crate) async fn accept_anything(mut stream: TcpStream) -> String {
    let mut bytes = Vec::with_capacity(4_096);
    while let Ok(1..) = stream.read_buf(&mut bytes).await {
        if is_complete(&String::from_utf8_lossy(&bytes)) {
            let response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            let _ = stream.write_all(response).await;
            break;
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Sends a text. Returns the statuses of the responses, `closes` if there are none, and `waits` if the connection stays.
pub(crate) async fn statuses(server: SocketAddr, text: &str, deadline: Duration) -> String {
    let mut stream = TcpStream::connect(server).await.unwrap();
    // The server may close the connection before it has everything.
    let _ = stream.write_all(text.as_bytes()).await;
    let mut answer = Vec::new();
    let ended = tokio::time::timeout(deadline, stream.read_to_end(&mut answer)).await;
    let answer = String::from_utf8_lossy(&answer);
    let mut found: Vec<&str> = answer
        .lines()
        .filter_map(|l| l.strip_prefix("HTTP/1.")?.get(2..5))
        .collect();
    match ended {
        Err(_) => found.push("waits"),
        Ok(_) if found.is_empty() => found.push("closes"),
        Ok(_) => {}
    }
    found.join(", ")
}

#[tokio::test]
async fn requests_are_refused_or_forwarded_without_ambiguity() {
    for (name, request, expected) in cases() {
        let (record, mut recorded) = unbounded_channel();
        let task = Task::start(move |stream| {
            let record = record.clone();
            async move { record.send(accept_anything(stream).await).unwrap() }
        })
        .await;
        let proxy = Proxy::start(&config(&[("/", &[&task])]));
        let answer = statuses(proxy.http_address(), &(request + NEXT), DEADLINE).await;
        // The task accepts connections in order, so it has counted all of them after this one.
        assert!(get(&proxy, "/other").await.contains(" 200 "), "{name}");
        let mut received = Vec::new();
        for _ in 0..task.connections() {
            let text = tokio::time::timeout(DEADLINE, recorded.recv()).await;
            received.extend(text.expect(name).filter(|t| !t.starts_with("GET /other ")));
        }
        let context = format!("{name}: {received:?}");
        match expected {
            Refused(status) => {
                assert_eq!(answer, status.to_string(), "{context}");
                // Bodies are streamed, so a task may see the chunks before the malformed one.
                for text in received.iter().filter(|text| !text.is_empty()) {
                    let (_, body) = text.split_once("chunked\r\n\r\n").expect(&context);
                    assert!("5\r\nhello\r\n".starts_with(body), "{context}");
                }
            }
            Forwarded(ending) => {
                assert_eq!((&*answer, received.len()), ("200, 200", 2), "{context}");
                let before = received[0]
                    .strip_suffix(ending)
                    .expect(&context)
                    .to_lowercase();
                assert!(!before.contains("content-length"), "{context}");
                assert!(!before.contains("transfer-encoding"), "{context}");
                assert!(received[1].starts_with("GET /next "), "{context}");
            }
        }
    }
}

#[tokio::test]
async fn a_malformed_chunk_leaves_a_begun_request_incomplete() {
    let (accept, mut accepted) = unbounded_channel();
    let task = Task::start(move |stream| {
        accept.send(stream).unwrap();
        async {}
    })
    .await;
    let proxy = Proxy::start(&config(&[("/", &[&task])]));
    let exchange = async {
        let mut client = proxy.connect().await;
        let begin = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n*\r\n";
        client.write_all(begin).await.unwrap();
        let mut upstream = accepted.recv().await.unwrap();
        while upstream.read_u8().await.unwrap() != b'*' {}
        let end = format!("0\r\n\n{NEXT}");
        client.write_all(end.as_bytes()).await.unwrap();
        let (mut rest, mut answer) = (String::new(), String::new());
        upstream.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "\r\n");
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
    };
    tokio::time::timeout(DEADLINE, exchange).await.unwrap();
}
