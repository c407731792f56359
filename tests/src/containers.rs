//! A container behind a bridge of a host, and the NAT rules that publish its port.

use std::sync::Arc;

use crate::netns::{Host, Namespace};
use crate::packets::Listeners;
use crate::testbed::Testbed;

/// As Docker and Podman's CNI plugin write them.
pub const IPTABLES: &str = "
    nat() { iptables-nft -t nat \"$@\"; }
    nat -N DOCKER; nat -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER; nat -A DOCKER -i docker0 -j RETURN
    nat -A DOCKER ! -i docker0 -p tcp --dport 7001 -j DNAT --to 10.88.0.2:80
    nat -A DOCKER -d 127.0.0.1 ! -i docker0 -p tcp --dport 7002 -j DNAT --to 10.88.0.2:80
    nat -N CNI; nat -A DOCKER -p tcp -m comment --comment podman -m multiport --dports 7003,7010:7012 -j CNI
    nat -A CNI -s 10.88.0.0/16 -j MARK --set-mark 1; nat -A CNI -p tcp -j DNAT --to 10.88.0.2:80
    nat -A DOCKER -p tcp --dport 7004 -j REDIRECT --to-ports 22";

/// A container behind `docker0` of h1, with a server on port 80.
pub fn container(testbed: &Testbed) -> (Host, Listeners) {
    let host = Host {
        namespace: Arc::new(Namespace::new("container")),
        ipv4: [10, 88, 0, 2].into(),
        ipv6: testbed.h1.ipv6,
    };
    let _ = testbed.h1.namespace.shell(&format!(
        "ip link add docker0 up type veth peer name eth0 netns {} && ip address add 10.88.0.1/16 dev docker0 && \
         echo 1 >/proc/sys/net/ipv4/ip_forward",
        host.namespace.name()
    ));
    let _ = host.namespace.shell(
        "ip address add 10.88.0.2/16 dev eth0 && ip link set eth0 up && ip route add default via 10.88.0.1",
    );
    let listeners = Listeners::new(&host.namespace, &[80]);
    (host, listeners)
}
