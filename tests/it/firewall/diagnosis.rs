//! Each command names the real reason why a client cannot connect, also if that is no rule of ours.

use std::net::TcpListener;
use std::thread;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::testbed::Testbed;

use super::{assert_has, change, ctl, json, protected};

const AT_LOOPBACK: &str = "listens on 3306/tcp only at 127.0.0.1";

fn listen(host: &Host, address: &str) -> TcpListener {
    host.namespace.inside(|| TcpListener::bind(address)).expect("listen")
}

/// Both outputs of a command on a terminal.
fn view(node: &Node, line: &str) -> String {
    let output = node.view(line);
    output.out + &output.err
}

#[track_caller]
fn wait_for_view(node: &Node, line: &str, words: &str) -> String {
    eventually(words, || view(node, line), |view| view.contains(words))
}

#[test]
fn program_at_loopback_is_named_by_each_command() {
    let testbed = protected();
    let node = &testbed.node;
    let database = listen(&testbed.h1, "127.0.0.1:3306");
    let connects = || packets::open(&testbed.x.namespace, testbed.h1.ipv4.into(), 3306).is_ok();

    assert_has(
        &view(node, "trace 172.17.0.9 h1:3306"),
        &["Denied", "A rule alone will not help", AT_LOOPBACK],
    );
    assert!(!view(node, "status").contains(AT_LOOPBACK), "a closed port needs no remark");

    for line in [
        "allow 3306/tcp --wait",
        "status",
        "status --all",
        "status 3306",
        "trace 172.17.0.9 h1:3306",
        "drops --port 3306",
    ] {
        assert_has(&view(node, line), &[AT_LOOPBACK]);
    }
    assert!(!connects());

    let live = thread::scope(|scope| {
        let trace = scope.spawn(|| view(node, "trace 172.17.0.9 172.17.0.2:3306 --live"));
        eventually_true("the end of the trace", || connects() || trace.is_finished());
        trace.join().expect("a trace")
    });
    assert_has(&live, &[AT_LOOPBACK]);

    // A script gets the verdict of the firewall.
    let piped = ctl(node, "trace 172.17.0.9 h1:3306 --json");
    assert!(piped.code == 0 && json(&piped)["verdict"] == "Allow", "{piped:?}");
    assert_has(&piped.err, &[AT_LOOPBACK]);
    for line in ["trace 172.17.0.9 h1:3306", "status 3306"] {
        assert_has(&ctl(node, line).success(), &[AT_LOOPBACK]);
    }

    drop(database);
    for line in ["status 3306", "trace 172.17.0.9 h1:3306"] {
        assert_has(&view(node, line), &["nothing listens on 3306/tcp"]);
    }

    let _database = listen(&testbed.h1, "0.0.0.0:3306");
    assert!(connects());
    assert!(!view(node, "trace 172.17.0.9 h1:3306").contains("listens"));
    assert_has(&view(node, "status 3306"), &["listens on 3306/tcp only for IPv4"]);
}

#[test]
fn sockets_and_bans_of_another_member_are_known() {
    let cluster = Cluster::form_with(2, Options { enforce: true, ..Options::default() });
    cluster.wait_feature_level(15);
    let (node, other) = (&cluster.nodes[0], &cluster.hosts[1]);
    let _database = listen(other, "127.0.0.1:3306");
    let table =
        "table ip old { chain in { type filter hook input priority 0; ip saddr 198.51.100.0/24 drop; }; }";
    assert_eq!(other.namespace.shell(&format!("nft '{table}'")), "");
    change(node, "protect --all --yes --ssh-port 22 --now");

    assert_has(&view(node, "allow 3306/tcp --to all --wait"), &[AT_LOOPBACK]);
    assert_has(
        &view(node, &format!("trace 198.51.100.7 {}:3306", other.ipv4)),
        &["another program drops it (ip old in, handle", AT_LOOPBACK],
    );
    assert_has(
        &view(node, "status 198.51.100.7"),
        &["another program drops its connections (ip old in, handle"],
    );
    assert!(view(node, "status 203.0.113.7").trim_end().ends_with("is not blocked"));
}

/// The node cannot read this rule, so only the recorded drops tell of it.
#[test]
fn recorded_drop_counts_until_its_rule_is_gone() {
    let testbed = protected();
    let table = "table ip old { chain in { type filter hook input priority 0; ip saddr 172.17.0.9 ip ttl > 1 drop; }; }";
    assert_eq!(testbed.h1.namespace.shell(&format!("nft '{table}'")), "");

    let after_attempt = || (testbed.reaches(22), view(&testbed.node, "status 172.17.0.9"));
    eventually("the drop", after_attempt, |(_, view)| {
        view.contains("another program dropped its connections to 22/tcp")
    });

    assert_eq!(testbed.h1.namespace.shell("nft flush chain ip old in"), "");
    assert!(view(&testbed.node, "status 172.17.0.9").trim_end().ends_with("is not blocked"));
}

#[test]
fn limit_of_ssh_is_named_before_and_after_it_drops_a_client() {
    let testbed = protected();
    let node = &testbed.node;
    change(node, "allow 22/tcp --limit 2/60s");
    assert_has(&view(node, "trace 172.17.0.9 h1:22"), &["Allowed", "at most 2/1m new connections"]);

    let after_attempt = || (testbed.reaches(22), view(node, "trace 172.17.0.9 172.17.0.2:22"));
    eventually("the limit", after_attempt, |(_, view)| view.contains("but a rate limit dropped it"));
    assert_has(&view(node, "status 172.17.0.9"), &["a rate limit dropped its connections to 22/tcp"]);
    assert!(!view(node, "trace 172.17.0.3 172.17.0.2:22").contains("dropped"));
}

#[test]
fn lost_address_and_interface_are_named_until_they_return() {
    let testbed = protected();
    let (node, host) = (&testbed.node, &testbed.h1.namespace);
    let add = "ip address add 172.17.0.61/16 dev eth0; ip link add wg0 up type bridge";
    assert_eq!(host.shell(add), "");
    let forward = || ctl(node, "port-forward 80/tcp --address 172.17.0.61 --to :8055 --wait");
    eventually("the cluster to accept NAT", forward, |output| output.code == 0);
    change(node, "allow 8056/tcp --on wg0");

    let is_fine = || {
        let check = ctl(node, "cluster check");
        check.code == 0 && !check.err.contains("needs the")
    };
    eventually_true("no problem", is_fine);

    // A VPN can be down on purpose, so a script that has passed still passes.
    assert_eq!(host.shell("ip link delete wg0"), "");
    let absent = "needs the interface wg0, which is absent on h1";
    wait_for_view(node, "trace 172.17.0.9 h1:8056", absent);
    let check = ctl(node, "cluster check");
    assert!(check.code == 0 && check.err.contains(absent), "{check:?}");

    assert_eq!(host.shell("ip address delete 172.17.0.61/16 dev eth0"), "");
    for line in ["status", "status 80", "trace 172.17.0.9 172.17.0.61:80", "cluster check", "cluster status"]
    {
        wait_for_view(node, line, "needs the address 172.17.0.61, which no host has now");
    }
    assert_ne!(ctl(node, "cluster check").code, 0);
    assert_has(&ctl(node, "status").success(), &["needs the address 172.17.0.61"]);

    assert_eq!(host.shell(add), "");
    eventually_true("the end of the problem", is_fine);
}

#[test]
fn ban_by_a_route_is_named() {
    let testbed = protected();
    let clients = [testbed.x.ipv4.to_string(), testbed.x.ipv6.to_string()];

    for kind in ["unreachable", "blackhole", "prohibit"] {
        for client in &clients {
            let words = "a route discards the replies";
            assert!(!view(&testbed.node, &format!("status {client}")).contains(words));

            assert_eq!(testbed.h1.namespace.shell(&format!("ip route add {kind} {client}")), "");
            assert_has(&view(&testbed.node, &format!("status {client}")), &[words]);
            assert_has(&view(&testbed.node, &format!("trace {client} h1:22")), &[words]);
            assert_eq!(testbed.h1.namespace.shell(&format!("ip route delete {kind} {client}")), "");
        }
    }
}

#[test]
fn whole_address_names_what_else_its_host_does() {
    let testbed = protected();
    let (node, host) = (&testbed.node, &testbed.h1.namespace);
    let tables = "table ip old {
        chain out { type nat hook postrouting priority 100; ip saddr 10.0.1.0/24 masquerade; }
        chain in { type filter hook input priority 0; ip saddr 198.51.100.7 drop; }
    }";

    // The node can read the network in the middle of the script, so the address that the test waits for comes last.
    // The second IPv6 address is deprecated, so that the node does not begin to advertise it.
    let script = format!(
        "ip address add 172.17.0.61/16 dev eth0; ip route replace default via 172.17.0.9; nft '{tables}'
        ip address add fd78::7/64 dev eth0 nodad preferred_lft 0; ip -6 route replace default via {}
        ip link add vmbr1 up type bridge nf_call_iptables 1
        ip address add fd77::1/64 dev vmbr1 nodad; ip address add 10.0.1.1/24 dev vmbr1",
        testbed.x.ipv6
    );
    assert_eq!(host.shell(&script), "");

    let whole = "port-forward any --address 172.17.0.61 --to 10.0.1.2 --wait";
    wait_for_view(node, whole, "chooses the source of these connections instead of 172.17.0.61");
    wait_for_view(node, "trace 10.0.1.2 172.17.0.9:80", "sees 172.17.0.2 as the client");
    wait_for_view(node, "trace 10.0.1.2 172.17.0.61:80", "hairpin on");

    let main = format!("port-forward any --address {} --to fd77::2", testbed.h1.ipv6);
    assert_has(&view(node, &main), &["is the main address of h1"]);

    change(node, "port-forward 443/tcp --to 10.0.1.3");
    assert_has(&view(node, "status 198.51.100.7"), &["but not those that the host forwards from", "443/tcp"]);

    assert_eq!(host.shell("ip link delete vmbr1"), "");
    for line in ["status", "trace 172.17.0.9 172.17.0.61:80", "cluster check"] {
        wait_for_view(node, line, "leads to 10.0.1.2, for which h1 has only its default route");
    }

    let lose =
        "sysctl -qw net.ipv4.conf.eth0.promote_secondaries=1; ip address delete 172.17.0.2/16 dev eth0";
    assert_eq!(host.shell(lose), "");
    wait_for_view(node, "status", "172.17.0.61, which is now the only such address of h1");
}

/// h1 with second addresses at its uplink, and with the networks 10.0.1.0/24 and fd77::/64 at the bridge vmbr1.
fn hypervisor() -> Testbed {
    let testbed = protected();
    let script = format!(
        "ip address add 172.17.0.61/16 dev eth0; ip route replace default via 172.17.0.9
        ip address add fd78::7/64 dev eth0 nodad; ip -6 route replace default via {}
        ip link add vmbr1 up type bridge; ip link add veth7 up master vmbr1 type veth peer name guest; ip link set guest up
        ip address add 10.0.1.1/24 dev vmbr1; ip address add fd77::1/64 dev vmbr1 nodad",
        testbed.x.ipv6
    );

    assert_eq!(testbed.h1.namespace.shell(&script), "");
    testbed
}

#[test]
fn source_of_a_rule_is_missed_while_another_table_masquerades() {
    let testbed = hypervisor();
    let (node, host) = (&testbed.node, &testbed.h1.namespace);

    for (family, source, machine, server) in [
        ("ip", "172.17.0.61", "10.0.1.2", "198.51.100.7:80"),
        ("ip6", "fd78::7", "fd77::2", "[2001:db8::7]:80"),
    ] {
        let rule = format!("masquerade --from {machine} --out-on eth0 --source {source} --wait");
        let words = format!("cannot set the source {source} on h1");
        let lines =
            ["status".to_owned(), "cluster check".to_owned(), format!("trace {machine} {server} --via h1")];

        assert_eq!(host.shell("sysctl -qw net.ipv6.conf.all.forwarding=1"), "");
        change(node, &rule);
        assert!(lines.iter().all(|line| !view(node, line).contains(&words)));

        let chain = "chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }";
        assert_eq!(host.shell(&format!("nft 'table {family} old {{ {chain}; }}'")), "");
        for line in &lines {
            wait_for_view(node, line, &words);
        }
        assert_has(&view(node, &rule), &["chooses the source of these connections"]);

        assert_eq!(host.shell(&format!("nft delete table {family} old")), "");
        eventually_true("the end of the remark", || {
            lines.iter().all(|line| !view(node, line).contains(&words))
        });
    }
}

#[test]
fn forward_names_the_interface_of_its_target_while_that_is_down() {
    let testbed = hypervisor();
    let (node, host) = (&testbed.node, &testbed.h1.namespace);
    let rules = ["port-forward 81/tcp --to 10.0.1.2 --masquerade", "port-forward 82/tcp --to 10.0.1.3"];
    let words = "whose interface is down";

    for rule in rules {
        change(node, rule);
    }
    change(node, "port-forward 83/tcp --to 10.5.0.2 --masquerade");
    assert!(!view(node, "status").contains("leads to"));

    assert_eq!(host.shell("ip link set vmbr1 down"), "");
    for (rule, port) in rules.into_iter().zip([81, 82]) {
        assert_has(&view(node, rule), &["check whether that interface is up"]);
        wait_for_view(node, &format!("status {port}"), words);
        wait_for_view(node, &format!("trace 172.17.0.9 h1:{port}"), words);
    }
    assert!(!view(node, "status 83").contains("leads to"));

    assert_eq!(host.shell("ip link set vmbr1 up"), "");
    eventually_true("the end of the remark", || !view(node, "status").contains(words));
}

#[test]
fn ban_for_forwarded_packets_misses_a_port_that_nat_changes() {
    let testbed = hypervisor();
    let chain = "chain banned { type filter hook forward priority 0; ip saddr 198.51.100.7 tcp dport { 443, 8080 } drop; }";
    assert_eq!(testbed.h1.namespace.shell(&format!("nft 'table ip old {{ {chain}; }}'")), "");

    change(&testbed.node, "port-forward 443/tcp --to 10.0.1.2");
    change(&testbed.node, "port-forward 8080/tcp --to 10.0.1.2:80");
    wait_for_view(
        &testbed.node,
        "status 198.51.100.7",
        "but not those that NAT sends from 8080/tcp to another port",
    );
}
