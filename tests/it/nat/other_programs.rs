//! NAT beside the tables of Docker and libvirt, and the import of other firewalls' NAT.

use std::fs;

use appliance_tests::packets::tcp;

use super::{Gateway, INNER, seen_as};
use crate::firewall::assert_has;

const DOCKER: &str = "iptables-nft-restore <<END
*nat
:DOCKER -
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A DOCKER ! -i docker0 -p tcp --dport 8080 -j DNAT --to-destination 172.17.0.2:80
COMMIT
END";

const RULES: &str = "*nat
-A PREROUTING -i eth0 -p tcp --dport 8080 -j DNAT --to-destination 198.51.100.2:80
-A PREROUTING -p tcp --dport 81 -j REDIRECT --to-ports 443
-A POSTROUTING -s 10.7.0.0/24 -j SNAT --to-source 192.0.2.9-192.0.2.12
-A POSTROUTING -s 198.51.100.0/24 -o eth0 -j MASQUERADE
COMMIT
*filter
:INPUT DROP
:FORWARD DROP
-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
-A INPUT -p tcp -m multiport --dports 22,443 -j ACCEPT
-A FORWARD -m conntrack --ctstate ESTABLISHED,DNAT -j ACCEPT
-A FORWARD -i eth1 -o eth0 -j ACCEPT
COMMIT
";

#[test]
fn forward_takes_a_port_that_docker_publishes() {
    let gateway = Gateway::protected();
    gateway.shell(&format!("echo 1 >/proc/sys/net/ipv4/ip_forward; {DOCKER}"));

    let said = gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));
    assert_has(&said, &["forwards 8080/tcp too"]);
    assert!(tcp(&gateway.p0.namespace, gateway.outside(), 8080));
}

#[test]
fn guest_network_of_libvirt_in_nat_mode_is_named() {
    let gateway = Gateway::new();
    gateway.shell(
        "ip link add virbr0 up type bridge; ip address add 192.168.122.1/24 dev virbr0
        iptables-nft -N LIBVIRT_FWI; iptables-nft -A FORWARD -j LIBVIRT_FWI; iptables-nft -A LIBVIRT_FWI -o virbr0 -j REJECT",
    );

    assert_has(
        &gateway.change("port-forward 8080/tcp --to 192.168.122.5:80"),
        &["libvirt", "<forward mode='open'/>"],
    );
    assert!(!gateway.change(&format!("port-forward 8081/tcp --to {INNER}:80")).contains("libvirt"));
}

#[test]
fn imported_nat_works_without_the_other_firewall() {
    let gateway = Gateway::new();
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().display();
    fs::write(folder.path().join("rules.v4"), RULES).expect("a file");

    let said =
        gateway.change(&format!("import -f {path}/rules.v4 --save-to {path} --yes --now --ssh-port 22"));
    assert_has(
        &said,
        &["port-forward 8080/tcp --to 198.51.100.2:80 --on eth0", "masquerade --on eth1 --out-on eth0"],
    );

    let (p0, p1) = (&gateway.p0, &gateway.p1);
    assert_eq!(seen_as(p0, gateway.outside(), 8080, p1), Some(p0.ipv4.to_string()));
    assert_eq!(seen_as(p1, p0.ipv4.into(), 80, p0), Some(gateway.outside().to_string()));
    assert!(tcp(&p0.namespace, gateway.outside(), 81));

    let saved = fs::read_dir(folder.path().join("from-file")).expect("a folder");
    let saved = String::from_iter(
        saved.map(|file| fs::read_to_string(file.expect("a file").path()).expect("a text")),
    );
    assert_eq!(
        saved,
        "*nat\n-A POSTROUTING -s 10.7.0.0/24 -j SNAT --to-source 192.0.2.9-192.0.2.12\nCOMMIT\n"
    );
}
