//! Tests of the simulated network that the cluster tests use.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::eventually::eventually_true;
use appliance_tests::netem::{Link, Network};
use appliance_tests::netns::Host;
use appliance_tests::packets::{self, Listeners};

const PORT: u16 = 8055;

/// Sends numbered datagrams to a host. Returns the received numbers in their order.
fn transmit(from: &Host, to: &Host, count: u32, pause: Duration) -> Vec<u32> {
    arrivals(from, to, count, pause).into_iter().map(|(number, _)| number).collect()
}

/// The same with the time of each arrival.
fn arrivals(from: &Host, to: &Host, count: u32, pause: Duration) -> Vec<(u32, Instant)> {
    let receiver = to.namespace.inside(|| UdpSocket::bind(("0.0.0.0", 0)).expect("a socket"));
    let port = receiver.local_addr().expect("an address").port();
    receiver.set_read_timeout(Some(Duration::from_millis(500))).expect("a time limit");
    let sender = from.namespace.inside(|| UdpSocket::bind(("0.0.0.0", 0)).expect("a socket"));
    thread::scope(|scope| {
        let sending = scope.spawn(|| {
            for number in 0..count {
                sender.send_to(&number.to_be_bytes(), (to.ipv4, port)).expect("send");
                thread::sleep(pause);
            }
        });
        let mut received = Vec::new();
        let mut buffer = [0; 4];
        loop {
            // A busy machine can stop the sender for longer than the time limit.
            let is_sent = sending.is_finished();
            match receiver.recv(&mut buffer) {
                Ok(_) => received.push((u32::from_be_bytes(buffer), Instant::now())),
                Err(error) if is_sent && error.kind() != ErrorKind::Interrupted => return received,
                Err(_) => {}
            }
        }
    })
}

#[test]
fn links_can_be_cut_in_one_or_both_directions() {
    let network = Network::new(1);
    let (a, b, c) = (network.host(2), network.host(3), network.host(4));
    let _listeners = [&a, &b, &c].map(|host| Listeners::new(&host.namespace, &[PORT]));
    let tcp = |from: &Host, to: &Host| packets::tcp(&from.namespace, IpAddr::V4(to.ipv4), PORT);
    assert!(tcp(&a, &b) && tcp(&b, &c) && packets::tcp(&a.namespace, IpAddr::V6(c.ipv6), PORT));
    network.partition(&[2], &[3, 4]);
    assert!(!tcp(&a, &b) && !tcp(&c, &a) && tcp(&b, &c));
    network.heal();
    eventually_true("the links to work again", || tcp(&a, &b) && tcp(&c, &a));
    network.cut_one_way(&[2], &[3]);
    assert!(transmit(&a, &b, 3, Duration::ZERO).is_empty());
    assert_eq!(transmit(&b, &a, 3, Duration::ZERO).len(), 3, "the other direction works");
    assert_eq!(transmit(&a, &c, 3, Duration::ZERO).len(), 3, "other links work");
}

#[test]
fn links_lose_duplicate_delay_and_reorder_packets_as_configured() {
    let network = Network::new(2);
    let (a, b) = (network.host(2), network.host(3));
    let pause = Duration::from_micros(300);
    assert_eq!(transmit(&a, &b, 300, pause), (0..300).collect::<Vec<_>>(), "an unchanged link loses nothing");
    network.set(2, 3, Link { loss: 30, ..Link::default() });
    let received = transmit(&a, &b, 300, pause).len();
    assert!((150..270).contains(&received), "{received} of 300 arrived with a loss of 30 %");
    network.set(2, 3, Link { duplicate: 30, ..Link::default() });
    let received = transmit(&a, &b, 300, pause).len();
    assert!((330..450).contains(&received), "{received} of 300 arrived with 30 % duplicates");
    let delay = Duration::from_millis(60);
    network.set(2, 3, Link { delay, ..Link::default() });
    let (sent, delayed) = (Instant::now(), arrivals(&a, &b, 20, pause));
    assert_eq!(delayed.len(), 20);
    assert!(delayed[0].1 >= sent + delay, "the first arrived after {:?}", delayed[0].1 - sent);
    network.set(2, 3, Link { jitter: Duration::from_millis(20), ..Link::default() });
    let received = transmit(&a, &b, 300, pause);
    // On a busy machine the socket buffer may overflow.
    assert!(
        received.len() > 200 && !received.is_sorted(),
        "{} of 300 arrived, in this order: {received:?}",
        received.len()
    );
}

#[test]
fn link_rate_is_limited() {
    let network = Network::new(3);
    let (a, b) = (network.host(2), network.host(3));
    network.set(2, 3, Link { rate: Some(4_000), ..Link::default() });
    let (passed, _) = network.counted();
    let received = transmit(&a, &b, 300, Duration::from_millis(2));
    let (through, lost) = network.counted();
    // Each datagram has about 54 bytes. At most two seconds of traffic pass, including the queue.
    assert!(
        !received.is_empty() && received.len() < 200 && lost > 0,
        "{} arrived, {lost} were lost",
        received.len()
    );
    assert!(through > passed);
}
