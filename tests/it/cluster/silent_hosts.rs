//! What a command says while a host is down: its tick, its warning, and `--wait`.

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::{self, CommandOutput};
use appliance_tests::enforcement::enforcing_cluster;
use appliance_tests::eventually::eventually;
use appliance_tests::node::Node;
use appliance_tests::prerequisites::appliance;
use appliance_tests::replicas::{add_replicas, add_restricted};
use appliance_tests::rng::seed;
use serde_json::Value;

const SILENT: &str = "h3 has not answered for";

fn script(node: &Node, line: &str) -> CommandOutput {
    node.ctl(&Vec::from_iter(line.split(' ')))
}

/// The leader h1, the replica h2, and the replica h3, which both know to be down.
fn with_silent_host() -> Cluster {
    let mut cluster = Cluster::form_with(1, Options { seed: seed(), enforce: true, ..Options::default() });
    add_replicas(&mut cluster, 2);
    let _ =
        script(&cluster.nodes[0], "protect --all --allow 80/tcp --ssh-port 22 --yes --now --wait").success();

    cluster.nodes[2].stop();
    wait_until_known(&cluster.nodes[1], true);
    cluster
}

/// Waits until a member that does not lead knows whether a host is down.
fn wait_until_known(node: &Node, is_down: bool) {
    // With a revision that nobody has, every silent host lags.
    let path = format!("/cluster/enforcement?onlySilent=true&revision={}", u64::MAX);
    let lagging = || node.api().ask("GET", &path, None).ok()?.body["lagging"].as_array().map(Vec::len);
    eventually("the record of the silent host", lagging, |count| *count == Some(usize::from(is_down)));
}

#[test]
fn commands_name_a_silent_host_if_they_concern_it() {
    let mut cluster = with_silent_host();
    let node = &cluster.nodes[1];

    let denied = node.view("deny 80/tcp --from 192.0.2.1 --to all").success();
    assert!(denied.starts_with("! Denied") && denied.contains(", on 2 of 3 hosts\n"), "{denied}");
    assert!(denied.contains(SILENT) && denied.contains("stays open until it returns"), "{denied}");

    let unrelated = node.view("allow 81/tcp --to h1").success();
    assert_eq!(unrelated, "* Allowed 81/tcp from anywhere to h1\n");
    for line in ["allow 82/tcp --to h1", r#"patch felixconfiguration node.h1 -p {"spec":{"logPrefix":"h1"}}"#]
    {
        let CommandOutput { out, err, code } = script(node, line);
        assert!(code == 0 && !format!("{out}{err}").contains("h3"), "{line}: {out}{err}");
    }

    for line in [
        "deny 80/tcp --from 192.0.2.1 --to all",
        "label h3 role=db",
        "undo --now",
        "allow 83/tcp --to all --confirm 1h --detach --at-console",
        "trial confirm --at-console",
    ] {
        let CommandOutput { out, err, code } = node.view(line);
        assert!(
            code == 0 && !out.contains("* ") && format!("{out}{err}").contains(SILENT),
            "{line}: {out}{err}"
        );
    }

    let ban = script(node, "block 192.0.2.2 --by jail").success();
    assert!(ban.starts_with("! Blocked 192.0.2.2, on 2 of 3 hosts\n") && ban.contains(SILENT), "{ban}");

    let policy = "apiVersion: projectcalico.org/v3\nkind: GlobalNetworkPolicy\nmetadata: {name: imported}\n\
                  spec: {selector: all(), ingress: [{action: Allow}]}\n";
    let mut import = std::process::Command::new(appliance());
    import.args(["ctl", "datastore", "migrate", "import", "-f", "-", "--socket"]).arg(node.socket());
    let imported = ctl::run(&mut import, policy);
    assert!(imported.code == 0 && imported.err.contains(SILENT), "{imported:?}");

    let result: Value =
        serde_json::from_str(&script(node, "block 192.0.2.3 --json").success()).expect("JSON");
    assert!(result["notInForce"].to_string().contains(SILENT), "{result}");

    cluster.nodes[2].run();
    wait_until_known(&cluster.nodes[1], false);
    assert_eq!(cluster.nodes[1].view("block 192.0.2.4").success(), "* Blocked 192.0.2.4\n");
}

#[test]
fn wait_ignores_an_unaffected_host_after_a_restart_of_the_leader_but_covers_earlier_commands() {
    let mut cluster = with_silent_host();
    let leader = &mut cluster.nodes[0];
    let _ = script(leader, "allow 81/tcp --to h1 --wait").success();

    leader.stop();
    leader.run();
    let _ = script(leader, "label h2 role=web --wait").success();

    let _ = script(leader, "allow 82/tcp --to h3").success();
    let error = script(leader, "allow 83/tcp --to h1 --wait --timeout 0").failure();
    assert!(error.contains("not yet enforced") && error.contains("h3 ("), "{error}");
}

#[test]
fn wait_ignores_a_device_that_stops_right_after_its_join_and_a_leader_that_stops() {
    let mut cluster = enforcing_cluster();
    cluster.make_leader(0);
    let device = add_restricted(&mut cluster);
    eventually("the device to serve", || cluster.ctl(device, &["get", "nodes"]).code, |code| *code == 0);
    cluster.nodes[device].stop();

    wait_until_known(&cluster.nodes[1], true);
    cluster.nodes[0].stop();
    cluster.wait_leader(&[1, 2]);

    let _ = script(&cluster.nodes[1], "allow 81/tcp --to h2 --wait").success();
}

#[test]
fn wait_ignores_a_crashed_leader_until_a_change_concerns_it() {
    let arguments = ["--log-level", "info,appliance_server::enforcement=debug"].map(str::to_owned).to_vec();
    let mut cluster =
        Cluster::form_with(3, Options { seed: seed(), enforce: true, arguments, ..Options::default() });

    // A block concerns every host.
    let blocked = script(&cluster.nodes[0], "block 192.0.2.1 --wait --json").success();
    let revision =
        serde_json::from_str::<Value>(&blocked).expect("JSON")["revision"].as_u64().expect("a revision");

    let others = |leader: usize| [(leader + 1) % 3, (leader + 2) % 3];
    let is_copied = |leader: &usize| {
        others(*leader).iter().all(|voter| last_copy(&cluster.nodes[*voter]) >= Some(revision))
    };
    let crashed = eventually("the copies of the reports", || cluster.wait_leader(&[0, 1, 2]), is_copied);
    cluster.nodes[crashed].kill();

    let successor = &cluster.nodes[cluster.wait_leader(&others(crashed))];
    let _ = script(successor, "allow 81/tcp --wait").success();

    let block = script(successor, "block 192.0.2.2 --wait --timeout 0");
    assert!(block.out.contains("until it returns"), "{block:?}");
    let error = block.failure();
    assert!(error.contains("not yet enforced"), "{error}");
}

/// The revision at which a voter has last copied the reports of its leader.
fn last_copy(voter: &Node) -> Option<u64> {
    let log = voter.log();
    let (_, rest) = log.rsplit_once("copied the reports of the leader revision=")?;
    rest.split_whitespace().next()?.parse().ok()
}
