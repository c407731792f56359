//! `port-forward any`: a second address that belongs to one machine.

use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr, TcpListener};

use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::delivery::until_delivered;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Host;
use appliance_tests::{packets, prerequisites};
use socket2::{Domain, Socket, Type};

use super::{Gateway, INNER, INNER6, PUBLIC, PUBLIC6, ip, seen_as};
use crate::firewall::assert_has;

const GRE: i32 = 47;
const API_PORT: u16 = 6443;

fn command() -> String {
    format!("port-forward any --address {PUBLIC},{PUBLIC6} --to {INNER},{INNER6}")
}

fn manifest(address: IpAddr) -> String {
    format!(
        "{{apiVersion: appliance/v1, kind: NatPolicy, metadata: {{name: mail}},
           spec: {{selector: all(), portForward: {{wholeAddress: true, address: {address}, toAddress: {INNER}}}}}}}"
    )
}

/// Whether a packet to this address arrives at the receiver.
fn gre_arrives(sender: &Host, to: IpAddr, receiver: &Host) -> bool {
    let to = SocketAddr::new(to, 0);
    let open = || Socket::new(Domain::for_address(to), Type::RAW.nonblocking(), Some(GRE.into())).unwrap();
    let (sending, receiving) = (sender.namespace.inside(open), receiver.namespace.inside(open));

    until_delivered(&receiver.namespace, || sending.send_to(&[0, 0, 8, 0, 0, 0, 0, 0], &to.into())).unwrap();
    receiving.recv(&mut [MaybeUninit::uninit(); 64]).is_ok()
}

impl Gateway {
    /// Whether the inner machine gets a connection of the outer one to this address and port.
    fn machine_gets(&self, address: IpAddr, port: u16) -> bool {
        // The gateway has the same ports, so only the machine's own list of sockets tells who has answered.
        let connection = packets::open(&self.p0.namespace, address, port);
        let Ok(client) = connection.as_ref().map(|open| open.local_addr().unwrap().port()) else {
            return false;
        };

        !self.p1.namespace.shell(&format!("ss -Htn state all '( dport = :{client} )'")).is_empty()
    }

    /// The sources with which the inner machine reaches the outer one.
    fn sources_of_machine(&self) -> [Option<String>; 2] {
        [IpAddr::from(self.p0.ipv4), self.p0.ipv6.into()]
            .map(|server| seen_as(&self.p1, server, 80, &self.p0))
    }

    /// Runs a command in an SSH session from the outer machine to this address.
    fn in_session_at(&self, address: IpAddr, arguments: &[&str], input: &str) -> CommandOutput {
        let session = packets::open(&self.p0.namespace, address, 22).expect("a connection");
        let client = session.local_addr().expect("an address");

        let mut command = self.r1.namespace.command(&prerequisites::appliance().display().to_string());
        command.env("SSH_CONNECTION", format!("{} {} {address} 22", client.ip(), client.port()));
        run(command.arg("ctl").arg("--socket").arg(self.node.socket()).args(arguments), input)
    }
}

#[test]
fn machine_gets_all_ports_and_protocols_and_leaves_with_the_address() {
    let gateway = Gateway::with_second_address();
    let (r1, p0, p1) = (&gateway.r1, &gateway.p0, &gateway.p1);
    let _api = p1.namespace.inside(|| TcpListener::bind(("::", API_PORT))).expect("a port");
    gateway.change(&command());

    for (address, main) in [(ip(PUBLIC), gateway.outside()), (ip(PUBLIC6), gateway.outside6())] {
        for port in [22, 443, API_PORT] {
            assert!(gateway.machine_gets(address, port), "{address} {port}");
        }
        assert!(packets::udp(&p0.namespace, address, 53) && gre_arrives(p0, address, p1), "{address}");
        assert!(
            seen_as(p1, address, 80, p1).is_some() && seen_as(r1, address, 80, p1).is_some(),
            "{address}"
        );

        assert!(packets::tcp(&p0.namespace, main, 22) && !gateway.machine_gets(main, 22), "{main}");
        assert!(!gre_arrives(p0, main, p1), "{main}");
    }
    assert_eq!(gateway.sources_of_machine(), [PUBLIC, PUBLIC6].map(|text| Some(text.to_owned())));

    assert!(packets::ping(&p0.namespace, ip(PUBLIC)));
    assert_eq!(p1.namespace.shell("echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all"), "");
    assert!(!packets::ping(&p0.namespace, ip(PUBLIC)), "the gateway does not answer for the machine");

    gateway.change(&format!("port-forward any --address {PUBLIC},{PUBLIC6} --remove"));
    assert!(packets::tcp(&p0.namespace, ip(PUBLIC), 22) && !gateway.machine_gets(ip(PUBLIC), 22));
    assert_eq!(gateway.sources_of_machine(), [None, None]);
}

#[test]
fn machine_does_not_get_into_the_other_networks_of_the_host() {
    let gateway = Gateway::with_second_address();
    gateway.shell("ip link add eth2 up type veth peer name dmz; ip link set dmz up; ip address add 10.77.0.1/24 dev eth2");
    gateway.change(&command());
    gateway.node.wait_for_addresses_of("h1");

    let trace = || gateway.ctl(&format!("trace {INNER} 10.77.0.5:80 --via h1 -o wide"));
    eventually_true("the route to the third network", || trace().out.contains("forwarding is closed"));
    assert_ne!(trace().code, 0);
}

#[test]
fn deny_and_block_also_close_the_ports_that_stay_open_at_the_host() {
    let gateway = Gateway::with_second_address();
    let (p0, p1) = (&gateway.p0, &gateway.p1);
    let _api = p1.namespace.inside(|| TcpListener::bind(("::", API_PORT))).expect("a port");
    gateway.change(&command());
    gateway.node.wait_for_addresses_of("h1");

    let is_open = |address: IpAddr, port: u16| {
        let is_reached = packets::open(&p0.namespace, address, port).is_ok();
        let is_allowed = || gateway.ctl(&format!("trace {} {address}:{port}", p0.ipv4)).code == 0;

        eventually_true("the trace to agree", || is_allowed() == is_reached);
        is_reached
    };
    let both = |port| [ip(PUBLIC), gateway.outside()].map(|address| is_open(address, port));

    // With a limit, the endpoint has a failsafe chain of its own.
    for limit in ["", " --remove"] {
        gateway.change(&format!("allow 8055/tcp --limit 100/1s{limit}"));
        let deny = format!("deny 22,{API_PORT}/tcp --from {}", p0.ipv4);

        gateway.change(&deny);
        assert_eq!([both(22), both(API_PORT)], [[false, true]; 2]);
        assert!(!gateway.ctl("status").success().contains("no effect"));
        gateway.change(&format!("{deny} --remove"));
    }

    assert_eq!(both(API_PORT), [true, true]);
    gateway.change(&format!("block {}", p0.ipv4));
    assert_eq!(both(API_PORT), [false, true]);
}

#[test]
fn status_names_the_rule_at_its_address() {
    let gateway = Gateway::with_second_address();
    gateway.change(&format!("port-forward any --address {PUBLIC} --to {INNER}"));
    gateway.change(&format!("port-forward 8080/tcp --address {PUBLIC} --to {INNER}:80"));

    for port in ["22/tcp", "9999/udp"] {
        assert_eq!(gateway.rows_with(port, "port-forward any"), [format!("{port} at {PUBLIC}")]);
    }
    assert_eq!(gateway.rows_with("8080/tcp", "port-forward any"), [""; 0]);

    // The command has a rule for each direction, but only one line below the table of ports.
    let status = gateway.ctl("status").success();
    assert_eq!(status.matches("\n  port-forward any").count(), 1, "{status}");

    let view = gateway.0.node.view("status").out;
    assert!(view.contains("all other ports at") && !view.contains("546/udp"), "{view}");
}

#[test]
fn trial_and_undo_take_both_directions_back() {
    let gateway = Gateway::with_second_address();
    let has_address = || {
        let leaves_with_it = gateway.sources_of_machine()[0].as_deref() == Some(PUBLIC);
        [gateway.machine_gets(ip(PUBLIC), 22), leaves_with_it]
    };

    let _ = gateway.ctl(&format!("{} --confirm 10m --detach --at-console", command())).success();
    assert_eq!(has_address(), [true; 2]);
    let _ = gateway.ctl("trial abort").success();
    eventually_true("the trial to end", || has_address() == [false; 2]);

    gateway.change(&command());
    assert_eq!(has_address(), [true; 2]);
    gateway.change("undo --now");
    assert_eq!(has_address(), [false; 2]);
}

#[test]
fn address_of_the_operator_stays_with_the_host() {
    let gateway = Gateway::with_second_address();
    let line = format!("port-forward any --address {PUBLIC} --to {INNER}");
    let words = Vec::from_iter(line.split(' '));

    assert_has(&gateway.in_session_at(ip(PUBLIC), &words, "").failure(), &["your SSH session", PUBLIC]);

    let applied =
        gateway.in_session_at(ip(PUBLIC), &["apply", "-f", "-", "--dry-run"], &manifest(ip(PUBLIC)));
    assert_has(&applied.err, &["can lock you out"]);

    let from_main_address = gateway.in_session_at(gateway.outside(), &words, "");
    assert!(from_main_address.code == 0 && !from_main_address.err.contains("lock"), "{from_main_address:?}");
}

#[test]
fn address_of_the_cluster_keeps_its_ports() {
    let mut gateway = Gateway::with_second_address();
    gateway.0.node.stop();
    gateway.0.node.set_argument("--advertise-address", PUBLIC);
    gateway.0.node.run();

    let _api = gateway.p1.namespace.inside(|| TcpListener::bind(("::", API_PORT))).expect("a port");
    let attempt = || gateway.ctl(&format!("port-forward any --address {PUBLIC} --to {INNER} --dry-run")).err;
    eventually_true("the refusal", || attempt().contains(&format!("the cluster reaches h1 at {PUBLIC}")));

    let _ = gateway.node.ctl_with(&["apply", "-f", "-", "--wait"], &manifest(ip(PUBLIC))).success();
    assert!(gateway.machine_gets(ip(PUBLIC), 443));
    assert_eq!(gateway.rows_with("443/tcp", "mail").len(), 1);

    for port in [22, API_PORT] {
        assert!(packets::open(&gateway.p0.namespace, ip(PUBLIC), port).is_ok(), "{port}");
        assert!(!gateway.machine_gets(ip(PUBLIC), port), "{port}");
        assert_eq!(gateway.rows_with(&format!("{port}/tcp"), "mail"), [""; 0]);
    }
}
