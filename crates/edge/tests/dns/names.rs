//! Names of the cluster.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{RData, RecordType};
use proptest::prelude::*;
use tokio::net::UdpSocket;
use wharfie_edge::dns::Limits;

use super::fixture::{
    DB, HOST, TIMEOUT, WEB, addresses, ask, ask_tcp, ask_udp, catalog, question, send_udp, serve,
    serve_with, with_edns,
};

#[tokio::test]
async fn clients_only_resolve_names_on_their_networks() {
    let fixture = serve(&[]).await;
    let answer = ask(WEB, fixture.at, "web", RecordType::A).await;
    assert_eq!(addresses(&answer), [Ipv4Addr::new(127, 77, 0, 2)]);
    let neighbour = Ipv4Addr::new(127, 77, 9, 9);
    let answer = ask(neighbour.into(), fixture.at, "web", RecordType::A).await;
    assert_eq!(addresses(&answer), [Ipv4Addr::new(127, 77, 255, 1)]);
    assert!(answer.metadata.authoritative && answer.metadata.recursion_available);
    assert_eq!(answer.answers[0].ttl, 5);
    let answer = ask(WEB, fixture.at, "Many.SHOP.Internal", RecordType::A).await;
    assert_eq!(addresses(&answer).len(), 3);
    assert_eq!(answer.answers[0].ttl, 0);
    let answer = ask(DB, fixture.at, "db", RecordType::A).await;
    assert_eq!(addresses(&answer), [Ipv4Addr::new(127, 78, 0, 3)]);
    for name in ["db", "db.shop.internal", "1.db.shop"] {
        let answer = ask(WEB, fixture.at, name, RecordType::A).await;
        assert_eq!(
            answer.metadata.response_code,
            ResponseCode::NXDomain,
            "{name}"
        );
        assert!(answer.answers.is_empty());
    }
}

#[tokio::test]
async fn dedicated_sockets_identify_their_client() {
    let fixture = serve(&[]).await;
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let at = udp.local_addr().unwrap();
    let tcp = std::net::TcpListener::bind(at).unwrap();
    udp.set_nonblocking(true).unwrap();
    tcp.set_nonblocking(true).unwrap();
    let dedicated = fixture.server.serve_client(udp, tcp, DB).unwrap();
    // The source address of the queries does not matter.
    let db = [Ipv4Addr::new(127, 78, 0, 3)];
    assert_eq!(addresses(&ask(WEB, at, "db", RecordType::A).await), db);
    let answers = ask_tcp(WEB, at, &[question("db", RecordType::A)]).await;
    assert_eq!(addresses(&answers[0]), db);
    drop(dedicated);
    let gone = || tokio::net::TcpStream::connect(at);
    while gone().await.is_ok() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn negative_answers_are_nodata_or_nxdomain() {
    let fixture = serve(&[]).await;
    let answer = ask(WEB, fixture.at, "web", RecordType::AAAA).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
    assert!(answer.answers.is_empty());
    let answer = ask(WEB, fixture.at, "web.shop.internal", RecordType::MX).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
    let soa = |a: &hickory_proto::op::Message| a.authorities.first().map(|r| r.data.clone());
    assert!(matches!(soa(&answer), Some(RData::SOA(_))));
    let answer = ask(WEB, fixture.at, "db.shop.internal", RecordType::A).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::NXDomain);
    assert!(matches!(soa(&answer), Some(RData::SOA(soa)) if soa.minimum == 0));
}

#[tokio::test]
async fn srv_and_ptr_queries_are_answered() {
    let fixture = serve(&[]).await;
    let answer = ask(
        WEB,
        fixture.at,
        "_http._tcp.many.shop.internal",
        RecordType::SRV,
    )
    .await;
    let mut targets: Vec<String> = answer
        .answers
        .iter()
        .map(|r| match &r.data {
            RData::SRV(srv) => format!("{}:{}", srv.target, srv.port),
            other => panic!("{other:?}"),
        })
        .collect();
    targets.sort();
    let expected = ["1", "2", "3"].map(|n| format!("{n}.many.shop.internal.:80"));
    assert_eq!(targets, expected);
    assert_eq!(answer.additionals.len(), 3);
    let answer = ask(WEB, fixture.at, "2.1.77.127.in-addr.arpa", RecordType::PTR).await;
    assert!(
        matches!(&answer.answers[0].data, RData::PTR(p) if p.0.to_utf8() == "2.many.shop.internal.")
    );
}

#[tokio::test]
async fn large_answers_are_truncated_over_udp_and_complete_over_tcp() {
    let fixture = serve_with(&[], Limits::default(), catalog(200)).await;
    let asked = question("many", RecordType::A);
    let answer = ask_udp(WEB, fixture.at, &asked).await;
    assert!(answer.metadata.truncation);
    let part = addresses(&answer).len();
    assert!((1..200).contains(&part), "{part}");
    assert!(answer.to_vec().unwrap().len() <= 512);
    let larger = ask_udp(WEB, fixture.at, &with_edns(asked.clone(), 1232)).await;
    assert!(larger.metadata.truncation && addresses(&larger).len() > part);
    assert!(larger.edns.is_some());
    // A client that accepts larger packets still gets at most 1232 bytes.
    let most = send_udp(
        WEB,
        fixture.at,
        &with_edns(asked.clone(), 65_000).to_vec().unwrap(),
    )
    .await;
    assert!(most.len() <= 1232);
    // Several queries on one connection.
    let again = question("web", RecordType::A);
    let answers = ask_tcp(WEB, fixture.at, &[asked, again]).await;
    assert!(!answers[0].metadata.truncation);
    assert_eq!(addresses(&answers[0]).len(), 200);
    assert_eq!(addresses(&answers[1]).len(), 1);
}

#[tokio::test]
async fn idle_sockets_keep_no_former_catalog() {
    let fixture = serve(&[]).await;
    ask(WEB, fixture.at, "web", RecordType::A).await;
    let former = fixture.names.send_replace(catalog(1));
    assert_eq!(std::sync::Arc::strong_count(&former), 1);
}

#[tokio::test]
async fn a_new_catalog_takes_effect_with_the_next_query() {
    let fixture = serve(&[]).await;
    for many in [1, 5, 0, 2] {
        fixture.names.send_replace(catalog(many));
        let answer = ask(WEB, fixture.at, "many", RecordType::A).await;
        assert_eq!(addresses(&answer).len(), usize::from(many));
        assert_eq!(answer.metadata.response_code, ResponseCode::NoError);
        let asked = fixture.server.query(WEB, "many.shop", 1).await.unwrap();
        assert_eq!(asked.addresses().len(), usize::from(many));
    }
    // The last catalog stays in use after its sender is dropped.
    drop(fixture.names);
    let answer = ask(WEB, fixture.at, "many", RecordType::A).await;
    assert_eq!(addresses(&answer).len(), 2);
}

#[tokio::test]
async fn listen_addresses_can_change() {
    let fixture = serve(&[]).await;
    let other = SocketAddr::from(([127, 0, 0, 9], fixture.at.port()));
    let both = BTreeSet::from([SocketAddr::from(([127, 0, 0, 1], 0)), other]);
    for _ in 0..3 {
        assert!(fixture.server.listen(&both).await.is_empty());
        // The first address was not affected.
        assert_eq!(
            ask(WEB, fixture.at, "web", RecordType::A)
                .await
                .answers
                .len(),
            1
        );
        assert_eq!(ask(WEB, other, "web", RecordType::A).await.answers.len(), 1);
        assert_eq!(
            ask_tcp(WEB, other, &[question("web", RecordType::A)])
                .await
                .len(),
            1
        );
        let one = BTreeSet::from([SocketAddr::from(([127, 0, 0, 1], 0))]);
        assert!(fixture.server.listen(&one).await.is_empty());
        // The address is free again.
        drop(UdpSocket::bind(other).await.unwrap());
        drop(tokio::net::TcpListener::bind(other).await.unwrap());
    }
    // An address in use by another program fails, without affecting the others.
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let taken = taken.local_addr().unwrap();
    let _listening = tokio::net::TcpListener::bind(taken).await;
    let busy = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let both = BTreeSet::from([
        SocketAddr::from(([127, 0, 0, 1], 0)),
        busy.local_addr().unwrap(),
    ]);
    let failed = fixture.server.listen(&both).await;
    assert_eq!(failed.len(), 1);
    assert_eq!(failed[0].1.kind(), std::io::ErrorKind::AddrInUse);
    assert_eq!(
        ask(WEB, fixture.at, "web", RecordType::A)
            .await
            .answers
            .len(),
        1
    );
    // An address that no interface has yet is no error.
    let nowhere = BTreeSet::from([SocketAddr::from(([198, 51, 100, 7], 0))]);
    assert!(fixture.server.listen(&nowhere).await.is_empty());
}

#[tokio::test]
async fn unsupported_queries_get_the_right_error_code() {
    let fixture = serve(&[]).await;
    let code = async |from, packet: &[u8]| send_udp(from, fixture.at, packet).await[3] & 0xf;
    let good = question("web", RecordType::A).to_vec().unwrap();
    let changed = |at: usize, value: u8| {
        let mut packet = good.clone();
        packet[at] = value;
        packet
    };
    // Another opcode, two questions, a malformed name, another class, a zone transfer.
    assert_eq!(code(WEB, &changed(2, 0x28)).await, 4);
    assert_eq!(code(WEB, &changed(5, 2)).await, 1);
    assert_eq!(code(WEB, &changed(12, 0x7f)).await, 1);
    let class = good.len() - 1;
    assert_eq!(code(WEB, &changed(class, 3)).await, 5);
    let transfer = question("shop.internal", RecordType::AXFR)
        .to_vec()
        .unwrap();
    assert_eq!(code(WEB, &transfer).await, 5);
    let mut version = with_edns(question("web", RecordType::A), 1232);
    version.edns.as_mut().unwrap().set_version(1);
    let answer = ask_udp(WEB, fixture.at, &version).await;
    assert_eq!(u16::from(answer.metadata.response_code), 16);
    // A client on no cluster network cannot see the cluster's names.
    let names = question("web.shop.internal", RecordType::A)
        .to_vec()
        .unwrap();
    assert_eq!(code(HOST, &names).await, 5);
    let all = fixture.server.metrics().all();
    let count = |name: &str| all.iter().find(|(n, _)| *n == name).unwrap().1;
    assert_eq!((count("malformed"), count("refused")), (3, 4));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Whatever arrives, the next valid query is answered.
    #[test]
    fn random_packets_are_survived(packets in proptest::collection::vec(
        (any::<u16>(), proptest::collection::vec(any::<u8>(), 0..100)), 1..60,
    )) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let fixture = serve(&[]).await;
            let socket = UdpSocket::bind((WEB, 0)).await.unwrap();
            let good = question("many.shop", RecordType::SRV).to_vec().unwrap();
            for (place, bytes) in &packets {
                socket.send_to(bytes, fixture.at).await.unwrap();
                let mut spoilt = good.clone();
                for byte in bytes.iter().take(3) {
                    let at = usize::from(*place) % spoilt.len();
                    spoilt[at] = *byte;
                }
                socket.send_to(&spoilt, fixture.at).await.unwrap();
            }
            let asked = ask(WEB, fixture.at, "web", RecordType::A);
            let answer = tokio::time::timeout(TIMEOUT, asked).await;
            assert_eq!(answer.unwrap().answers.len(), 1);
        });
    }
}
