//! The network of most tests: host `h1` runs a node, `h2` and `x` are other hosts on its LAN. All run echo servers.
//!
//! Their addresses end with 2, 3 and 9.

use std::net::IpAddr;

use crate::api::{Api, Response};
use crate::eventually::eventually;
use crate::netns::{Host, Lan};
use crate::node::Node;
use crate::packets::{self, Listeners};
use crate::sets::{self, SETS};

/// The ports of the echo servers: two failsafe ports (22 inbound, 53/udp outbound) and others.
pub const PORTS: [u16; 8] = [22, 53, 443, 8055, 8056, 8057, 8060, 8061];

/// A host endpoint for eth0 of h1 without policies and profiles: only failsafe ports are open.
pub const BARE: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h1-eth0, labels: {ep: h1}}
spec: {node: h1, interfaceName: eth0, expectedIPs: [172.17.0.2]}
";

/// The same with a profile that allows all traffic that no policy matches.
pub const ALLOWING: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h1-eth0, labels: {ep: h1}}
spec: {node: h1, interfaceName: eth0, expectedIPs: [172.17.0.2], profiles: [projectcalico-default-allow]}
";

/// Three hosts on a LAN, and a node on the first.
pub struct Testbed {
    /// The node on `h1`.
    pub node: Node,
    /// The host of the node.
    pub h1: Host,
    /// A host without a node.
    pub h2: Host,
    /// The host that sends most packets to `h1`.
    pub x: Host,
    /// The LAN of the three hosts.
    pub lan: Lan,
    _listeners: [Listeners; 3],
}

impl Default for Testbed {
    fn default() -> Testbed {
        Testbed::new()
    }
}

impl Testbed {
    /// Starts the node with its default settings, and waits until its first ruleset is in the kernel.
    pub fn new() -> Testbed {
        let testbed = Testbed::with(&[]);

        let enforcing = || testbed.node.api().metric("appliance_enforcing").ok().flatten();
        eventually("the first ruleset", enforcing, |enforcing| *enforcing > Some(0.0));
        testbed
    }

    /// Starts the node with further arguments for `appliance run`.
    pub fn with(arguments: &[&str]) -> Testbed {
        let lan = Lan::new();
        let (h1, h2, x) = (lan.host(2), lan.host(3), lan.host(9));
        let listeners = [&h1, &h2, &x].map(|host| Listeners::new(&host.namespace, &PORTS));
        let node = Node::start_with(&h1, "h1", arguments);
        Testbed { node, h1, h2, x, lan, _listeners: listeners }
    }

    /// Starts the node and enforces `manifest`.
    pub fn enforcing(manifest: &str) -> Testbed {
        let testbed = Testbed::new();
        testbed.node.apply(manifest);
        testbed
    }

    /// x → h1 over TCP and IPv4.
    pub fn reaches(&self, port: u16) -> bool {
        packets::tcp(&self.x.namespace, IpAddr::V4(self.h1.ipv4), port)
    }

    /// x → h1 over TCP and IPv6.
    pub fn reaches6(&self, port: u16) -> bool {
        packets::tcp(&self.x.namespace, IpAddr::V6(self.h1.ipv6), port)
    }

    /// h2 → h1 over TCP and IPv4.
    pub fn h2_reaches(&self, port: u16) -> bool {
        packets::tcp(&self.h2.namespace, IpAddr::V4(self.h1.ipv4), port)
    }

    /// x → h1 over UDP and IPv4.
    pub fn reaches_udp(&self, port: u16) -> bool {
        packets::udp(&self.x.namespace, IpAddr::V4(self.h1.ipv4), port)
    }

    /// x pings h1 over IPv4.
    pub fn pings(&self) -> bool {
        packets::ping(&self.x.namespace, IpAddr::V4(self.h1.ipv4))
    }

    /// h1 → x over TCP and IPv4.
    pub fn gets_out(&self, port: u16) -> bool {
        packets::tcp(&self.h1.namespace, IpAddr::V4(self.x.ipv4), port)
    }

    /// h1 → x over TCP and IPv6.
    pub fn gets_out6(&self, port: u16) -> bool {
        packets::tcp(&self.h1.namespace, IpAddr::V6(self.x.ipv6), port)
    }

    /// The current revision of the store.
    pub fn revision(&self) -> u64 {
        sets::revision(&Api::new(self.node.socket()).ask("GET", SETS, None).expect("a list").body)
    }

    /// Waits until a revision is refused with 410. Returns the oldest revision that the error names.
    pub fn oldest_revision_after(&self, gone: u64) -> u64 {
        let ask = || sets_at(&Api::new(self.node.socket()), gone);
        eventually("the status 410", ask, |answer| answer.status == 410);
        let error = self.node.ctl(&["rollback", &gone.to_string(), "--now"]).failure();
        let oldest = error.rsplit(['(', ')']).nth(1).unwrap_or_else(|| panic!("no revision in {error}"));
        let _ = self.node.ctl(&["get", "gnp", "--at", oldest]).success();
        oldest.parse().expect("a revision")
    }
}

/// A global policy for the endpoint of h1, with this `spec` in flow style without `selector`.
pub fn policy(name: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: projectcalico.org/v3\nkind: GlobalNetworkPolicy\nmetadata: {{name: {name}}}\n\
         spec: {{selector: \"ep == 'h1'\", {spec}}}\n"
    )
}

/// An object, with metadata and spec in flow style.
pub fn object(kind: &str, metadata: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: projectcalico.org/v3\nkind: {kind}\nmetadata: {{{metadata}}}\nspec: {{{spec}}}\n"
    )
}

/// Lists the network sets at exactly this revision.
pub fn sets_at(api: &Api, revision: u64) -> Response {
    api.ask("GET", &format!("{SETS}?resourceVersion={revision}&resourceVersionMatch=Exact"), None)
        .expect("an answer")
}
