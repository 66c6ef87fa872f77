//! The proxy between real connections.

#![allow(clippy::unwrap_used)]

mod clients;
mod hostile;
mod http3;
mod idle;
mod logins;
mod malformed;
mod peers;
mod quotas;
mod responses;
mod streams;
mod support;
mod take_over;

use bytes::Bytes;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wharfie_core::ingress::{AccessLog, Filter, Protocol, Rule};

use support::{Proxy, Task, config, echo, get, route, say};

/// Sends a request and reads until the server closes the connection.
async fn talk(proxy: &Proxy, request: &str) -> String {
    let mut stream = proxy.connect().await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn each_path_leads_to_its_service() {
    let (balance, sales) = (
        Task::start(say("balance")).await,
        Task::start(say("sales")).await,
    );
    let mut config = config(&[
        ("/balance", &[&balance]),
        ("/sales", &[&sales]),
        ("/orders", &[]),
    ]);
    config.routes[1].filters = vec![Filter::StripPrefix(vec!["/sales".to_owned()])];
    let proxy = Proxy::start(&config);
    assert!(
        get(&proxy, "/balance")
            .await
            .ends_with("balance GET /balance")
    );
    assert!(
        get(&proxy, "/sales/2026?all")
            .await
            .ends_with("sales GET /2026?all")
    );
    assert!(get(&proxy, "/balanced").await.starts_with("HTTP/1.1 404 "));
    let starting = get(&proxy, "/orders").await.to_lowercase();
    assert!(starting.starts_with("http/1.1 503 ") && starting.contains("retry-after: 2"));
}

#[tokio::test]
async fn an_earlier_version_gets_only_the_requests_that_the_tasks_fail() {
    let (old, new) = (Task::start(say("old")).await, Task::start(say("new")).await);
    let mut crashed = Vec::new();
    for _ in 0..4 {
        crashed.push(Task::start(|_| async {}).await);
    }
    let crashed = Vec::from_iter(&crashed);
    let cases = [
        (&[&new][..], "new"),
        (&crashed[..1], "old"),
        (&crashed, "old"),
    ];
    for (tasks, version) in cases {
        let fallbacks = config(&[("/", &[&old])]).services;
        let proxy = Proxy::start(&wharfie_proxy::Config {
            fallbacks,
            ..config(&[("/", tasks)])
        });
        for _ in 0..3 {
            let answer = get(&proxy, "/").await;
            assert!(answer.ends_with(&format!("{version} GET /")), "{answer}");
        }
    }
}

#[tokio::test]
async fn a_connection_serves_many_requests() {
    let task = Task::start(say("a")).await;
    let proxy = Proxy::start(&config(&[("/", &[&task])]));
    let mut stream = proxy.connect().await;
    // All at once, with a body between them.
    let requests = "GET /1 HTTP/1.1\r\nHost: a\r\n\r\nPOST /2 HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc\
        HEAD /3 HTTP/1.1\r\nHost: a\r\n\r\nGET /4 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut answers = String::new();
    stream.read_to_string(&mut answers).await.unwrap();
    for path in ["a GET /1", "a POST /2", "a GET /4"] {
        assert!(answers.contains(path), "{answers}");
    }
    assert_eq!(answers.matches("HTTP/1.1 200 OK").count(), 4);
    assert!(!answers.contains("/3"), "HEAD has no body");
    assert_eq!(
        task.connections(),
        1,
        "the connection to the task is used again"
    );
}

#[tokio::test]
async fn tasks_learn_about_the_client_from_the_proxy_alone() {
    let task = Task::start(echo()).await;
    let mut config = config(&[("/", &[&task])]);
    let proxy = Proxy::start(&config);
    let request = "GET / HTTP/1.1\r\nHost: A.org\r\nX-Forwarded-For: 192.0.2.9\r\nX-Real-IP: 192.0.2.9\r\n\
        Connection: close, X-Secret\r\nX-Secret: 1\r\nTE: trailers\r\n\r\n";
    let seen = talk(&proxy, request).await;
    assert!(seen.contains("X-Forwarded-For: 127.0.0.1\r\n"), "{seen}");
    assert!(seen.contains("X-Forwarded-Host: a.org\r\n") && seen.contains("Host: a.org\r\n"));
    for gone in ["192.0.2.9", "X-Secret", "TE:"] {
        assert!(!seen.contains(gone), "{gone}: {seen}");
    }
    config.settings.trusted = vec!["127.0.0.0/8".parse().unwrap()];
    proxy.configure(&config);
    let seen = talk(&proxy, request).await;
    assert!(
        seen.contains("X-Forwarded-For: 192.0.2.9, 127.0.0.1\r\n"),
        "{seen}"
    );
}

#[tokio::test]
async fn the_log_has_the_address_and_scheme_that_a_trusted_proxy_tells() {
    let task = Task::start(say("a")).await;
    let mut config = config(&[("/", &[&task])]);
    let log = std::env::temp_dir().join(format!("wharfie-access-{}.log", std::process::id()));
    config.log = log.clone();
    config.settings.access_log = AccessLog::Json;
    config.settings.trusted = vec!["127.0.0.0/8".parse().unwrap()];
    let proxy = Proxy::start(&config);
    let request = "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.9\r\nX-Forwarded-Proto: https\r\n\
        Connection: close\r\n\r\n";
    assert!(talk(&proxy, request).await.ends_with("a GET /"));
    let line = support::take_log(&log).await;
    assert!(line.contains(r#""scheme":"https""#), "{line}");
    assert!(line.contains(r#""client":"192.0.2.9""#), "{line}");
}

#[tokio::test]
async fn a_new_configuration_gives_nobody_new_requests() {
    let task = Task::start(say("a")).await;
    let mut config = config(&[("/a", &[&task]), ("/b", &[&task])]);
    for route in &mut config.routes {
        // A service with several paths has several routes with its name.
        route.name = "shop/web".to_owned();
        route.filters = vec![Filter::RateLimit {
            average: 1,
            period_ms: 3_600_000,
            burst: 1,
        }];
    }
    let proxy = Proxy::start(&config);
    for path in ["/a", "/b"] {
        assert!(get(&proxy, path).await.starts_with("HTTP/1.1 200 "));
    }
    config.settings.http = 81;
    proxy.configure(&config);
    for path in ["/a", "/b"] {
        assert!(get(&proxy, path).await.starts_with("HTTP/1.1 429 "));
    }
}

#[tokio::test]
async fn large_bodies_are_streamed() {
    let task = Task::start(echo()).await;
    let proxy = Proxy::start(&config(&[("/", &[&task])]));
    let body = "0123456789abcdef".repeat(300_000);
    let sized = format!("Content-Length: {}\r\n\r\n{body}", body.len());
    let (first, second) = body.split_at(1_234_567);
    let chunked = format!(
        "Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{first}\r\n{:X}\r\n{second}\r\n0\r\n\r\n",
        first.len(),
        second.len()
    );
    for request in [sized, chunked] {
        let request = format!("POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{request}");
        let mut stream = proxy.connect().await;
        let (mut reader, mut writer) = stream.split();
        let mut answer = Vec::new();
        let (sent, read) = tokio::join!(
            writer.write_all(request.as_bytes()),
            reader.read_to_end(&mut answer)
        );
        sent.unwrap();
        read.unwrap();
        // The task sends everything back in chunks.
        let digits = |text: &[u8]| text.iter().filter(|b| b.is_ascii_hexdigit()).count();
        assert!(
            digits(&answer) >= body.len(),
            "{} of {}",
            digits(&answer),
            body.len()
        );
    }
}

#[tokio::test]
async fn the_rest_of_a_refused_upload_is_no_request() {
    let task = Task::start(|mut stream: TcpStream| async move {
        let _ = stream.read(&mut [0; 4_096]).await;
        let answer = "HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n";
        let _ = stream.write_all(answer.as_bytes()).await;
    })
    .await;
    let mut config = config(&[("/", &[&task])]);
    let proxy = Proxy::start(&config);
    let body = "GET /next HTTP/1.1\r\nHost: a\r\n\r\n".repeat(100_000);
    let upload = async |framing: String| {
        // The last request is one, if the connection still exists then.
        let last = "GET /last HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        let request = format!("POST / HTTP/1.1\r\nHost: a\r\n{framing}{last}");
        let mut stream = proxy.connect().await;
        let (mut reader, mut writer) = stream.split();
        let mut answers = Vec::new();
        let _ = tokio::join!(
            writer.write_all(request.as_bytes()),
            reader.read_to_end(&mut answers)
        );
        String::from_utf8(answers).unwrap()
    };
    let answers = upload(format!("Content-Length: {}\r\n\r\n{body}", body.len())).await;
    let count = answers.matches("HTTP/1.1 ").count();
    assert!((1..=2).contains(&count), "{answers}");
    assert!(task.connections() <= 2);
    // The proxy has a limit too, also if the size is not known before.
    config.routes[0].filters = vec![Filter::MaxBody(1_000)];
    config.services.values_mut().for_each(Vec::clear);
    let echo = Task::start(echo()).await;
    config.services.insert("/".to_owned(), vec![echo.address()]);
    proxy.configure(&config);
    let chunk = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
    let answers = upload(format!("Transfer-Encoding: chunked\r\n\r\n{chunk}")).await;
    assert!(!answers.contains("GET /next"), "the body must not arrive");
}

#[tokio::test]
async fn a_task_that_is_gone_costs_no_request() {
    let (gone, here) = (
        Task::start(say("gone")).await,
        Task::start(say("here")).await,
    );
    let mut config = config(&[("/", &[&gone, &here])]);
    config.services.values_mut().for_each(|all| all.sort());
    let proxy = Proxy::start(&config);
    gone.stop().await;
    for _ in 0..10 {
        assert!(get(&proxy, "/").await.ends_with("here GET /"));
    }
    here.stop().await;
    assert!(get(&proxy, "/").await.starts_with("HTTP/1.1 502 "));
}

#[tokio::test]
async fn interim_responses_are_passed_on() {
    let task = Task::start(|mut stream: TcpStream| async move {
        let mut head = [0; 4_096];
        let count = stream.read(&mut head).await.unwrap();
        assert!(String::from_utf8_lossy(&head[..count]).contains("100-continue"));
        let hints =
            "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n";
        stream.write_all(hints.as_bytes()).await.unwrap();
        let mut body = [0; 5];
        stream.read_exact(&mut body).await.unwrap();
        let answer = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n";
        stream.write_all(answer.as_bytes()).await.unwrap();
        stream.write_all(&body).await.unwrap();
    })
    .await;
    let proxy = Proxy::start(&config(&[("/", &[&task])]));
    let mut stream = proxy.connect().await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"100 Continue\r\n\r\n") {
        seen.push(stream.read_u8().await.unwrap());
    }
    assert!(
        String::from_utf8(seen)
            .unwrap()
            .starts_with("HTTP/1.1 103 Early Hints\r\n")
    );
    stream.write_all(b"hello").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(
        answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("hello"),
        "{answer}"
    );
}

/// Opens a connection that switches to a protocol in which each byte is answered.
async fn open_socket(proxy: &Proxy, path: &str) -> TcpStream {
    let mut stream = proxy.connect().await;
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.unwrap());
    }
    assert!(answer.starts_with(b"HTTP/1.1 101 "));
    stream
}

#[tokio::test]
async fn other_protocols_end_only_with_their_route() {
    let task = Task::start(|mut stream: TcpStream| async move {
        let mut head = [0; 4_096];
        let _ = stream.read(&mut head).await.unwrap();
        let answer =
            "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.write_all(answer.as_bytes()).await.unwrap();
        let (mut reader, mut writer) = stream.split();
        let _ = tokio::io::copy(&mut reader, &mut writer).await;
    })
    .await;
    let mut config = config(&[("/a", &[&task]), ("/b", &[&task])]);
    let proxy = Proxy::start(&config);
    let (mut a, mut b) = (
        open_socket(&proxy, "/a").await,
        open_socket(&proxy, "/b").await,
    );
    config.routes.remove(0);
    proxy.configure(&config);
    let mut last = Vec::new();
    a.read_to_end(&mut last).await.unwrap();
    assert_eq!(
        last,
        [0x88, 2, 0x03, 0xe9],
        "a close frame: its route is gone"
    );
    b.write_all(b"x").await.unwrap();
    assert_eq!(b.read_u8().await.unwrap(), b'x');
}

#[tokio::test]
async fn http2_clients_reach_all_tasks() {
    let plain = Task::start(say("plain")).await;
    let grpc = Task::start(support::grpc).await;
    let mut config = config(&[("/plain", &[&plain]), ("/grpc", &[&grpc])]);
    config.routes[1].targets[0].protocol = Protocol::H2c;
    let proxy = Proxy::start(&config);
    let stream = proxy.connect().await;
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    for (path, body, trailer) in [
        ("/plain", "plain GET /plain", None),
        ("/grpc", "hello", Some("0")),
    ] {
        let request = http::Request::builder().uri(format!("http://a{path}"));
        let request = request.method(if path == "/grpc" { "POST" } else { "GET" });
        let (answer, mut stream) = client
            .send_request(request.body(()).unwrap(), false)
            .unwrap();
        stream
            .send_data(Bytes::from_static(b"hello"), true)
            .unwrap();
        let answer = answer.await.unwrap();
        assert_eq!(answer.status(), 200);
        let mut stream = answer.into_body();
        let mut read = Vec::new();
        while let Some(data) = stream.data().await {
            read.extend_from_slice(&data.unwrap());
        }
        assert_eq!(
            String::from_utf8(read).unwrap().replace("POST", "GET"),
            body
        );
        let trailers = stream.trailers().await.unwrap();
        let status = trailers.and_then(|t| Some(t.get("grpc-status")?.to_str().ok()?.to_owned()));
        assert_eq!(status.as_deref(), trailer);
    }
}

#[tokio::test]
async fn certificates_are_chosen_by_name() {
    let task = Task::start(echo()).await;
    let mut config = config(&[("/", &[&task])]);
    let certificate = support::CERTIFICATE.to_owned();
    config.certificates = vec![wharfie_proxy::Certificate {
        chain: certificate.clone(),
        key: certificate,
        challenge: false,
    }];
    let proxy = Proxy::start(&config);
    for name in ["shop.example.org", "a.shop.example.org"] {
        let mut stream = proxy.connect_tls(name, "http/1.1").await.unwrap();
        let request = format!("GET / HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("X-Forwarded-Proto: https"), "{answer}");
    }
    let stream = proxy.connect_tls("shop.example.org", "h2").await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let other = proxy.connect_tls("other.example.org", "http/1.1").await;
    assert!(other.is_err(), "no certificate has this name");
}

#[tokio::test]
async fn certificate_authorities_get_answers_to_their_challenges() {
    let certificate = |pem: &str, challenge| wharfie_proxy::Certificate {
        chain: pem.to_owned(),
        key: pem.to_owned(),
        challenge,
    };
    let mut config = config(&[("/", &[])]);
    let mut answer = route("/", "/");
    answer.rule = Rule::Path("/.well-known/acme-challenge/abc".to_owned());
    answer.targets.clear();
    answer.filters = vec![Filter::Text {
        status: 200,
        text: "abc.def".to_owned(),
    }];
    config.routes.insert(0, answer);
    config.certificates = vec![
        certificate(support::CHALLENGE, true),
        certificate(support::CERTIFICATE, false),
    ];
    let proxy = Proxy::start(&config);
    let answer = get(&proxy, "/.well-known/acme-challenge/abc").await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert!(answer.ends_with("\r\n\r\nabc.def"), "{answer}");

    let mut stream = proxy
        .connect_tls("new.example.org", "acme-tls/1")
        .await
        .unwrap();
    let shown = stream.get_ref().1.peer_certificates().unwrap()[0].clone();
    assert_eq!(
        shown,
        CertificateDer::from_pem_slice(support::CHALLENGE.as_bytes()).unwrap()
    );
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "it ends at once");
    for (name, protocol) in [
        ("shop.example.org", "acme-tls/1"),
        ("new.example.org", "http/1.1"),
    ] {
        let refused = proxy.connect_tls(name, protocol).await;
        assert!(refused.is_err(), "{name} over {protocol}");
    }
    assert!(proxy.connect_tls("shop.example.org", "h2").await.is_ok());
}

#[tokio::test]
async fn sticky_clients_return_to_their_task() {
    let tasks = [Task::start(say("one")).await, Task::start(say("two")).await];
    let mut config = config(&[("/", &[&tasks[0], &tasks[1]])]);
    config.routes[0].sticky = Some(wharfie_core::ingress::Sticky::named("task"));
    let proxy = Proxy::start(&config);
    let first = get(&proxy, "/").await;
    let cookie = first
        .split("set-cookie: ")
        .nth(1)
        .and_then(|c| c.split(';').next())
        .unwrap();
    let name = &first[first.len() - 9..];
    for _ in 0..6 {
        let request = format!(
            "GET / HTTP/1.1\r\nHost: a\r\nCookie: x=1; {cookie}\r\nConnection: close\r\n\r\n"
        );
        let again = talk(&proxy, &request).await;
        assert!(
            again.ends_with(name) && !again.contains("set-cookie"),
            "{again}"
        );
    }
}

#[tokio::test]
async fn a_stalled_client_does_not_delay_others() {
    let task = Task::start(say("a")).await;
    let proxy = Proxy::start(&config(&[("/", &[&task])]));
    let mut slow = proxy.connect().await;
    slow.write_all(b"GET / HTTP/1.1\r\nHos").await.unwrap();
    assert!(get(&proxy, "/").await.ends_with("a GET /"));
}

#[tokio::test]
async fn the_most_specific_of_many_routes_is_found() {
    let (any, one) = (Task::start(say("any")).await, Task::start(say("one")).await);
    let mut config = config(&[("/", &[&any])]);
    config
        .services
        .insert("one".to_owned(), vec![one.address()]);
    let each = (0..10_000).map(|n| route(&format!("/p{n}"), "one"));
    config.routes.splice(0..0, each);
    let proxy = Proxy::start(&config);
    assert!(get(&proxy, "/p9999/x").await.ends_with("one GET /p9999/x"));
    assert!(get(&proxy, "/p10000").await.ends_with("any GET /p10000"));
}
