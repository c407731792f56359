//! `status`, the preview of `protect`, warnings and findings describe the packets of a host with several interfaces, and the commands
//! that they print work.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use appliance_tests::containers::container;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Namespace;
use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::testbed::Testbed;
use rustix::net::{AddressFamily, SocketType, bind, ipproto, listen, socket, sockopt};

use super::{assert_has, change, ctl, json, protected};

const PROTECT: &str = "protect --yes --ssh-port 22";
const HEALTHY: &str = "The cluster of 1 host is healthy";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// The machine 10.0.1.4 behind a new interface of h1.
fn neighbour(testbed: &Testbed, interface: &str) -> Namespace {
    let other = Namespace::new("neighbour");
    let _ = testbed.h1.namespace.shell(&format!(
        "ip link add {interface} up type veth peer name eth0 netns {} && ip address add 10.0.1.1/24 dev {interface}",
        other.name()
    ));
    let _ = other.shell(
        "ip address add 10.0.1.4/24 dev eth0 && ip link set eth0 up && ip route add default via 10.0.1.1",
    );
    other
}

/// Publishes port 80 of the container as 7001, and as 25 at an address that h1 does not have. x gets routes to both.
fn publish(testbed: &Testbed) {
    let _ = testbed.h1.namespace.shell(
        "nft 'table ip nat { chain pre { type nat hook prerouting priority dstnat; \
         iifname != docker0 fib daddr type local tcp dport 7001 dnat to 10.88.0.2:80; \
         ip daddr 10.99.0.240 tcp dport 25 dnat to 10.88.0.2:80; }; }'",
    );
    testbed.x.namespace.ip(&["route", "add", "10.0.0.0/8", "via", &testbed.h1.ipv4.to_string()]);
}

#[track_caller]
fn line<'a>(text: &'a str, part: &str) -> &'a str {
    text.lines().find(|line| line.contains(part)).unwrap_or_else(|| panic!("no {part:?} in:\n{text}"))
}

/// Runs the command at the end of a line.
#[track_caller]
fn follow(node: &Node, text: &str, part: &str) {
    let (_, command) = line(text, part).rsplit_once("appliance ").expect("a command");
    change(node, command);
}

fn status(node: &Node) -> String {
    ctl(node, "status -o wide").success()
}

/// Whether a service is open in the JSON of `status`. It is the one in `list` with this value in `field`.
#[track_caller]
fn is_open(node: &Node, list: &str, field: &str, value: u16) -> bool {
    let status = json(&ctl(node, "status --json"));
    let services = status["hosts"][0][list].as_array().expect("a list");
    let service = services.iter().find(|service| service[field] == value).expect("the service");

    service["isOpen"].as_bool().expect("a state")
}

/// Makes eth0 the uplink of h1.
fn add_default_route(testbed: &Testbed) {
    testbed.h1.namespace.ip(&["route", "add", "default", "via", &testbed.x.ipv4.to_string()]);
}

fn warnings(node: &Node, command: &str) -> String {
    let output = ctl(node, &format!("{command} --dry-run"));
    assert_eq!(output.code, 0, "{output:?}");
    output.err
}

fn wait_for_check(node: &Node, text: &str) {
    eventually(text, || ctl(node, "cluster check"), |check| check.out.contains(text));
}

#[test]
fn status_says_to_whom_a_port_is_open() {
    let testbed = protected();
    change(&testbed.node, &format!("{PROTECT} --forward open"));
    let (node, private) = (&testbed.node, neighbour(&testbed, "eth1"));
    let _container = container(&testbed);
    publish(&testbed);
    follow(node, &warnings(node, "allow 8055/tcp --to 10.0.1.1"), "clients on docker0, eth0 of h1 can reach");
    assert!(
        packets::tcp(&private, ip("10.0.1.1"), 8055)
            && !packets::tcp(&testbed.x.namespace, ip("10.0.1.1"), 8055)
    );
    let shown = status(node);
    assert_has(&shown, &["8055/tcp at 10.0.1.1 - anyone on eth1", "53/tcp - anyone on docker0"]);
    assert_has(&shown, &["Guest bridges: docker0", "are open, except eth0 to docker0, eth1 to docker0"]);
    assert!(is_open(node, "services", "port", 25));

    add_default_route(&testbed);
    assert_has(&status(node), &["25/tcp to 10.99.0.240 (published) anyone"]);
    assert!(packets::tcp(&testbed.x.namespace, ip("10.99.0.240"), 25));

    follow(node, &warnings(node, "deny 25/tcp"), "h1 forwards 25/tcp at 10.99.0.240");
    assert!(!packets::tcp(&testbed.x.namespace, ip("10.99.0.240"), 25));
    assert!(!is_open(node, "services", "port", 25));
    assert_has(&status(node), &["25/tcp to 10.99.0.240 (published) nobody deny 25/tcp --address"]);
}

#[test]
fn status_shows_what_passes_without_a_rule_and_in_spite_of_one() {
    let testbed = protected();
    let node = &testbed.node;
    let ports = r#"{"spec":{"failsafeOutboundHostPorts":[{"protocol":"UDP","port":53,"net":"0.0.0.0/0"},{"protocol":"UDP","port":53,"net":"::/0"}]}}"#;
    change(node, &format!("patch felixconfig node.h1 -p {ports}"));
    change(node, "deny 53/udp --out --on eth0");

    let shown = status(node);
    assert_has(line(&shown, "deny 53/udp"), &["no effect: this always stays open"]);
    assert_has(line(&shown, "Always out"), &["53/udp to 0.0.0.0/0"]);
    assert_has(line(&ctl(node, "report").success(), "Also open"), &["DHCP client"]);
    assert_has(line(&ctl(node, "report -o csv").success(), "h1,68/udp,anywhere"), &["DHCP client"]);
}

#[test]
fn socket_for_ipv6_only_is_closed_by_a_rule_for_ipv4() {
    let testbed = protected();
    let _socket = testbed.h1.namespace.inside(|| {
        let socket = socket(AddressFamily::INET6, SocketType::STREAM, None).unwrap();
        sockopt::set_ipv6_v6only(&socket, true).unwrap();
        bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, 9000))).unwrap();
        listen(&socket, 1).unwrap();
        socket
    });
    change(&testbed.node, "allow 8055,9000/tcp --from 0.0.0.0/0");
    assert_eq!([8055, 9000].map(|port| is_open(&testbed.node, "services", "port", port)), [true, false]);
    assert_has(&ctl(&testbed.node, "status 9000").success(), &["listens on 9000/tcp only for IPv6"]);
}

#[test]
fn preview_names_raw_sockets_ipsec_and_tunnels() {
    let testbed = Testbed::new();
    let (node, h1) = (&testbed.node, &testbed.h1);
    let _socket =
        h1.namespace.inside(|| socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::PIM)).unwrap());
    let _ = h1.namespace.shell(&format!(
        "ip xfrm policy add dst 10.7.0.0/24 dir in tmpl src {} dst {} proto esp mode tunnel && \
         ip link add overlay up type vxlan id 1 dstport 4789",
        testbed.x.ipv4, h1.ipv4
    ));
    let preview = change(node, &format!("{PROTECT} --outgoing closed"));
    assert_has(
        &preview,
        &["- 4789/udp vxlan anyone nobody", "- esp IPsec anyone nobody", "- proto/103 anyone nobody"],
    );
    assert_has(line(&preview, "Cannot send"), &["4789/udp (vxlan)", "esp (IPsec)", "proto/103"]);
    assert_has(&preview, &["To keep esp: appliance allow esp --to h1", "rootless containers"]);

    for name in ["esp", "proto/103"] {
        follow(node, &preview, &format!("To keep sending {name}"));
    }
    change(node, "allow 4789/udp --out --from h1");
    assert!(!status(node).contains("Cannot send"));

    // The peer of the tunnel is x, so a rule for h2 leaves it closed.
    let are_open = || [50, 103].map(|protocol| is_open(node, "protocols", "protocol", protocol));
    change(node, &format!("allow esp --from {}", testbed.h2.ipv4));
    assert_eq!(are_open(), [false; 2]);
    let preview = change(node, &format!("{PROTECT} --allow esp --allow proto/103"));
    assert!(!preview.contains("To keep"), "{preview}");
    assert_eq!(are_open(), [true; 2]);
    assert_has(&status(node), &["esp IPsec anyone", "proto/103 - anyone"]);
}

#[test]
fn preview_has_the_commands_that_keep_forwarded_connections() {
    let testbed = Testbed::new();
    let (node, (guest, _server)) = (&testbed.node, container(&testbed));
    publish(&testbed);
    let preview = change(node, &format!("{PROTECT} --forward open"));
    assert_has(&preview, &["forwarded: all ports out on docker0 anyone anyone on docker0"]);
    assert!(!preview.contains("out on eth0") && is_open(node, "services", "port", 25), "{preview}");
    assert!(!packets::tcp(&testbed.x.namespace, guest.ipv4.into(), 80));

    add_default_route(&testbed);
    let closing = change(node, &format!("{PROTECT} --forward closed"));
    assert_has(&closing, &["forwarded: all other ports out on eth0 anyone nobody"]);
    assert_has(line(&closing, "forwarded: 25/tcp to 10.99.0.240"), &["anyone on docker0"]);
    assert!(!packets::tcp(&guest.namespace, testbed.x.ipv4.into(), 443));
    follow(node, &closing, "To keep forwarding from docker0");
    assert!(packets::tcp(&guest.namespace, testbed.x.ipv4.into(), 443));
    assert_has(&status(node), &["forwarded connections are closed, except docker0 to eth0"]);

    follow(node, &preview, "To keep forwarding from eth0");
    assert!(packets::tcp(&testbed.x.namespace, guest.ipv4.into(), 80));
}

#[test]
fn rule_that_matches_nothing_gets_the_command_that_does() {
    let testbed = protected();
    let node = &testbed.node;
    let _ = testbed.h1.namespace.shell("echo 0 >/proc/sys/net/ipv4/ip_forward");
    assert_has(&warnings(node, "deny 80 --forward --to 10.88.0.2"), &["sysctl net.ipv4.ip_forward=1"]);
    assert_has(&warnings(node, "deny 80 --to 192.0.2.1"), &["appliance deny 80 --out --to 192.0.2.1"]);
    let _container = container(&testbed);
    publish(&testbed);
    let _ =
        testbed.h1.namespace.shell("ip link add lan type bridge && ip link add eth2 master lan type veth");
    for (command, better) in [
        (
            "deny 81,82/tcp --to 10.88.0.2 --reject --for 1m",
            "deny 81/tcp 82/tcp --forward --to 10.88.0.2 --at h1 --reject --for 60s",
        ),
        ("deny 81/tcp --to 10.88.0.0/16", "deny 81/tcp --forward --to 10.88.0.0/16 --at h1"),
        (
            "deny 587/tcp --out --from 10.88.0.2 --on eth0",
            "deny 587/tcp --forward --out-on eth0 --from 10.88.0.2 --at h1",
        ),
        ("deny 25/tcp --to 10.99.0.240", "deny 25/tcp --address 10.99.0.240 --to all"),
        ("deny 25/tcp --forward --to 10.99.0.240", "deny 25/tcp --address 10.99.0.240 --to h1"),
        ("allow 80/tcp", "allow 7001/tcp --to h1"),
        ("deny 7001/tcp --forward", "deny 7001/tcp --to h1"),
        ("deny 443/tcp --forward --to 10.88.0.1", "deny 443/tcp --to 10.88.0.1"),
        ("deny 443/tcp --on eth2", "deny 443/tcp --on lan --to h1"),
    ] {
        assert_has(&warnings(node, command), &[&format!("appliance {better}")]);
        assert!(!warnings(node, better).contains("Warning"), "{better}");
    }
    assert_has(&warnings(node, "allow any --on wg*"), &["no interface wg* on h1", "h1 has docker0, eth0"]);
    for interface in ["wg0", "eth2", "lo"] {
        assert_ne!(ctl(node, &format!("{PROTECT} --ssh-on {interface}")).code, 0, "{interface}");
    }
    assert_has(&warnings(node, &format!("{PROTECT} --ssh-on eth0,wg0")), &["h1 has no interface wg0"]);
}

#[test]
fn guests_of_an_older_protection_are_a_finding_until_the_next_protect() {
    let testbed = protected();
    let node = &testbed.node;
    let _container = container(&testbed);
    publish(&testbed);
    change(node, "label hep protected-h1 appliance/guests --remove");

    let guest = neighbour(&testbed, "virbr0");
    wait_for_check(node, "guests, pods or containers can pass without a rule");
    eventually_true("the guest to pass", || packets::tcp(&guest, ip("10.0.1.1"), 7001));
    assert_has(&status(node), &["h1 is NOT fully protected", "7001/tcp (published) anyone on virbr0"]);

    // The node records a connection a moment after its packets.
    let dry_run = || ctl(node, &format!("{PROTECT} --dry-run")).out;
    eventually("the guest's connection in the plan", dry_run, |plan| plan.contains("for its users"));

    let preview = change(node, PROTECT);
    assert_has(&preview, &["- 7001/tcp (published) anyone on virbr0 nobody"]);
    assert_has(&preview, &["out on docker0 anyone on docker0, virbr0 anyone on docker0"]);
    assert!(!preview.contains("Problem") && !packets::tcp(&guest, ip("10.0.1.1"), 7001), "{preview}");
    wait_for_check(node, HEALTHY);
    follow(node, &preview, "To keep 7001/tcp for its users");
    assert!(packets::tcp(&guest, ip("10.0.1.1"), 7001));
}

#[test]
fn interface_that_is_renamed_while_the_node_is_stopped_is_a_finding() {
    let mut testbed = protected();
    let _private = neighbour(&testbed, "eth1");
    change(&testbed.node, &format!("{PROTECT} --ssh-on eth1"));
    change(&testbed.node, "deny 8055/tcp --on eth1");
    change(&testbed.node, "deny 8055/tcp --on wg0");
    wait_for_check(&testbed.node, HEALTHY);
    testbed.node.stop();
    let _ = testbed.h1.namespace.shell("ip link set eth1 down && ip link set eth1 name lan up");
    testbed.node.run();

    let node = &testbed.node;
    wait_for_check(node, "eth1 is called lan now, so the rule \"deny 8055");
    assert_has(
        &status(node),
        &["NOT fully protected", "so SSH is no failsafe port", "(the interface wg0 is absent)"],
    );
    assert_has(&ctl(node, PROTECT).err, &["nobody could reach SSH"]);
    change(node, &format!("{PROTECT} --ssh-on lan"));
    change(node, "deny 8055/tcp --on eth1 --remove");
    wait_for_check(node, HEALTHY);
}

#[test]
fn commands_name_what_would_defeat_them() {
    let testbed = protected();
    let (node, _guest) = (&testbed.node, container(&testbed));
    let _ = testbed
        .h1
        .namespace
        .shell("ip route replace default dev eth0; ip link add spare type veth peer spare2");
    assert_has(&ctl(node, &format!("{PROTECT} --guests eth*")).err, &["eth0 has the default route of h1"]);
    assert_has(&ctl(node, &format!("{PROTECT} --ssh-on spare")).err, &["spare has no address on h1"]);
    assert_has(
        &warnings(node, "deny 53 --on docker0"),
        &["DNS and DHCP stay open for the guests at docker0"],
    );
    assert_has(&warnings(node, "deny 53"), &["stay open for the guests"]);
    assert_has(
        &warnings(node, &format!("{PROTECT} --ssh-on docker0 --ssh-from 192.0.2.7")),
        &["nobody may reach SSH"],
    );
    change(node, &format!("{PROTECT} --ssh-from 192.0.2.7"));
    assert_has(&warnings(node, "block 192.0.2.0/24"), &["clients that --ssh-from admits"]);
    change(node, "block 203.0.113.9 --by one");
    assert_has(&warnings(node, "unblock 203.0.113.9 --by other"), &["the block of another owner stays"]);
    change(node, "block 198.51.100.0/24");
    assert_has(
        &warnings(node, &format!("{PROTECT} --ssh-from 198.51.100.7")),
        &["are blocked, and cannot reach SSH"],
    );
}
