//! The description of a network agrees with the kernel.

use std::net::IpAddr;

use appliance_host::network::{self, NetworkReader, READ_ROUTES_MAX};

use crate::netns::{inside, sh};

const CARDS: &str = "n=0; for name in eth0 eth1 wg0 tailscale0; do
    ip link add $name up type veth peer name peer$n; ip link set peer$n up
    ip address add 10.0.$n.1/24 dev $name; ip address add fd00:$n::1/64 dev $name nodad; n=$((n + 1))
done";

/// Each is added to the earlier ones: metrics, a second uplink, wg-quick, and Tailscale.
const ROUTING: [&str; 4] = [
    "ip route add default dev eth1 metric 20; ip route add default dev eth0 metric 10
     ip -6 route add default dev eth1 metric 20; ip -6 route add default dev eth0 metric 10
     ip route add unreachable 192.0.2.0/24",
    "ip route add default dev eth1 table 2; ip rule add fwmark 2 table 2; ip rule add from 10.0.1.1 table 2
     ip -6 route add default dev eth1 table 2; ip -6 rule add from fd00:1::1 table 2; ip rule add iif wg0 table 2",
    "for ip in 'ip -4' 'ip -6'; do $ip route add default dev wg0 table 51820
     $ip rule add not fwmark 51820 table 51820; $ip rule add table main suppress_prefixlength 0; done",
    "ip route add 100.64.0.0/10 dev tailscale0 table 52; ip route add throw 100.65.0.0/16 table 52
     ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable; ip rule add pref 5270 table 52",
];

/// Runs commands in the namespace of the calling thread.
fn script(commands: &str) -> String {
    sh(&["sh", "-ec", commands])
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn packets_leave_where_the_kernel_routes_them() {
    inside(|_, _| {
        script(CARDS);
        let mut reader = NetworkReader::open().unwrap();
        let others =
            ["10.0.1.9", "192.0.2.9", "198.51.100.9", "100.64.0.9", "100.65.0.9", "fd00:3::9", "2001:db8::9"]
                .map(ip);
        for commands in ROUTING {
            script(commands);
            let network = reader.read().unwrap().summary();
            for from in ["10.0.0.1", "10.0.1.1", "fd00::1", "fd00:1::1"].map(ip) {
                for to in others.into_iter().filter(|to| to.is_ipv4() == from.is_ipv4()) {
                    let route = script(&format!("ip route get {to} from {from} 2>&1 || true"));
                    let expected = route.split_whitespace().skip_while(|word| *word != "dev").nth(1);
                    assert_eq!(
                        network.leaving(None, from, to),
                        Vec::from_iter(expected),
                        "{route} after {commands}"
                    );
                }
            }
        }
    });
}

#[test]
fn reader_follows_renames_forwarding_and_special_routes() {
    inside(|_, _| {
        script(&format!("{CARDS}; echo 0 >/proc/sys/net/ipv4/ip_forward"));
        let mut reader = NetworkReader::open().unwrap();
        assert!(!reader.read().unwrap().forwards_ipv4);
        script("echo 1 >/proc/sys/net/ipv4/ip_forward");
        assert!(reader.read().unwrap().forwards_ipv4);

        script("ip link set wg0 down; ip link set wg0 name vpn; ip route add local 198.18.0.0/16 dev lo");
        script("ip route add default nexthop via 10.0.0.9 nexthop via 10.0.1.9");
        let network = reader.read().unwrap();
        assert_eq!(network.renamed_to("wg0"), Some("vpn"));
        assert!(network.is_own(ip("198.18.3.4")));
        assert_eq!(network.arriving(ip("192.0.2.9"), ip("10.0.0.1")), ["eth0", "eth1"]);
    });
}

#[test]
fn router_with_too_many_routes_knows_only_its_links() {
    inside(|_, _| {
        script(CARDS);
        let route = r#"{ print "route add 11." int($1 / 256) "." $1 % 256 ".0/24 dev eth1" }"#;
        script(&format!("seq {READ_ROUTES_MAX} | awk '{route}' | ip -batch -"));
        let network = network::read().unwrap();
        assert!(network.routing.routes.len() < 20, "{:?}", network.routing);
        assert_eq!(network.arriving(ip("10.0.2.9"), ip("10.0.0.1")), ["wg0"]);
        assert!(network.arriving(ip("11.0.7.9"), ip("10.0.0.1")).contains(&"eth1"));
    });
}
