use tokio::io::AsyncReadExt;

use super::*;

/// Starts a server that sends `name` to each client. Returns its address.
async fn serve(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            client.write_all(name.as_bytes()).await.unwrap();
        }
    });
    address
}

async fn free(udp: bool) -> Port {
    let port = if udp {
        UdpSocket::bind("[::]:0").await.unwrap().local_addr()
    } else {
        TcpListener::bind("[::]:0").await.unwrap().local_addr()
    };
    let number = port.unwrap().port();
    Port { udp, number }
}

fn to(all: &[SocketAddr]) -> Targets {
    Targets {
        all: all.iter().copied().map(Destination::from).collect(),
        ..Targets::default()
    }
}

async fn ask(port: Port) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port.number))
        .await
        .unwrap();
    let mut said = String::new();
    stream.read_to_string(&mut said).await.unwrap();
    said
}

#[tokio::test]
async fn clients_are_distributed_round_robin_over_reachable_targets() {
    let (one, two) = (serve("one").await, serve("two").await);
    let gone = SocketAddr::from(([127, 0, 0, 1], free(false).await.number));
    let port = free(false).await;
    let mut forwards = Forwards::default();
    let failed = forwards.set(&BTreeMap::from([(port, to(&[one, gone, two]))]));
    assert!(failed.is_empty(), "{failed:?}");
    let mut said = Vec::new();
    for _ in 0..6 {
        said.push(ask(port).await);
    }
    assert!(said.contains(&"one".to_owned()) && said.contains(&"two".to_owned()));
    forwards.set(&BTreeMap::from([(port, to(&[two]))]));
    assert_eq!(ask(port).await, "two");
    forwards.set(&BTreeMap::from([(port, to(&[]))]));
    assert_eq!(ask(port).await, "", "closed at once");
}

#[test]
fn affinity_keeps_a_client_on_its_target_while_that_exists() {
    let target = |n: u8| Destination::Address(([10, 0, 0, n], 80).into());
    let mut targets = Targets {
        all: (1..=5).map(target).collect(),
        affinity: true,
        ..Targets::default()
    };
    let first = |targets: &Targets, client: u8, turn| {
        let client = IpAddr::from([192, 0, 2, client]);
        targets.order(client, turn)[0].clone()
    };
    let before: Vec<Destination> = (0..100).map(|c| first(&targets, c, 0)).collect();
    targets.all.retain(|t| *t != target(3));
    for (client, old) in (0..100).zip(&before) {
        let new = first(&targets, client, 7);
        assert!(new == *old || *old == target(3));
    }
    assert!((1..=5).all(|n| before.contains(&target(n))));
}

#[test]
fn weights_and_backups_decide_who_is_next() {
    let target = |n: u8| Destination::Address(([10, 0, 0, n], 80).into());
    let targets = Targets {
        all: vec![target(1), target(1), target(1), target(2)],
        backup: vec![target(3)],
        ..Targets::default()
    };
    let client = IpAddr::from([192, 0, 2, 1]);
    let orders = (0..4).map(|turn| targets.order(client, turn));
    let firsts = orders.map(|order| {
        assert_eq!((order.len(), &order[2]), (3, &target(3)));
        order[0].clone()
    });
    assert_eq!(firsts.filter(|t| *t == target(1)).count(), 3);
}

#[test]
fn targets_learn_the_address_of_clients() {
    let v4 = SocketAddr::from(([192, 0, 2, 1], 1_000));
    let mapped: SocketAddr = "[::ffff:192.0.2.2]:80".parse().unwrap();
    let v6: SocketAddr = "[2001:db8::1]:80".parse().unwrap();
    assert_eq!(
        ClientHeader::V1.bytes(v4, mapped),
        b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 80\r\n"
    );
    let binary = ClientHeader::V2.bytes(v4, mapped);
    assert_eq!(binary[12..16], [0x21, 0x11, 0, 12]);
    assert_eq!(binary[16..], [192, 0, 2, 1, 192, 0, 2, 2, 3, 232, 0, 80]);
    assert_eq!(ClientHeader::V2.bytes(v4, v6)[12..16], [0x21, 0x21, 0, 36]);
    assert_eq!(
        ClientHeader::V1.bytes(v4, v6),
        b"PROXY TCP6 ::ffff:192.0.2.1 2001:db8::1 1000 80\r\n"
    );
    assert!(ClientHeader::None.bytes(v4, v6).is_empty());
}

#[tokio::test]
async fn connections_are_cut_if_asked() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = free(false).await;
    let mut targets = to(&[silent.local_addr().unwrap()]);
    let mut forwards = Forwards::default();
    forwards.set(&BTreeMap::from([(port, targets.clone())]));
    let mut client = TcpStream::connect(("127.0.0.1", port.number))
        .await
        .unwrap();
    let (mut task, _) = silent.accept().await.unwrap();
    // New targets alone leave it open.
    targets.backup = vec![Destination::Address(([127, 0, 0, 1], 9).into())];
    forwards.set(&BTreeMap::from([(port, targets.clone())]));
    task.write_all(b"x").await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), b'x');
    targets.generation = 1;
    forwards.set(&BTreeMap::from([(port, targets)]));
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn a_port_in_use_is_reported() {
    let other = TcpListener::bind("0.0.0.0:0").await.unwrap();
    let number = other.local_addr().unwrap().port();
    let port = Port { udp: false, number };
    let mut forwards = Forwards::default();
    let desired = BTreeMap::from([(port, to(&[]))]);
    let failed = forwards.set(&desired);
    assert_eq!(failed[&port].kind(), io::ErrorKind::AddrInUse);
    drop(other);
    assert!(forwards.set(&desired).is_empty());
}

#[tokio::test]
async fn udp_packets_are_relayed_in_both_directions() {
    let echo = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let target = echo.local_addr().unwrap();
    tokio::spawn(async move {
        let mut packet = [0; 100];
        while let Ok((length, from)) = echo.recv_from(&mut packet).await {
            echo.send_to(&packet[..length], from).await.unwrap();
        }
    });
    let port = free(true).await;
    let mut forwards = Forwards::default();
    assert!(
        forwards
            .set(&BTreeMap::from([(port, to(&[target]))]))
            .is_empty()
    );
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect(("127.0.0.1", port.number)).await.unwrap();
    for word in ["one", "two"] {
        client.send(word.as_bytes()).await.unwrap();
        let mut packet = [0; 100];
        let length = client.recv(&mut packet).await.unwrap();
        assert_eq!(&packet[..length], word.as_bytes());
    }
    // Another program can have the port as soon as it is not forwarded.
    forwards.set(&BTreeMap::new());
    let bound = async {
        while UdpSocket::bind(("::", port.number)).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    let deadline = UDP_SESSION_TIMEOUT / 2;
    tokio::time::timeout(deadline, bound).await.unwrap();
}
