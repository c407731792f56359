//! DNS never depends on the node, and learned addresses survive what happens to the node, to its table and to its cluster.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use appliance_tests::dns::{Internet, ask_briefly};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::node::Node;
use appliance_tests::process::KillOnDrop;
use appliance_tests::trials::trial_name;
use appliance_tests::{ctl, prerequisites, units};
use rustix::process::Signal;
use serde_json::json;

use super::{ALLOW, assert_no_repair, wait_finding, with_names};

/// The node never looks up a name with this pattern by itself.
const NAME: &str = "api.pay.example.com";

#[test]
fn dns_works_and_nothing_opens_while_the_node_is_dead_or_hangs() {
    let mut internet = with_names();
    let kept = internet.address(NAME);
    internet.node.kill();
    assert!(!internet.learns(NAME) && internet.may_send(kept));

    internet.node.run();
    internet.node.wait_enforced();
    assert!(internet.learns(NAME) && internet.may_send(kept));
    assert_eq!(
        internet.ctl(&format!("trace --from h1 --to {kept}:443")).code,
        0,
        "the node has adopted the address"
    );

    internet.node.signal(Signal::STOP);
    eventually_true("all threads to stop", || internet.node.is_stopped());
    let lookup = || internet.h1.namespace.inside(|| ask_briefly(internet.dns.ipv4.into(), NAME));
    let during_hang = eventually("the lease to end", lookup, Option::is_some).expect("an address");
    assert!(!internet.may_send(during_hang) && internet.may_send(kept));
    internet.node.signal(Signal::CONT);
    eventually_true("the node to learn from the copy", || internet.may_send(during_hang));

    internet.node.stop();
    assert!(!internet.learns(NAME) && internet.may_send(kept));
    internet.node.run();
    internet.node.wait_enforced();
    assert_no_repair(&internet);
}

#[test]
fn addresses_survive_a_repair_a_trial_a_disarm_and_a_change_of_the_names() {
    let internet = with_names();
    let kept = internet.address(NAME);
    assert_eq!(internet.h1.namespace.shell("nft flush ruleset"), "");
    let unknown = "198.19.0.1".parse().unwrap();
    eventually_true("the repair", || !internet.may_send(unknown) && internet.may_send(kept));
    eventually_true("the node to hold responses again", || internet.learns(NAME));

    for (decision, stays) in [("abort", false), ("confirm --at-console", true)] {
        let started =
            internet.change("allow 443 --out --to *.new.example --confirm 5m --detach --at-console");
        let [on_trial, stored] = ["a.new.example", NAME].map(|name| internet.address(name));
        assert!(internet.may_send(on_trial) && internet.may_send(stored) && internet.may_send(kept));
        internet.change(&format!("trial {decision} {}", trial_name(&started)));
        assert_eq!([on_trial, stored].map(|address| internet.may_send(address)), [stays, true], "{decision}");
    }

    let emergency = |arguments: &[&str]| {
        let mut command = internet.h1.namespace.command(&prerequisites::appliance().display().to_string());
        let _ =
            ctl::run(command.args(arguments).arg("--data-dir").arg(internet.node.data_dir()), "").success();
    };
    let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    emergency(&["disarm", "--for", "10m", "--reason", "test", "--yes-open", &host_name]);
    let while_disarmed = internet.address(NAME);
    emergency(&["arm"]);
    eventually_true("the address to be open", || internet.may_send(while_disarmed));

    // A program may still have the address when a rule for its name appears.
    let earlier = internet.address("late.example.net");
    let before = internet.node.revision();
    internet.change("allow 443 --out --to *.example.com,*.example.net");
    internet.change(&format!("{ALLOW} --remove"));
    assert!(internet.may_send(earlier) && internet.may_send(kept));
    internet.change(&format!("rollback {before} --now"));
    assert!(!internet.may_send(earlier) && internet.may_send(kept));
}

#[test]
fn name_stays_open_while_the_other_names_of_its_rule_change() {
    let internet = Internet::closed();
    let apply = |other: usize| {
        let policy = json!({
            "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": {"name": "p"},
            "spec": {"egress": [{"action": "Allow", "destination": {"domains": [NAME, format!("*.n{other}.example")]}}]},
        });
        internet.ctl_with("apply --wait -f -", &policy.to_string())
    };
    let _ = apply(0).success();
    let (kept, is_done) = (internet.address(NAME), AtomicBool::new(false));
    let send = || {
        let mut refused = 0;
        while !is_done.load(Ordering::Relaxed) {
            refused += usize::from(!Internet::sends(kept));
            thread::sleep(Duration::from_millis(1));
        }
        refused
    };
    let namespace = &internet.h1.namespace;
    let (codes, refused) = thread::scope(|scope| {
        let sender = scope.spawn(|| namespace.inside(send));
        let codes = [1, 2, 3].map(|other| apply(other).code);
        is_done.store(true, Ordering::Relaxed);
        (codes, sender.join().unwrap())
    });
    assert_eq!((codes, refused), ([0; 3], 0));
    assert_no_repair(&internet);
}

#[test]
fn restricted_host_learns_after_a_boot_without_its_cluster() {
    let mut internet = Internet::prepare();
    let server = internet.lan.host(20);
    let mut first = Node::start_with(&server, "server", &["--advertise-address", &server.ipv4.to_string()]);
    let create = || first.ctl_on_host(&["token", "create", "--restricted"]);
    let printed = eventually("a token", create, |printed| printed.code == 0).out;
    let token = printed.split_whitespace().find(|word| word.starts_with("at1.")).expect("a token");
    internet.node.set_argument("--join", &format!("{}:6443", server.ipv4));
    internet.node.set_argument("--token", token);
    internet.node.run();
    for line in [
        "protect h1 --yes --now --ssh-port 22 --outgoing closed --wait",
        "allow 443 --out --from h1 --to *.pay.example.com --wait",
    ] {
        let run = || first.ctl_on_host(&line.split(' ').collect::<Vec<_>>());
        eventually(line, run, |output| output.code == 0);
    }
    first.wait_for_addresses_of("h1");

    let learned = internet.address(NAME);
    assert!(internet.may_send(learned));
    assert_eq!(first.ctl_on_host(&["trace", "--from", "h1", "--to", &format!("{learned}:443")]).code, 0);

    first.stop();
    internet.node.stop();
    assert_eq!(internet.h1.namespace.shell("nft flush ruleset"), "");
    assert!(units::boot(&internet.h1.namespace, &internet.node.data_dir()));
    assert!(!internet.learns(NAME) && !internet.may_send(learned));
    internet.node.spawn();
    eventually_true("the node to learn", || internet.learns(NAME));
    assert!(!internet.learns("other.example.com"));
}

#[test]
fn taken_queue_is_a_finding_and_copies_still_teach() {
    let mut internet = Internet::prepare();
    let bind = "import socket, struct, sys\n\
                queue = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 12)\n\
                queue.send(struct.pack('=IHHII', 28, 0x302, 1, 0, 0) + struct.pack('!HH', 0, 24945) + struct.pack('=HH4B', 8, 1, 1, 0, 0, 0))\n\
                print(flush=True)\n\
                sys.stdin.read()";
    let mut command = internet.h1.namespace.command("python3");
    let mut other = KillOnDrop(
        command.args(["-c", bind]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python3"),
    );
    assert!(BufReader::new(other.0.stdout.take().expect("a pipe")).lines().next().is_some());
    internet.start_closed();
    internet.change(ALLOW);
    wait_finding(&internet, Some("cannot read the netfilter queue 24945"));
    let address = internet.address(NAME);
    eventually_true("the copy to teach", || internet.may_send(address));

    drop(other);
    wait_finding(&internet, None);
    assert!(internet.learns(NAME) && internet.may_send(address));
}
