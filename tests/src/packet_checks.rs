//! Checks which packets are answered. A check is written as `x → h1:8055 ✔, x → h1:22/udp ✘, x → h1 ping ✔`.
//!
//! All packets of a check are sent at the same time, because each dropped packet needs the whole timeout. A failure
//! prints the name of its case.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::thread;
use std::time::Duration;

use crate::netns::{Host, Namespace};
use crate::packets::{self, Request};
use crate::testbed::Testbed;

/// How long a check waits for an answer that must not come. It would come in less than a millisecond.
const SILENCE: Duration = Duration::from_millis(400);

/// A host that can send and receive.
struct TestHost<'a> {
    name: &'static str,
    namespace: &'a Namespace,
    ipv4: Ipv4Addr,
    ipv6: Ipv6Addr,
}

/// All hosts of a test.
pub struct TestHosts<'a>(Vec<TestHost<'a>>);

impl<'a> TestHosts<'a> {
    /// Hosts with the names that the checks use.
    pub fn new(hosts: &[(&'static str, &'a Host)]) -> TestHosts<'a> {
        let test_host = |(name, host): &(&'static str, &'a Host)| TestHost {
            name,
            namespace: &host.namespace,
            ipv4: host.ipv4,
            ipv6: host.ipv6,
        };
        TestHosts(hosts.iter().map(test_host).collect())
    }

    /// h1, h2 and x, and `lo` for the loopback address of h1.
    pub fn of(testbed: &'a Testbed) -> TestHosts<'a> {
        let mut hosts = TestHosts::new(&[("h1", &testbed.h1), ("h2", &testbed.h2), ("x", &testbed.x)]);
        hosts.0.push(TestHost {
            name: "lo",
            namespace: &testbed.h1.namespace,
            ipv4: Ipv4Addr::LOCALHOST,
            ipv6: Ipv6Addr::LOCALHOST,
        });
        hosts
    }

    /// Sends all packets of `expected` at once, and compares which of them were answered.
    ///
    /// # Panics
    /// If a result differs, or if `expected` is not in the notation.
    #[track_caller]
    pub fn check(&self, case: &str, expected: &str) {
        let packets: Vec<&str> = expected.split(',').map(str::trim).collect();
        let wrong: Vec<&str> = thread::scope(|scope| {
            let sent: Vec<_> =
                packets.iter().map(|packet| (packet, scope.spawn(|| self.is_as_expected(packet)))).collect();
            let results = sent.into_iter().map(|(packet, result)| (packet, result.join().expect("a result")));
            results.filter(|(_, is_expected)| !is_expected).map(|(packet, _)| *packet).collect()
        });
        assert!(wrong.is_empty(), "{case}: wrong results: {}", wrong.join(", "));
    }

    fn is_as_expected(&self, packet: &str) -> bool {
        let words: Vec<&str> = packet.split_whitespace().collect();
        let (from, to, request, mark) = match words.as_slice() {
            [from, "→", to, "ping", mark] => (from, *to, Request::Ping, *mark),
            [from, "→", to, mark] => {
                let (to, port) = to.split_once(':').expect("a port");
                let number = |port: &str| port.parse().expect("a port's number");
                let udp = port.strip_suffix("/udp").map(|port| Request::Udp(number(port)));
                (from, to, udp.unwrap_or_else(|| Request::Tcp(number(port))), *mark)
            }
            _ => panic!("not in the notation: {packet:?}"),
        };

        let from = self.host(from).namespace;
        let to = self.address(to);
        match mark {
            "✔" => packets::is_eventually_answered(from, to, request),
            "✘" => !packets::is_answered(from, to, request, SILENCE),
            _ => panic!("not in the notation: {packet:?}"),
        }
    }

    /// `h1` is h1 over IPv4, `h1/6` over IPv6.
    fn address(&self, to: &str) -> IpAddr {
        match to.strip_suffix("/6") {
            Some(name) => self.host(name).ipv6.into(),
            None => self.host(to).ipv4.into(),
        }
    }

    fn host(&self, name: &str) -> &TestHost<'_> {
        self.0.iter().find(|host| host.name == name).unwrap_or_else(|| panic!("there is no host {name:?}"))
    }
}
