//! `ctl trace --live` shows what real packets meet, on all hosts of a connection, and leaves nothing behind.

use std::net::Ipv4Addr;
use std::panic::{self, AssertUnwindSafe};
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::run;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::replicas::add_replicas;
use appliance_tests::rng::seed;
use appliance_tests::testbed::{BARE, Testbed, object, policy};
use appliance_tests::{prerequisites, workloads};

/// The exit codes.
const ALLOWED: i32 = 0;
const DENIED: i32 = 1;
const NO_ANSWER: i32 = 2;

const WEB: &str = "ingress: [{action: Deny, protocol: TCP, destination: {ports: [8056]}}, {action: Allow}]";
const FROM_X: &str = "--from 172.17.0.9 --to";

/// Runs a trace at `node`, and calls `send` when `hosts` trace. Returns the exit code, and the output in
/// one line. Without `-o` in the arguments, that is the wide form, which has the steps of each packet.
fn trace(node: &Node, hosts: &[&Host], arguments: &str, send: impl FnOnce()) -> (i32, String) {
    let mut arguments: Vec<&str> = ["trace", "--live"].into_iter().chain(arguments.split(' ')).collect();
    if !arguments.contains(&"-o") {
        arguments.extend(["-o", "wide"]);
    }

    thread::scope(|scope| {
        let ctl = scope.spawn(|| node.ctl(&arguments));
        eventually_true("the trace to begin", || {
            ctl.is_finished() || hosts.iter().all(|host| is_tracing(host))
        });
        send();
        let output = ctl.join().expect("ctl has run");
        print!("{}", output.out);
        eventually_true("the chains to be removed", || hosts.iter().all(|host| !has_chains(host)));
        (output.code, (output.out + &output.err).split_whitespace().collect::<Vec<_>>().join(" "))
    })
}

#[track_caller]
fn check((code, text): (i32, String), expected: i32, parts: &[&str]) {
    assert!(code == expected && parts.iter().all(|part| text.contains(part)), "{code}: {text}");
}

fn is_tracing(host: &Host) -> bool {
    host.namespace.shell("nft list set inet appliance live/on 2>&1 || true").contains("expires")
}

/// Checks that the kernel would end the trace after its ten minutes, and leaves one second of them.
fn shorten_trace(host: &Host) {
    // The time that the node has needed to begin the trace is missing.
    let set = host.namespace.shell("nft list set inet appliance live/on");
    assert_eq!(set.matches("timeout 9m").count() + set.matches("timeout 10m ").count(), 2, "{set}");

    let flush = "flush set inet appliance live/on";
    let fill = "add element inet appliance live/on { ipv4 timeout 1s, ipv6 timeout 1s }";
    assert_eq!(host.namespace.shell(&format!("nft '{flush}; {fill}'")), "");
}

fn has_chains(host: &Host) -> bool {
    host.namespace.shell("nft list table inet appliance").contains("live/")
}

/// Traces at h1 from x.
fn from_x(testbed: &Testbed, to: &str, send: impl FnOnce()) -> (i32, String) {
    trace(&testbed.node, &[&testbed.h1], &format!("{FROM_X} {to}"), send)
}

/// Traces at h1 from x with `--for`, and lets that time pass after `send`.
fn from_x_during(testbed: &Testbed, to: &str, send: impl FnOnce()) -> (i32, String) {
    const TIMER: &str = "live-trace";

    let mut sent = Ok(());
    let traced = from_x(testbed, &format!("{to} --for 10m"), || {
        // A failed test must not wait for the ten minutes either.
        sent = panic::catch_unwind(AssertUnwindSafe(send));
        testbed.node.skip_time(TIMER, Duration::from_secs(600));
    });
    sent.unwrap_or_else(|failure| panic::resume_unwind(failure));

    testbed.node.skip_time(TIMER, Duration::ZERO);
    traced
}

fn with_test_clock(manifest: &str) -> Testbed {
    let mut testbed = Testbed::enforcing(manifest);
    testbed.node.restart_with_test_clock();
    testbed
}

#[test]
fn packets_show_their_rules_and_other_tables() {
    let bed = with_test_clock(BARE);
    let _ = bed
        .node
        .ctl_with(&["apply", "-f", "-", "--wait", "--reason", "ticket 88"], &policy("web", WEB))
        .success();
    let stage = "stage input, HostEndpoint h1-eth0 failsafe no match default/web rule 1 Deny revision";
    check(from_x(&bed, "h1:8056", || assert!(!bed.reaches(8056))), DENIED, &["in eth0", stage, "ticket 88"]);
    check(from_x(&bed, "h1:22", || assert!(bed.reaches(22))), ALLOWED, &["failsafe Allow"]);
    check(
        from_x(&bed, "h1/icmp", || assert!(bed.pings())),
        ALLOWED,
        &["172.17.0.2/icmp:8", "web rule 2 Allow"],
    );
    let ipv6 = format!("--from {} --to [{}]:8055 --via h1", bed.x.ipv6, bed.h1.ipv6);
    check(
        trace(&bed.node, &[&bed.h1], &ipv6, || assert!(bed.reaches6(8055))),
        ALLOWED,
        &["web rule 2 Allow"],
    );

    let _ = bed.h1.namespace.shell(
        "nft 'table ip other { chain in { type filter hook input priority 0; udp dport 8057 drop comment \"old rule\"; }; }'",
    );
    let other = ["web rule 2 Allow", "table ip other chain in handle 2 Deny old rule"];
    check(from_x(&bed, "h1:8057/udp", || assert!(!bed.reaches_udp(8057))), DENIED, &other);

    let mut open = packets::open(&bed.x.namespace, bed.h1.ipv4.into(), 8055).expect("a connection");
    let others = || assert!(packets::carries_data(&mut open) && bed.h2_reaches(8055));
    check(from_x_during(&bed, "h1:8055", others), NO_ANSWER, &["h1: no packet of a new connection"]);
    check(from_x(&bed, "h1:8055 --for 1s", || {}), NO_ANSWER, &["h1: no packet of a new connection"]);
    assert!(!bed.node.log().contains("another process"), "a trace is no drift");
}

#[test]
fn rate_is_limited_and_established_connections_are_only_counted() {
    let bed = with_test_clock(&format!("{BARE}{}", policy("web", WEB)));
    let mut sending_time = Duration::ZERO;
    let (code, text) = from_x_during(&bed, "h1:8055/udp -o yaml", || {
        let socket = bed.x.namespace.inside(|| std::net::UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        socket.set_read_timeout(Some(appliance_tests::eventually::TIMEOUT)).expect("a time limit");

        let start = Instant::now();
        for _ in 0..200 {
            socket.send_to(b"x", (bed.h1.ipv4, 8055)).and_then(|_| socket.recv(&mut [0])).expect("an echo");
        }
        sending_time = start.elapsed();
    });

    // The kernel traces five packets at once, and then 20 in each second.
    let traced_max = 5 + 20 * (sending_time.as_secs() + 1);
    let established = text.split(' ').skip_while(|word| *word != "established:").nth(1);
    assert!(
        established
            .and_then(|count| count.parse().ok())
            .is_some_and(|count: u64| (1..=traced_max).contains(&count)),
        "{text}"
    );
    check((code, text), ALLOWED, &["count: 1 "]);
}

#[test]
fn trial_during_a_trace_gives_both_verdicts() {
    let bed = with_test_clock(&format!("{BARE}{}", policy("web", WEB)));
    let traced = from_x_during(&bed, "h1:8055", || {
        assert!(bed.reaches(8055));
        let tried = policy("web", "ingress: [{action: Deny}]");
        let _ = bed.node.ctl_with(&["apply", "-f", "-", "--confirm", "5m", "--detach"], &tried).success();
        assert!(!bed.reaches(8055));
    });
    check(traced, NO_ANSWER, &["No single answer", "web rule 2 Allow revision", "web rule 1 Deny on trial"]);
    check(from_x(&bed, "h1:8055", || assert!(!bed.reaches(8055))), DENIED, &["with the trial"]);
    assert!(!bed.reaches(8055), "the trial continues");
}

#[test]
fn translated_packets_are_followed_through_the_host() {
    let bed =
        Testbed::enforcing(&format!("{BARE}{}", policy("web", &format!("applyOnForward: true, {WEB}"))));
    let addresses = (Ipv4Addr::new(10, 0, 1, 2), "fd65::2".parse().expect("an address"));
    let server = workloads::attach(&bed.h1, "eth1", addresses);
    let _listeners = Listeners::new(&server.namespace, &[8055]);
    let _ = bed.h1.namespace.shell(
        "echo 1 >/proc/sys/net/ipv4/ip_forward
         nft 'table ip nat { chain pre { type nat hook prerouting priority -100; tcp dport 80 dnat to 10.0.1.2:8055; }; }'",
    );
    let way = ["translated to 10.0.1.2:8055/tcp, in eth0, out eth1", "table ip nat", "stage forward-ingress"];
    check(from_x(&bed, "h1:80", || assert!(bed.reaches(80))), ALLOWED, &way);
    check(from_x(&bed, "h1:80 --dnat 10.0.1.2:8055", || assert!(bed.reaches(80))), ALLOWED, &way);
    let _ = bed.h1.namespace.shell("echo 0 >/proc/sys/net/ipv4/ip_forward");
    check(from_x(&bed, "h1:80", || assert!(!bed.reaches(80))), NO_ANSWER, &["ended outside of nftables"]);
}

#[test]
fn trace_ends_without_its_client_and_without_the_node() {
    let mut bed = Testbed::enforcing(BARE);
    let start = |bed: &Testbed| -> Child {
        let mut ctl = std::process::Command::new(prerequisites::appliance());
        ctl.args(format!("ctl trace --live {FROM_X} h1:8055 --for 10m --socket").split(' '));
        let ctl = ctl.arg(bed.node.socket()).stderr(Stdio::null()).spawn().expect("start ctl");
        eventually_true("the trace to begin", || is_tracing(&bed.h1));
        ctl
    };
    let mut ctl = start(&bed);
    let second = trace(&bed.node, &[], &format!("{FROM_X} h1:22"), || {});
    check(second, NO_ANSWER, &["h1: another live trace is running"]);
    bed.node.apply(&policy("saved-meanwhile", WEB));
    let is_saved = |text: &str| {
        !bed.h1
            .namespace
            .shell(&format!("grep -rl {text} {}/dataplane || true", bed.node.data_dir().display()))
            .is_empty()
    };
    eventually_true("the ruleset to be saved", || is_saved("saved-meanwhile"));
    assert!(is_tracing(&bed.h1) && !is_saved("live/"));
    ctl.kill().and_then(|()| ctl.wait()).expect("end ctl");
    eventually_true("the chains to be removed", || !has_chains(&bed.h1));

    let mut ctl = start(&bed);
    bed.node.kill();
    assert_eq!(ctl.wait().expect("ctl ends").code(), Some(NO_ANSWER));
    shorten_trace(&bed.h1);
    eventually_true("the kernel to end the trace", || !is_tracing(&bed.h1));
    assert!(has_chains(&bed.h1) && bed.reaches(8055) && !bed.reaches(8056));
    bed.node.run();
    eventually_true("the chains to be removed", || !has_chains(&bed.h1));
    assert!(!bed.node.log().contains("chain live/"), "the chains are no drift");
}

#[test]
fn wrong_questions_and_other_roles_are_refused() {
    let bed = Testbed::enforcing(BARE);
    for (to, expected) in [
        ("h1:22 --for 11m", "--for: write a duration from 1s to 10m"),
        ("h1:22 --at 5", "--at"),
        ("192.0.2.1:22", "--via: name the host"),
    ] {
        check(from_x(&bed, to, || {}), NO_ANSWER, &[expected]);
    }
    let file = bed.node.data_dir().with_file_name("operator.kubeconfig").display().to_string();
    let _ = bed
        .node
        .ctl(&["kubeconfig", "--role", "operator", "--user", "otto", "--ttl", "1h", "-o", &file])
        .success();
    let mut ctl = bed.h1.namespace.command(&prerequisites::appliance().display().to_string());
    let refused =
        run(ctl.args(format!("ctl trace --live {FROM_X} h1:22 --kubeconfig {file}").split(' ')), "");
    check((refused.code, refused.err), NO_ANSWER, &["needs the role admin"]);
}

#[test]
fn replica_traces_other_hosts_and_names_one_that_does_not_answer() {
    let mut cluster = Cluster::form_with(1, Options { seed: seed(), enforce: true, ..Options::default() });
    add_replicas(&mut cluster, 2);
    let (server, client) = (&cluster.hosts[0], &cluster.hosts[1]);
    let _listeners = Listeners::new(&server.namespace, &[8055, 8056]);
    let endpoint = format!("node: h1, interfaceName: eth0, expectedIPs: [{}]", server.ipv4);
    cluster.nodes[0]
        .apply(&(object("HostEndpoint", "name: h1-eth0, labels: {ep: h1}", &endpoint) + &policy("web", WEB)));
    let connect = |at: &Node, hosts: &[&Host], port: u16| {
        let send = || assert_eq!(packets::tcp(&client.namespace, server.ipv4.into(), port), port == 8055);
        trace(at, hosts, &format!("--from h2 --to h1:{port}"), send)
    };
    cluster.nodes.iter().for_each(Node::wait_enforced);
    check(
        connect(&cluster.nodes[2], &[server, client], 8055),
        ALLOWED,
        &["h1: 1 packet", "h2: 1 packet", "not policed"],
    );
    check(connect(&cluster.nodes[2], &[server, client], 8056), DENIED, &["web rule 1 Deny revision"]);
    cluster.nodes[1].kill();
    check(connect(&cluster.nodes[2], &[server], 8055), NO_ANSWER, &["web rule 2 Allow", "h2: no answer"]);
}
