//! `deny --except` with real packets.

use appliance_tests::eventually::eventually_true;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets;
use appliance_tests::router::Routed;
use appliance_tests::testbed::Testbed;
use ipnet::Ipv4Net;

use super::lists::content;
use super::{assert_has, change, ctl, protected};

#[test]
fn exception_leaves_out_its_clients_and_opens_nothing() {
    let bed = protected();
    let hosts = TestHosts::of(&bed);
    change(&bed.node, "allow 8055/tcp");

    change(&bed.node, "deny 8055-8056/tcp --except 172.17.0.3");
    hosts.check("one IP version", "h2 → h1:8055 ✔, h2 → h1:8056 ✘, x → h1:8055 ✘, h2 → h1/6:8055 ✘");

    change(&bed.node, "deny 8055-8056/tcp --except 172.17.0.3 --remove");
    change(&bed.node, &format!("deny 8055/tcp --except 172.17.0.3,{}", bed.h2.ipv6));
    hosts.check("both", "h2 → h1:8055 ✔, h2 → h1/6:8055 ✔, x → h1:8055 ✘, x → h1/6:8055 ✘");

    change(&bed.node, "deny 8055/tcp --from 172.17.0.3");
    hosts.check("another deny", "h2 → h1:8055 ✘, h2 → h1/6:8055 ✔");
}

#[test]
fn exception_of_an_outgoing_rule_names_servers() {
    let bed = protected();

    change(&bed.node, "deny any --out --to 172.17.0.0/16 --except 172.17.0.3");
    TestHosts::of(&bed).check("outgoing", "h1 → h2:8055 ✔, h1 → x:8055 ✘, h1 → x/6:8055 ✔");
}

#[test]
fn list_is_an_exception_with_its_current_entries() {
    let bed = protected();
    change(&bed.node, "allow 8055/tcp");
    let fill = |address: &str| {
        let set = format!(
            "{{apiVersion: projectcalico.org/v3, kind: GlobalNetworkSet, metadata: {{name: monitors, labels: {{role: monitor}}}}, spec: {{nets: [{address}/32]}}}}"
        );
        bed.node.apply(&set);
    };

    fill("172.17.0.3");
    change(&bed.node, "deny 8055/tcp --except role=monitor");
    assert!(bed.h2_reaches(8055) && !bed.reaches(8055));

    fill("172.17.0.9");
    assert!(!bed.h2_reaches(8055) && bed.reaches(8055));
}

#[test]
fn overruled_allow_is_advised_an_exception_that_works() {
    let bed = protected();
    change(&bed.node, "deny 8055/tcp");

    let warning = ctl(&bed.node, "allow 8055/tcp --from 172.17.0.3").err;
    assert_has(&warning, &["--except 172.17.0.3"]);

    let advice =
        warning.split_once("for all others: ").and_then(|(_, rest)| rest.lines().next()).expect("a command");
    let _ = bed.node.shell_with_etc("/etc".as_ref(), advice).success();
    bed.node.wait_enforced();
    assert!(bed.h2_reaches(8055) && !bed.reaches(8055));
}

/// Runs the command that follows `start` in a text, up to a backtick or the end of the line.
fn follow(bed: &Testbed, text: &str, start: &str) {
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("no {start:?} in {text}"));
    let advice = rest.split(['`', '\n']).next().expect("a command");

    let _ = bed.node.shell_with_etc("/etc".as_ref(), advice).success();
    bed.node.wait_enforced();
}

#[test]
fn rule_that_excepts_its_own_list_is_advised_the_rule_for_all_others() {
    let bed = protected();
    change(&bed.node, "allow 8055/tcp");

    let words = ["deny", "8055/tcp", "--except", "home", "--list", "home", "-f", "-"];
    let warning = bed.node.ctl_with(&words, "172.17.0.3\n").err;
    assert_has(&warning, &["denies nothing"]);

    follow(&bed, &warning, "To deny all others instead: ");
    assert!(bed.h2_reaches(8055) && !bed.reaches(8055));
    assert!(!ctl(&bed.node, "export").success().contains("--from home"));
}

#[test]
fn exceptions_with_a_blank_are_advised_a_comma() {
    let bed = protected();
    change(&bed.node, "allow 8055/tcp");

    let file = "deny 8055/tcp --to h1 --except 172.17.0.2, 172.17.0.3\n";
    let error = bed.node.ctl_with(&["sync", "-", "--yes"], file).failure();
    assert_has(&error, &["line 1", "`deny 8055/tcp --to h1 --except 172.17.0.2,172.17.0.3`"]);

    let error = ctl(&bed.node, "deny 8055/tcp --except 172.17.0.2 172.17.0.3").failure();
    assert!(!error.contains("--from"), "{error}");

    follow(&bed, &error, "write: `");
    assert!(bed.h2_reaches(8055) && !bed.reaches(8055));
}

#[test]
fn replaced_rule_is_not_said_to_stay() {
    let bed = protected();
    let first = "deny 8055/tcp --except 172.17.0.3";
    change(&bed.node, first);

    let wider = ["deny", "8055/tcp", "--except", "172.17.0.3,172.17.0.9"];
    let reply = |flags: &[&str]| bed.node.ctl_on_host(&[&wider[..], flags].concat()).err;
    assert_has(&reply(&["--dry-run"]), &["stays"]);
    assert_eq!(reply(&["--instead-of", first]), "");
}

#[test]
fn list_without_a_rule_is_replaced_tried_and_removed() {
    let bed = protected();
    let store = |address: &str, flags: &[&str]| {
        let _ = bed.node.ctl_with(&[&["list", "home", "-f", "-"], flags].concat(), address).success();
        bed.node.wait_enforced();
    };
    change(&bed.node, "allow 8055/tcp");

    store("172.17.0.3", &[]);
    assert_has(&ctl(&bed.node, "status").success(), &["List: home"]);
    assert!(bed.h2_reaches(8055) && bed.reaches(8055));

    change(&bed.node, "deny 8055/tcp --except home");
    assert!(bed.h2_reaches(8055) && !bed.reaches(8055));

    store("172.17.0.9", &["--confirm", "10m", "--detach"]);
    eventually_true("the trial is in force", || !bed.h2_reaches(8055) && bed.reaches(8055));
    change(&bed.node, "trial abort");
    eventually_true("the trial has ended", || bed.h2_reaches(8055) && !bed.reaches(8055));

    assert_has(&ctl(&bed.node, "list home --remove").failure(), &["still used by `deny 8055/tcp"]);
    change(&bed.node, "deny 8055/tcp --except home --remove");
    change(&bed.node, "deny 8055/tcp --from home --local --for 1h");
    assert_has(&ctl(&bed.node, "list home --remove").failure(), &["the local rules of h1 may use the list"]);
    change(&bed.node, "deny 8055/tcp --from home --local --remove");
    assert_has(&ctl(&bed.node, "list home --remove").success(), &["Removed the list home"]);
    assert!(!ctl(&bed.node, "status").success().contains("home"));

    change(&bed.node, "undo --now");
    assert_eq!(content(&bed.node, "home"), "172.17.0.3");
}

#[test]
fn forwarded_client_stays_an_exception_beside_a_server() {
    let routed = Routed::new();
    let Routed { node, p0, p1, .. } = &routed;
    let run = |line: &str| {
        let _ = node.ctl_on_host(&Vec::from_iter(line.split(' '))).success();
        node.wait_enforced();
    };
    run("protect --yes --ssh-port 22 --forward open");

    let network = Ipv4Net::new(p1.ipv4, 24).expect("a prefix").trunc();
    let other_client = network.network();
    for (except, is_open) in [
        (format!("{},192.0.2.9", p1.ipv4), true),
        (format!("{other_client},{}", p0.ipv4), true),
        (format!("{other_client},192.0.2.9"), false),
    ] {
        let rule = format!("deny 8055/tcp --forward --from {network} --to 0.0.0.0/0 --except {except}");

        run(&rule);
        assert_eq!(packets::open(&p1.namespace, p0.ipv4.into(), 8055).is_ok(), is_open, "{rule}");
        run(&format!("{rule} --remove"));
    }
}
