//! What the commands say about the guests at a bridge, compared with their packets for each setting of the kernel.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use appliance_tests::delivery::until_delivered;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Namespace;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::testbed::Testbed;

const PORT: u16 = 8055;
const GUEST: [&str; 2] = ["172.17.0.77", "fd77::77"];
const CLIENT: [&str; 2] = ["172.17.0.9", "fd77::9"];
const PROTECT: &str = "protect --forward closed --yes --now --ssh-port 22";
const KEEP: &str = "allow any --forward --on vmbr0 --out-on vmbr0";

/// The host h1 with a guest at the bridge of its uplink.
struct Hypervisor {
    testbed: Testbed,
    _listeners: Listeners,
    guest: Namespace,
}

impl Hypervisor {
    /// `settings` is a script for the host, whose bridges are not filtered before. `None` if the kernel lacks br_netfilter,
    /// which is a failure in CI.
    fn new(settings: &str) -> Option<Hypervisor> {
        if !Path::new("/proc/sys/net/bridge").exists() {
            let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
            assert!(!is_ci, "these tests need br_netfilter: run `sudo modprobe br_netfilter`");

            eprintln!("skipped: the kernel has not loaded br_netfilter");
            return None;
        }

        let mut testbed = Testbed::new();
        let guest = Namespace::new("guest");
        testbed.node.stop();
        let _ = testbed.h1.namespace.shell(&format!(
            "set -e
            sysctl -qw net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
            ip link add vmbr0 up type bridge; ip addr flush dev eth0; ip link set eth0 master vmbr0
            ip addr add 172.17.0.2/16 dev vmbr0; ip addr add fd77::2/64 dev vmbr0 nodad
            ip route replace default via 172.17.0.9
            ip link add veth7 up master vmbr0 type veth peer name eth0 netns {}
            {settings}",
            guest.name()
        ));
        let _ = guest.shell("ip addr add 172.17.0.77/16 dev eth0; ip addr add fd77::77/64 dev eth0 nodad; ip link set eth0 up");
        let _ = testbed.x.namespace.shell("ip addr add fd77::9/64 dev eth0 nodad; ip neigh flush dev eth0");
        testbed.node.run();

        let hypervisor = Hypervisor { testbed, _listeners: Listeners::new(&guest, &[PORT]), guest };
        eventually_true("the guest", || hypervisor.reaches_guest() == [true; 2]);
        Some(hypervisor)
    }

    /// For IPv4 and IPv6.
    fn reaches_guest(&self) -> [bool; 2] {
        GUEST.map(|address| packets::tcp(&self.testbed.x.namespace, address.parse::<IpAddr>().unwrap(), PORT))
    }

    /// Whether a datagram with this number of VLAN tags reaches the guest. The tags have the id 0, which the guest accepts without a VLAN interface.
    fn reaches_guest_with_tags(&self, tags: usize) -> bool {
        let socket = self.guest.inside(|| UdpSocket::bind((GUEST[0], 7001))).unwrap();
        socket.set_nonblocking(true).unwrap();

        // The headers of Ethernet, of IPv4 from the client to the guest, and of UDP for the port 7001.
        let frame = format!(
            "ffffffffffff020000000009{}0800 4500001c000000004011 2259 ac110009ac11004d 9c401b5900080000",
            "81000000".repeat(tags)
        );
        let send = format!(
            "python3 -c 'import socket; socket.socket(socket.AF_PACKET, socket.SOCK_RAW).sendto(bytes.fromhex(\"{frame}\"), (\"eth0\", 0))'"
        );
        let client = &self.testbed.x.namespace;
        assert_eq!(until_delivered(client, || client.shell(&send)), "");

        socket.recv(&mut [0; 1]).is_ok()
    }

    fn trace_allows(&self) -> [bool; 2] {
        [0, 1].map(|version| {
            let printed = self.view(&format!("trace {} {} {PORT}", CLIENT[version], GUEST[version]));
            assert!(printed.contains("h1"), "{printed}");
            printed.contains("Allowed")
        })
    }

    fn view(&self, line: &str) -> String {
        let output = self.testbed.node.view(line);
        output.out + &output.err
    }

    fn pipe(&self, line: &str) -> String {
        let output = self.testbed.node.ctl_on_host(&Vec::from_iter(line.split(' ')));
        output.out + &output.err
    }

    #[track_caller]
    fn check(&self, expected: [bool; 2]) {
        assert_eq!(self.reaches_guest(), expected);
        eventually("the trace", || self.trace_allows(), |allows| *allows == expected);
    }
}

/// Closes forwarding, after which the guest must be reachable only in the versions that are not `filtered`.
fn check_closing(settings: &str, filtered: [bool; 2]) {
    let Some(host) = Hypervisor::new(settings) else { return };
    let closes = filtered.contains(&true);

    let preview = host.pipe(&format!("{PROTECT} --dry-run"));
    let plan = host.view(PROTECT);
    if closes {
        // A router closes all its paths, so its row names no interface.
        let path = if settings.contains(ROUTE) { "" } else { " out on vmbr0" };
        for text in [&preview, &plan] {
            super::assert_has(text, &[&format!("- forwarded: all ports{path} anyone nobody")]);
        }
    }
    host.check(filtered.map(|is_filtered| !is_filtered));

    let status = host.pipe("status");
    assert_eq!(status.contains("except vmbr0 to vmbr0"), filtered.contains(&false), "{status}");

    let reply = host.view(KEEP);
    assert!(!reply.contains("Warning"), "{reply}");
    host.check([true; 2]);

    let reply = host.view(&format!("deny {PORT}/tcp --forward --on vmbr0 --out-on vmbr0"));
    assert_eq!(reply.contains("meet no rule"), filtered.contains(&false), "{reply}");
    host.check(filtered.map(|is_filtered| !is_filtered));

    // A test cannot load a module, so it runs only the rest of the advice.
    if let Some((_, advice)) = reply.split_once("modprobe br_netfilter && ") {
        let _ = host.testbed.h1.namespace.shell(advice.lines().next().unwrap());
    }
    host.check([false; 2]);
}

const FILTER: &str = "sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1";
const ROUTE: &str = "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1";

#[test]
fn filtered_bridge_needs_no_forwarding_to_meet_the_rules() {
    check_closing(FILTER, [true; 2]);
}

#[test]
fn filtered_bridge_of_a_router_meets_the_rules() {
    check_closing(&format!("{FILTER}; {ROUTE}"), [true; 2]);
}

#[test]
fn option_of_one_bridge_filters_one_ip_version() {
    check_closing("ip link set vmbr0 type bridge nf_call_ip6tables 1", [false, true]);
}

#[test]
fn unfiltered_bridge_is_not_called_closed() {
    check_closing("", [false; 2]);
}

#[test]
fn unfiltered_bridge_of_a_router_is_not_called_closed() {
    check_closing(ROUTE, [false; 2]);
}

#[test]
fn rule_before_the_protection_keeps_the_guests_when_the_filter_begins_later() {
    let Some(host) = Hypervisor::new("") else { return };
    host.view(KEEP);
    host.view(PROTECT);
    host.view(&format!("deny {PORT}/tcp --forward --to {}", GUEST[1]));
    host.check([true; 2]);

    let _ = host.testbed.h1.namespace.shell(FILTER);
    host.check([true, false]);
}

#[test]
fn plan_names_a_filtered_bridge_without_an_address() {
    let Some(host) = Hypervisor::new(&format!("{FILTER}; ip link add vmbr5 up type bridge")) else { return };
    host.view(KEEP);

    for plan in [host.pipe(&format!("{PROTECT} --dry-run")), host.view(PROTECT)] {
        let rows = Vec::from_iter(plan.lines().filter(|line| line.contains("forwarded:")));
        assert!(matches!(rows[..], [row] if row.contains("vmbr5") && !row.contains("vmbr0")), "{plan}");
    }
}

#[test]
fn each_deny_for_the_bridge_of_the_uplink_is_advised_the_filter_for_both_versions() {
    let Some(host) = Hypervisor::new("ip address delete fd77::2/64 dev vmbr0") else { return };
    let _ = host.view(PROTECT);

    for flags in ["", " --on vmbr0", &format!(" --to {}", GUEST.join(","))] {
        let reply = host.pipe(&format!("deny {PORT}/tcp --forward{flags} --dry-run"));
        assert!(
            reply.contains("iptables=1 net.bridge.bridge-nf-call-ip6tables=1")
                && !reply.contains("ip_forward"),
            "{reply}"
        );
    }
}

#[test]
fn deny_for_a_guest_names_the_missing_filter_until_it_is_there() {
    let Some(host) = Hypervisor::new("") else { return };
    let _ = host.view(PROTECT);

    let reply = host.view(&format!("deny {PORT}/tcp --forward --to {}", GUEST[0]));
    assert!(reply.contains("meet no rule") && !reply.contains("ip_forward"), "{reply}");
    host.check([true; 2]);

    let lines =
        ["status".to_owned(), "cluster check".to_owned(), format!("trace {} {} {PORT}", CLIENT[0], GUEST[0])];
    for line in &lines {
        eventually(line, || host.pipe(line), |printed| printed.contains("needs the module br_netfilter"));
    }

    let _ = host.testbed.h1.namespace.shell("sysctl -qw net.bridge.bridge-nf-call-iptables=1");
    host.check([false, true]);
    for line in &lines {
        eventually(line, || host.pipe(line), |printed| !printed.contains("needs the module br_netfilter"));
    }
}

#[test]
fn block_names_the_missing_filter_while_the_client_reaches_the_guest() {
    let Some(host) = Hypervisor::new("") else { return };
    let _ = host.view(PROTECT);
    let _ = host.view(KEEP);

    let gap = "the block needs the module br_netfilter on h1";
    assert!(!host.view(&format!("status {}", CLIENT[0])).contains(gap));
    for client in CLIENT {
        assert!(host.pipe(&format!("block {client} --wait")).contains(gap), "{client}");
    }

    let check = |is_reached: [bool; 2]| {
        host.check(is_reached);

        for (client, is_reached) in CLIENT.into_iter().zip(is_reached) {
            let status = format!("status {client}");
            let replies = [host.view(&status), host.pipe(&status), host.pipe(&format!("block {client}"))];

            assert!(replies.iter().all(|reply| reply.contains(gap) == is_reached), "{replies:?}");
        }
    };
    check([true; 2]);

    let _ = host.testbed.h1.namespace.shell("sysctl -qw net.bridge.bridge-nf-call-ip6tables=1");
    check([true, false]);

    let _ = host.testbed.h1.namespace.shell(FILTER);
    check([false; 2]);
}

#[test]
fn block_names_a_bridge_without_an_address_only_if_it_has_a_card() {
    let settings = "ip link set vmbr0 type bridge nf_call_iptables 1
        ip link add vmbr5 up type bridge; ip link add eth5 up master vmbr5 type veth peer name outer";
    let Some(host) = Hypervisor::new(settings) else { return };
    let names_gap = || host.pipe("block 198.51.100.7 --dry-run").contains("br_netfilter");

    eventually_true("the warning", names_gap);

    host.testbed.h1.namespace.ip(&["link", "delete", "eth5"]);
    eventually_true("the end of the warning", || !names_gap());
}

#[test]
fn each_command_names_the_tagged_frames_that_pass_a_filtered_bridge() {
    let Some(host) = Hypervisor::new(FILTER) else { return };
    let passing = || [0, 1, 2].map(|tags| host.reaches_guest_with_tags(tags));
    assert_eq!(passing(), [true; 3]);

    let names_tags = |printed: &String| printed.contains("VLAN tag or PPPoE");
    let in_vlan = "trace 10.10.0.9 10.10.0.7:5432 --via h1 --interface vmbr0 --out-interface vmbr0";
    let deny = "deny 5432/tcp --forward --to 10.10.0.7";

    assert!(names_tags(&host.pipe(&format!("{PROTECT} --dry-run"))) && names_tags(&host.view(PROTECT)));
    let reply = host.pipe(&format!("{deny} --wait"));
    assert!(names_tags(&reply), "{reply}");
    host.check([false; 2]);
    assert_eq!(passing(), [false, true, true]);

    let lines = ["block 10.10.0.9", "block fd10::9", "status 10.10.0.9", "status", "cluster check", in_vlan];
    for line in lines {
        eventually(line, || host.pipe(line), names_tags);
    }
    assert!(names_tags(&host.view("status")));
    let trace = host.view(in_vlan);
    assert!(trace.contains("Not known") && !trace.contains("Denied"), "{trace}");
    let in_script = super::ctl(&host.testbed.node, in_vlan);
    assert!(in_script.code == 2 && in_script.out.starts_with("! Not known"), "{in_script:?}");

    let advice = reply.split_once("To filter them: ").and_then(|(_, rest)| rest.lines().next()).unwrap();
    let _ = host.testbed.h1.namespace.shell(advice);
    assert_eq!(passing(), [false, false, true]);
    for line in lines {
        eventually(line, || host.pipe(line), |printed| !names_tags(printed));
    }
    assert!(host.view(in_vlan).contains("two VLAN tags"));
}
