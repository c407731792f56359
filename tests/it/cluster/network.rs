//! Tests of the simulated network that the cluster tests use.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use appliance_tests::delivery::until_delivered;
use appliance_tests::eventually::{TIMEOUT, eventually_true};
use appliance_tests::netem::{Link, Network};
use appliance_tests::netns::Host;
use appliance_tests::packets::{self, Listeners};

const PORT: u16 = 8055;

/// The host that sends the markers.
const MARKER_HOST: u8 = 9;
const MARKER: u32 = u32::MAX;

/// This number of datagrams fits into the buffer of a socket, also with duplicates. So a late thread loses none.
const BATCH: u32 = 100;

/// A datagram crosses the switch after an ARP request and its response.
const CROSSINGS: usize = 3;

/// Finds out which datagrams a link delivers. The switch forwards packets in the order in which they are due. So a datagram is lost
/// if later markers have arrived over a link that is at least as slow.
struct Meter<'a> {
    network: &'a Network,
    marker_host: Host,
    /// The longest time that a datagram can wait in the switch.
    delay_max: Duration,
}

impl Meter<'_> {
    fn new(network: &Network, delay_max: Duration) -> Meter<'_> {
        Meter { network, marker_host: network.host(MARKER_HOST), delay_max }
    }

    /// Sends numbered datagrams to a host. Returns the received numbers in their order.
    fn transmit(&self, from: &Host, to: &Host, count: u32) -> Vec<u32> {
        self.arrivals(from, to, count).into_iter().map(|(number, _)| number).collect()
    }

    /// The same with the time of each arrival.
    fn arrivals(&self, from: &Host, to: &Host, count: u32) -> Vec<(u32, Instant)> {
        let [.., port] = to.ipv4.octets();
        self.network.set(MARKER_HOST, port, Link { delay: self.delay_max, ..Link::default() });

        let bind = |host: &Host| host.namespace.inside(|| UdpSocket::bind((host.ipv4, 0))).expect("a socket");
        let [sender, marker, receiver] = [from, &self.marker_host, to].map(bind);
        receiver.set_read_timeout(Some(TIMEOUT)).expect("a time limit");
        let address = receiver.local_addr().expect("an address");
        let send = |socket: &UdpSocket, number: u32| {
            socket.send_to(&number.to_be_bytes(), address).expect("send");
        };

        let mut received = Vec::new();
        for first in (0..count).step_by(BATCH as usize) {
            let batch = first..count.min(first + BATCH);
            until_delivered(&from.namespace, || batch.for_each(|number| send(&sender, number)));

            for _ in 0..CROSSINGS {
                send(&marker, MARKER);
                received.extend(receive_until_marker(&receiver));
            }
        }
        received
    }
}

fn receive_until_marker(receiver: &UdpSocket) -> Vec<(u32, Instant)> {
    let mut received = Vec::new();
    let mut buffer = [0; 4];
    loop {
        match receiver.recv(&mut buffer).map(|_| u32::from_be_bytes(buffer)) {
            Ok(MARKER) => return received,
            Ok(number) => received.push((number, Instant::now())),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Interrupted, "no marker has arrived"),
        }
    }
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
    let meter = Meter::new(&network, Duration::ZERO);
    network.cut_one_way(&[2], &[3]);
    assert!(meter.transmit(&a, &b, 3).is_empty());
    assert_eq!(meter.transmit(&b, &a, 3).len(), 3, "the other direction works");
    assert_eq!(meter.transmit(&a, &c, 3).len(), 3, "other links work");
}

#[test]
fn links_lose_duplicate_delay_and_reorder_packets_as_configured() {
    let network = Network::new(2);
    let (a, b) = (network.host(2), network.host(3));
    let delay = Duration::from_millis(60);
    let meter = Meter::new(&network, delay);

    // The kernel holds datagrams back until ARP has answered, and later ones can overtake them.
    assert_eq!(meter.transmit(&a, &b, 1), [0]);
    assert_eq!(meter.transmit(&a, &b, 300), (0..300).collect::<Vec<_>>(), "an unchanged link loses nothing");
    network.set(2, 3, Link { loss: 30, ..Link::default() });
    let received = meter.transmit(&a, &b, 300).len();
    assert!((150..270).contains(&received), "{received} of 300 arrived with a loss of 30 %");
    network.set(2, 3, Link { duplicate: 30, ..Link::default() });
    let received = meter.transmit(&a, &b, 300).len();
    assert!((330..450).contains(&received), "{received} of 300 arrived with 30 % duplicates");
    network.set(2, 3, Link { delay, ..Link::default() });
    let sent = Instant::now();
    let delayed = meter.arrivals(&a, &b, 20);
    assert_eq!(delayed.len(), 20);
    assert!(delayed[0].1 >= sent + delay, "the first arrived after {:?}", delayed[0].1 - sent);
    network.set(2, 3, Link { jitter: Duration::from_millis(20), ..Link::default() });
    let received = meter.transmit(&a, &b, 300);
    assert!(
        received.len() == 300 && !received.is_sorted(),
        "{} of 300 arrived, in this order: {received:?}",
        received.len()
    );
}

#[test]
fn link_rate_is_limited() {
    let network = Network::new(3);
    let (a, b) = (network.host(2), network.host(3));
    let meter = Meter::new(&network, Duration::from_millis(600));
    network.set(2, 3, Link { rate: Some(1_000), ..Link::default() });

    let start = Instant::now();
    let received = meter.arrivals(&a, &b, BATCH);
    let (passed, lost) = network.counted();

    // Each datagram has 54 bytes, so it occupies the link for 54 ms.
    for (count, (_, arrival)) in (1..).zip(&received) {
        assert!(*arrival >= start + count * Duration::from_millis(54), "datagram {count} was too early");
    }
    assert!(!received.is_empty() && passed > 0 && lost > 0, "{} arrived, {lost} were lost", received.len());
}
