//! A host with two addresses of each IP version, a container with a published port, and an inner network for NAT.

use std::net::SocketAddr;
use std::path::Path;

use appliance_tests::netns::{Host, Namespace};
use appliance_tests::packets::{self, Listeners, Request};

use super::installation::Installation;

const SECOND_ADDRESSES: [&str; 2] = ["172.17.0.102", "fd17::102"];

/// The published port 7001 leads to port 80 of the container.
const DOCKER: &str = "
    iptables-nft -t nat -N DOCKER
    iptables-nft -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
    iptables-nft -t nat -A DOCKER ! -i docker0 -p tcp --dport 7001 -j DNAT --to 10.88.0.2:80";

pub(super) struct Gateway {
    pub(super) installation: Installation,
    inner: Guest,
    container: Guest,
    _server_at_client: Listeners,
}

/// A machine behind a bridge of the host, with a server on port 80.
struct Guest {
    _listeners: Listeners,
    namespace: Namespace,
}

impl Gateway {
    pub(super) fn start(ctl: &Path, node_binary: &Path) -> Gateway {
        let (installation, (container, inner)) = Installation::start_with(ctl, node_binary, |host| {
            for address in SECOND_ADDRESSES {
                host.add_address("eth0", address.parse().expect("an address"));
            }
            assert_eq!(host.namespace.shell(&format!("echo 1 >/proc/sys/net/ipv4/ip_forward; {DOCKER}")), "");

            (Guest::behind(host, "docker0", "10.88.0"), Guest::behind(host, "lan0", "192.168.7"))
        });

        let server = Listeners::new(&installation.client.namespace, &[81, 82]);
        Gateway { installation, inner, container, _server_at_client: server }
    }

    /// Makes one connection, which is written as `client reaches 172.17.0.2:80` or `client misses 172.17.0.2:80`.
    pub(super) fn connect(&self, line: &str) {
        let [client, result, server] = Vec::from_iter(line.split(' '))[..] else {
            panic!("cannot read `{line}`")
        };
        let server: SocketAddr = server.parse().expect("an address and a port");
        let client = match client {
            "client" => &self.installation.client.namespace,
            "host" => &self.installation.host.namespace,
            "container" => &self.container.namespace,
            "inner" => &self.inner.namespace,
            _ => panic!("`{line}` has an unknown client"),
        };

        if result == "reaches" {
            assert!(
                packets::is_eventually_answered(client, server.ip(), Request::Tcp(server.port())),
                "{line}"
            );
        } else {
            assert!(!packets::tcp(client, server.ip(), server.port()), "{line}");
            self.installation.wait_output("drops -o json", &format!("\"port\": {},", server.port()));
        }
    }
}

impl Guest {
    /// The host has the address 1 in the network `prefix`, and the guest has 2.
    fn behind(host: &Host, bridge: &str, prefix: &str) -> Guest {
        let namespace = Namespace::new("guest");

        // With snooping, the bridge would send IGMP reports at random times, which `--impact` mentions on a host without a default route.
        let on_host = format!(
            "ip link add {bridge} up type bridge mcast_snooping 0 && ip address add {prefix}.1/24 dev {bridge} && \
             ip link add veth-{bridge} up master {bridge} type veth peer name eth0 netns {}",
            namespace.name()
        );
        let on_guest = format!(
            "ip address add {prefix}.2/24 dev eth0 && ip link set eth0 up && ip route add default via {prefix}.1"
        );

        assert_eq!(host.namespace.shell(&on_host) + &namespace.shell(&on_guest), "");
        Guest { _listeners: Listeners::new(&namespace, &[80]), namespace }
    }
}
