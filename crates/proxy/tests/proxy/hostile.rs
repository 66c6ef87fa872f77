//! Clients that want to exhaust the proxy. Their connections end, and others are served meanwhile.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{DEADLINE, Proxy, Task, config, get, say};

/// The beginning of an HTTP/2 connection, with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// `GET http://a/` as HPACK.
const HEAD: &[u8] = b"\x82\x86\x84\x41\x01a";

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Floods of HTTP/2 frames, with their names.
pub(crate) fn floods() -> [(&'static str, Vec<u8>); 3] {
    let mut resets = Vec::new();
    for stream in (1..).step_by(2).take(5_000) {
        resets.extend(frame(HEADERS, END_STREAM | END_HEADERS, stream, HEAD));
        resets.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    // Fields without indexing: `x: y`.
    let fields = b"\x00\x01x\x01y".repeat(100);
    let head = [
        frame(HEADERS, END_STREAM, 1, HEAD),
        frame(CONTINUATION, 0, 1, &fields).repeat(4_999),
        frame(CONTINUATION, END_HEADERS, 1, &fields),
    ];
    [
        ("5,000 requests, each reset at once", resets),
        ("5,000 CONTINUATION frames", head.concat()),
        (
            "5,000 SETTINGS frames",
            frame(SETTINGS, 0, 0, &[]).repeat(5_000),
        ),
    ]
}

/// Sends frames and a PING. Returns whether the server ends the connection instead of answering the PING.
pub(crate) async fn ends_connection(server: SocketAddr, frames: &[u8]) -> bool {
    let (mut reader, mut writer) = TcpStream::connect(server).await.unwrap().into_split();
    let bytes = [PREFACE, frames, &frame(PING, 0, 0, &[0; 8])].concat();
    let send = async {
        // The server may close the connection before it has everything.
        let _ = writer.write_all(&bytes).await;
        std::future::pending().await
    };
    let receive = async {
        let mut head = [0; 9];
        while reader.read_exact(&mut head).await.is_ok() && head[3] != GOAWAY {
            if head[3] == PING {
                return false;
            }
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let _ = reader.read_exact(&mut vec![0; length as usize]).await;
        }
        true
    };
    tokio::select! {
        never = send => never,
        ended = tokio::time::timeout(DEADLINE, receive) => ended.expect("the server reacts"),
    }
}

#[tokio::test]
async fn floods_of_frames_end_the_connection() {
    let task = Task::start(say("a")).await;
    let proxy = Proxy::start(&config(&[("/", &[&task])]));
    let address = proxy.http_address();
    assert!(!ends_connection(address, &[]).await);
    for (name, frames) in floods() {
        let (ended, other) = tokio::join!(ends_connection(address, &frames), get(&proxy, "/"));
        assert!(ended, "{name}");
        assert!(other.ends_with("a GET /"), "{name}: {other}");
        assert!(get(&proxy, "/").await.ends_with("a GET /"), "{name}");
    }
}

#[tokio::test]
async fn large_http2_heads_are_refused() {
    let task = Task::start(say("a")).await;
    let proxy = Proxy::start(&config(&[("/", &[&task])]));
    let (mut client, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::builder()
        .uri("http://a/")
        .header("x", "y".repeat(100_000));
    let answer = client.send_request(request.body(()).unwrap(), true);
    let status = match answer {
        Ok((answer, _)) => answer.await.map(|a| a.status().as_u16()).unwrap_or(431),
        Err(_) => 431,
    };
    assert_eq!((status, task.connections()), (431, 0));
    assert!(get(&proxy, "/").await.ends_with("a GET /"));
}
