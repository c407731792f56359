//! `--local`.

use std::fs;

use appliance_tests::eventually::eventually_true;
use appliance_tests::packets::{Listeners, open, tcp};
use appliance_tests::replicas::add_restricted;
use appliance_tests::testbed::Testbed;

use super::network::{ctl, servers, wait_prints};

#[test]
fn restricted_host_changes_its_rules_without_the_cluster_and_reports_them_later() {
    let mut cluster = servers(1);
    let (device, client) = (add_restricted(&mut cluster), cluster.network.host(50));
    let _listeners = Listeners::new(&cluster.hosts[device].namespace, &[8055, 8056]);
    let address = cluster.hosts[device].ipv4.into();
    let open_ports = || [8055, 8056].map(|port| tcp(&client.namespace, address, port));
    let _ = ctl(&cluster.nodes[0], "protect h2 --allow 8056/tcp --yes --now --wait").success();
    cluster.nodes[0].stop();

    let node = &mut cluster.nodes[device];
    let _ = ctl(node, "allow 8055/tcp --local --for 2h").success();
    let _ = ctl(node, "deny 8056/tcp --reject --local --for 2h").success();
    assert_eq!(open_ports(), [true, false]);
    let _ = ctl(node, &format!("block {} --local --for 2h", client.ipv4)).success();
    node.kill();
    node.spawn();
    let node = &cluster.nodes[device];
    wait_prints(&cluster, node, "status", "allow 8055/tcp --to h2 --local");
    assert_eq!(open_ports(), [false, false]);
    let _ = ctl(node, &format!("block {} --local --remove", client.ipv4)).success();
    assert_eq!(open_ports(), [true, false]);
    let trace = format!("trace --from {} --to h2:8055/tcp -o wide", client.ipv4);
    wait_prints(&cluster, node, &trace, "ctl-local");

    cluster.nodes[0].run();
    let server = &cluster.nodes[0];
    wait_prints(&cluster, server, "history disarm -o json", "deny 8056/tcp");
    wait_prints(&cluster, server, "cluster check", "local rule");
    wait_prints(&cluster, server, &trace, "ctl-local");
    assert!(ctl(server, "deny 8055/tcp --to h2 --wait").err.contains("the local rules of h2"));
    assert_eq!(open_ports(), [true, false]);
    let _ = ctl(&cluster.nodes[device], "allow 8055/tcp --local --remove").success();
    assert_eq!(open_ports(), [false, false]);
}

#[test]
fn rule_ends_without_the_node_and_at_a_reboot() {
    let mut testbed = Testbed::new();
    let _ = ctl(&testbed.node, "protect --yes --now --wait").success();
    let _ = ctl(&testbed.node, "allow 8055/tcp 8056/tcp --local --for 24h").success();
    let _ = ctl(&testbed.node, "allow 8057/tcp --confirm 10m --detach --at-console").success();
    assert!(testbed.reaches(8055) && testbed.reaches6(8056) && testbed.reaches(8057));
    let _ = ctl(&testbed.node, "allow 8056/tcp --local --for 5s").success();
    testbed.node.stop();
    eventually_true("the kernel to end the rule", || !testbed.reaches(8056));
    assert!(testbed.reaches(8055));

    // A reboot empties the kernel and changes its id.
    let file = testbed.node.socket().with_file_name("local-rules.json");
    let saved = fs::read_to_string(&file).expect("the file");
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("an id");
    fs::write(file, saved.replace(boot.trim(), "earlier")).expect("write");
    assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
    testbed.node.run();
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055));
}

#[test]
fn guards_and_limits_refuse_with_a_reason() {
    let cluster = servers(2);
    let (node, host, client) = (&cluster.nodes[0], &cluster.hosts[0], cluster.network.host(50));
    let _ = ctl(node, "protect --ssh-port 22 --yes --now --wait").success();
    for (line, reason) in [
        ("allow 80/tcp --local", "needs --for"),
        ("allow 80/tcp --local --for 25h", "at most 24h"),
        ("allow 80/tcp --to h2 --local --for 1h", "only this host"),
        ("allow 80/tcp --from site-of:h2 --local --for 1h", "needs the cluster"),
        (&format!("block {} --local --for 1h", cluster.hosts[1].ipv4), "h2"),
    ] {
        let refusal = ctl(node, line).failure();
        assert!(refusal.contains(reason), "{line}: {refusal}");
    }
    let _ssh = Listeners::new(&host.namespace, &[22]);
    let session = open(&client.namespace, host.ipv4.into(), 22).expect("a session");
    let _ = node
        .ctl_in_session(&session, &["block", &client.ipv4.to_string(), "--local", "--for", "1h"])
        .failure();
    let _ = node.ctl_in_session(&session, &["deny", "any", "--local", "--for", "1h"]).success();
    assert!(tcp(&client.namespace, host.ipv4.into(), 22));

    let _ = ctl(node, "deny any --local --remove").success();
    let from = client.ipv4.to_string();
    let _ = ctl(node, &format!("allow ssh --from {from} --local --for 1h")).success();
    let _ = ctl(node, "protect --ssh-port 22 --ssh-from 192.0.2.0/24 --yes --now --wait").success();
    let removed = node.ctl_in_session(&session, &["allow", "ssh", "--from", &from, "--local", "--remove"]);
    assert!(removed.err.contains("can lock you out"), "{removed:?}");
}
