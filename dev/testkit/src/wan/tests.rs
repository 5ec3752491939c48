use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use super::*;

const SOON: Duration = Duration::from_secs(10);

fn socket(site: &Site) -> UdpSocket {
    let socket = site.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
    socket.set_read_timeout(Some(SOON)).expect("a deadline");
    socket
}

fn address(site: &Site, socket: &UdpSocket) -> SocketAddr {
    (site.address(), socket.local_addr().expect("an address").port()).into()
}

/// The next datagram and its source; `None` after a short timeout.
fn hear(socket: &UdpSocket) -> Option<(Vec<u8>, SocketAddr)> {
    socket.set_read_timeout(Some(Duration::from_millis(100))).expect("a deadline");
    let mut buffer = [0; 2000];
    let (length, from) = socket.recv_from(&mut buffer).ok()?;
    Some((buffer[..length].to_vec(), from))
}

#[test]
#[ignore = "needs root: make test-all"]
fn packets_are_delayed_and_udp_can_be_blocked() {
    let wan = Wan::new(2);
    wan.set_all(Line::new(30, 100_000_000));
    let (a, b) = (socket(wan.site(0)), socket(wan.site(1)));
    let begun = Instant::now();
    a.send_to(b"ping", address(wan.site(1), &b)).expect("sent");
    let mut buffer = [0; 10];
    let (_, from) = b.recv_from(&mut buffer).expect("a packet");
    b.send_to(b"pong", from).expect("sent");
    a.recv(&mut buffer).expect("an answer");
    assert!((60..200).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());
    assert_eq!(wan.carried(0, 1).bytes, 32);

    wan.site(1).set_udp(false);
    a.send_to(b"ping", address(wan.site(1), &b)).expect("sent");
    assert_eq!(hear(&b), None);
    wan.site(1).set_udp(true);
    wan.site(1).move_away();
    a.send_to(b"there?", address(wan.site(1), &b)).expect("sent");
    assert!(hear(&b).is_some(), "reached at its new address");
}

#[test]
#[ignore = "needs root: make test-all"]
fn a_nat_admits_only_replies() {
    let wan = Wan::new(3);
    wan.site(0).set_nat(Some(Nat::Steady));
    let [inside, one, other] = [0, 1, 2].map(|n| socket(wan.site(n)));
    inside.send_to(b"hello", address(wan.site(1), &one)).expect("sent");
    let (_, seen) = hear(&one).expect("a packet");
    assert_eq!(seen.ip(), wan.site(0).address());
    other.send_to(b"me too", seen).expect("sent");
    assert_eq!(hear(&inside), None, "nobody has asked");
    one.send_to(b"welcome", seen).expect("sent");
    assert_eq!(hear(&inside).expect("an answer").0, b"welcome");
    inside.send_to(b"hello", address(wan.site(2), &other)).expect("sent");
    assert_eq!(hear(&other).expect("a packet").1, seen, "one port for all");

    wan.site(0).rebind();
    one.send_to(b"still there?", seen).expect("sent");
    assert_eq!(hear(&inside), None);
    wan.site(0).set_nat(Some(Nat::Symmetric));
    let seen = [(1, &one), (2, &other)].map(|(n, socket)| {
        inside.send_to(b"hello", address(wan.site(n), socket)).expect("sent");
        hear(socket).expect("a packet").1
    });
    assert_ne!(seen[0], seen[1]);
}

#[test]
#[ignore = "needs root: make test-all"]
fn an_expired_mapping_admits_nothing_and_returns_on_another_port() {
    let wan = Wan::new(2);
    wan.site(0).set_nat(Some(Nat::Steady));
    let [inside, outside] = [0, 1].map(|n| socket(wan.site(n)));
    inside.send_to(b"hello", address(wan.site(1), &outside)).expect("sent");
    let (_, seen) = hear(&outside).expect("a packet");
    wan.site(0).set_nat_timeout(Duration::ZERO);
    outside.send_to(b"too late", seen).expect("sent");
    assert_eq!(hear(&inside), None);
    inside.send_to(b"hello", address(wan.site(1), &outside)).expect("sent");
    assert_ne!(hear(&outside).expect("a packet").1, seen);
}

#[test]
#[ignore = "needs root: make test-all"]
fn a_link_is_cut_after_its_bytes() {
    let wan = Wan::new(2);
    let [a, b] = [0, 1].map(|n| socket(wan.site(n)));
    for window in 1..=2 {
        wan.cut_after(0, 1, 250);
        for _ in 0..5 {
            // 100 bytes with the headers.
            a.send_to(&[7; 72], address(wan.site(1), &b)).expect("sent");
        }
        let mut poll = crate::Poll::new(SOON);
        while wan.carried(0, 1).sent_bytes < 500 * window {
            poll.check(&"the router to take the packets", "it has not");
            poll.pause_blocking();
        }
        assert_eq!(wan.carried(0, 1).bytes, 300 * window);
        assert!(wan.is_cut(0, 1) && wan.is_cut(1, 0));
    }
}

/// The throughput of one TCP connection, in bits per second.
fn speed(wan: &Wan, lasting: Duration) -> f64 {
    let listener = wan.site(1).inside(|| TcpListener::bind("0.0.0.0:0")).expect("a port");
    let target = SocketAddr::from((wan.site(1).address(), listener.local_addr().expect("an address").port()));
    let mut out = wan.site(0).inside(|| TcpStream::connect(target)).expect("a connection");
    let (mut into, _) = listener.accept().expect("a connection");
    std::thread::spawn(move || while out.write_all(&[7; 1 << 16]).is_ok() {});
    let (begun, mut buffer, mut bytes) = (Instant::now(), vec![0; 1 << 20], 0);
    while begun.elapsed() < lasting {
        bytes += into.read(&mut buffer).expect("data");
    }
    bytes as f64 * 8.0 / begun.elapsed().as_secs_f64()
}

#[test]
#[ignore = "needs root: make test-all"]
fn the_router_adds_no_loss_of_its_own() {
    let wan = Wan::new(2);
    wan.set_all(Line { queue: Duration::from_secs(1), ..Line::new(5, 50_000_000) });
    let speed = speed(&wan, Duration::from_secs(2));
    assert!(speed > 30e6, "{speed} bit/s of 50 million");
    let carried = wan.carried(0, 1);
    assert_eq!((carried.lost, carried.dropped), (0, 0));
}

mod manual {
    use super::*;

    /// `cargo test -p testkit --release -- --ignored --nocapture capacity`
    #[test]
    #[ignore = "measures"]
    fn capacity() {
        let wan = Wan::new(2);
        wan.set_all(Line::new(25, 1_000_000_000));
        let speed = speed(&wan, Duration::from_secs(8));
        println!("{:.0} Mbit/s of 1000 at 25 ms, {:?}", speed / 1e6, wan.carried(0, 1));
    }
}
