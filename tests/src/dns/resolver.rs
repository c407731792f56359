//! A DNS server and a client. They share no code with the product.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::eventually::TIMEOUT;
use crate::netns::Namespace;

const PORT: u16 = 53;
const HEADER_BYTES: usize = 12;

/// A longer response needs TCP.
const DATAGRAM_BYTES_MAX: usize = 512;

/// A response over TCP is sent in parts of this size.
const SEGMENT_BYTES: usize = 500;

/// The interval at which a server checks whether to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a client waits for a response that may be dropped.
const SILENCE: Duration = Duration::from_secs(2);

// The types of records.
const A: u16 = 1;
const CNAME: u16 = 5;
const AAAA: u16 = 28;

/// What the server says about a name.
#[derive(Clone, Debug)]
pub enum Record {
    /// These addresses.
    Fixed(Vec<IpAddr>),
    /// So many addresses that no response had before, from 198.18.0.0/15 and 2001:db8:18::/64. A name without a record has one.
    New(usize),
    /// A CNAME.
    Alias(&'static str),
    /// The response code: 2 is SERVFAIL, and 3 NXDOMAIN.
    Error(u8),
    /// One new address, in a response that announces a second record.
    Malformed,
}

#[derive(Default)]
struct Zone {
    records: BTreeMap<String, Record>,
    ttl: u32,
    /// The number of the last new address.
    last: u32,
}

/// A running server. It stops on drop.
pub struct Resolver(Arc<Mutex<Zone>>);

impl Resolver {
    /// Serves UDP and TCP at these addresses.
    pub fn start(namespace: &Namespace, addresses: &[IpAddr]) -> Resolver {
        let resolver = Resolver::only_udp(namespace, addresses);
        for address in addresses {
            let listener =
                Socket::from(namespace.inside(|| TcpListener::bind((*address, PORT))).expect("listen"));
            listener.set_read_timeout(Some(POLL_INTERVAL)).expect("a timeout");
            let zone = Arc::downgrade(&resolver.0);
            thread::spawn(move || serve_tcp(&listener, &zone));
        }
        resolver
    }

    /// Serves UDP, also beside a socket for all addresses that allows it.
    pub fn only_udp(namespace: &Namespace, addresses: &[IpAddr]) -> Resolver {
        let resolver = Resolver(Arc::default());
        for address in addresses.iter().map(|address| SocketAddr::new(*address, PORT)) {
            let socket = namespace
                .inside(|| Socket::new(Domain::for_address(address), Type::DGRAM, None))
                .expect("a socket");
            socket.set_reuse_address(true).expect("share the port");
            socket.set_read_timeout(Some(POLL_INTERVAL)).expect("a timeout");
            socket.bind(&address.into()).expect("bind the port of DNS");
            let zone = Arc::downgrade(&resolver.0);
            thread::spawn(move || serve_udp(&socket.into(), &zone));
        }
        resolver
    }

    /// Replaces the record of a name in lower case.
    pub fn set(&self, name: &str, record: Record) {
        self.0.lock().expect("the zone").records.insert(name.to_owned(), record);
    }

    /// Sets the time to live of all records, which is 0 at first.
    pub fn set_ttl(&self, seconds: u32) {
        self.0.lock().expect("the zone").ttl = seconds;
    }
}

fn serve_udp(socket: &UdpSocket, zone: &Weak<Mutex<Zone>>) {
    let mut query = [0; DATAGRAM_BYTES_MAX];
    while let (received, Some(zone)) = (socket.recv_from(&mut query), zone.upgrade()) {
        let Ok((length, client)) = received else { continue };
        if let Some(response) = zone.lock().expect("the zone").respond(&query[..length], DATAGRAM_BYTES_MAX) {
            let _ = socket.send_to(&response, client);
        }
    }
}

fn serve_tcp(listener: &Socket, zone: &Weak<Mutex<Zone>>) {
    while let (accepted, Some(zone)) = (listener.accept(), zone.upgrade()) {
        if let Ok((stream, _)) = accepted {
            thread::spawn(move || serve_connection(stream.into(), &zone));
        }
    }
}

fn serve_connection(mut stream: TcpStream, zone: &Mutex<Zone>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    loop {
        let mut length = [0; 2];
        stream.read_exact(&mut length).ok()?;
        let mut query = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut query).ok()?;
        let response = zone.lock().expect("the zone").respond(&query, u16::MAX.into())?;
        for segment in [&(response.len() as u16).to_be_bytes()[..], &response].concat().chunks(SEGMENT_BYTES)
        {
            stream.write_all(segment).ok()?;
        }
    }
}

impl Zone {
    fn respond(&mut self, query: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let (mut labels, mut end) = (Vec::new(), HEADER_BYTES);
        while let length @ 1.. = usize::from(*query.get(end)?) {
            labels.push(String::from_utf8_lossy(query.get(end + 1..=end + length)?).to_lowercase());
            end += length + 1;
        }
        let kind = u16::from_be_bytes(*query.get(end + 1..)?.first_chunk()?);
        let (mut name, mut records) = (labels.join("."), Vec::new());
        let record = loop {
            match self.records.get(&name).cloned().unwrap_or(Record::New(1)) {
                Record::Alias(target) => {
                    records.push(self.record(&name, CNAME, &wire(target)));
                    name = target.to_owned();
                }
                record => break record,
            }
        };
        let addresses = match record {
            Record::Fixed(ref addresses) => addresses.clone(),
            Record::New(count) => (0..count).map(|_| self.new_address(kind)).collect(),
            Record::Malformed => vec![self.new_address(kind)],
            Record::Alias(_) | Record::Error(_) => Vec::new(),
        };
        for address in addresses {
            match address {
                IpAddr::V4(address) if kind == A => records.push(self.record(&name, A, &address.octets())),
                IpAddr::V6(address) if kind == AAAA => {
                    records.push(self.record(&name, AAAA, &address.octets()))
                }
                _ => {}
            }
        }
        let question = query.get(HEADER_BYTES..end + 5)?;
        let mut flags = 0x8180 | if let Record::Error(code) = record { u16::from(code) } else { 0 };
        if HEADER_BYTES + question.len() + records.concat().len() > bytes_max {
            (flags, records) = (flags | 0x0200, Vec::new());
        }
        let count = records.len() as u16 + u16::from(matches!(record, Record::Malformed));
        Some(
            [
                &query[..2],
                &[flags, 1, count, 0, 0].map(u16::to_be_bytes).concat(),
                question,
                &records.concat(),
            ]
            .concat(),
        )
    }

    fn new_address(&mut self, kind: u16) -> IpAddr {
        self.last += 1;
        if kind == AAAA {
            Ipv6Addr::from_bits((0x2001_0db8_0018 << 80) + u128::from(self.last)).into()
        } else {
            Ipv4Addr::from_bits(0xc612_0000 + self.last % 0x1_fffe + 1).into()
        }
    }

    fn record(&self, owner: &str, kind: u16, data: &[u8]) -> Vec<u8> {
        let length = (data.len() as u16).to_be_bytes();
        [&wire(owner)[..], &kind.to_be_bytes(), &[0, 1], &self.ttl.to_be_bytes(), &length, data].concat()
    }
}

fn wire(name: &str) -> Vec<u8> {
    name.split('.')
        .chain([""])
        .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()))
        .collect()
}

/// Asks a server from the network namespace of the calling thread, and returns the address in its last record.
pub fn ask(server: IpAddr, name: &str, is_ipv6: bool) -> Option<IpAddr> {
    ask_within(TIMEOUT, server, name, is_ipv6)
}

/// The same for an IPv4 address, if the test expects that the response may not arrive.
pub fn ask_briefly(server: IpAddr, name: &str) -> Option<IpAddr> {
    ask_within(SILENCE, server, name, false)
}

fn ask_within(time_limit: Duration, server: IpAddr, name: &str, is_ipv6: bool) -> Option<IpAddr> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).expect("a socket");
    socket.set_read_timeout(Some(time_limit)).expect("a timeout");
    socket.connect((server, PORT)).ok()?;
    let end = [if is_ipv6 { AAAA } else { A }, 1].map(u16::to_be_bytes).concat();
    socket.send(&[[7, 0x0100, 1, 0, 0, 0].map(u16::to_be_bytes).concat(), wire(name), end].concat()).ok()?;
    let mut response = [0; DATAGRAM_BYTES_MAX];
    let length = socket.recv(&mut response).ok()?;
    let answers = response[7];
    if answers == 0 {
        return None;
    }
    let response = &response[..length];
    if is_ipv6 {
        Some((*response.last_chunk::<16>()?).into())
    } else {
        Some((*response.last_chunk::<4>()?).into())
    }
}
