//! A host that cannot enforce a change gives no tick, and says if its version is the reason.

use std::fs;

use appliance_cluster::records::feature_level;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::node::Node;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::rng::seed;
use appliance_tests::testbed::Testbed;

const FAULT: &str = "APPLIANCE_FAULT";
const NEWER: &str = "newer-version";

/// The feature level of a node with the fault [`NEWER`].
fn newer_level() -> u32 {
    feature_level::supported() + 1
}

fn ctl(node: &Node, line: &str) -> CommandOutput {
    node.ctl_on_host(&Vec::from_iter(line.split(' ')))
}

fn names_version(text: &str) -> bool {
    text.contains("too old for the cluster") && text.contains("needs an upgrade")
}

fn protect(node: &Node, hosts: &str) {
    let protect = || ctl(node, &format!("protect {hosts} --yes --now --ssh-port 22 --wait"));
    eventually("the protection", protect, |output| output.code == 0);
}

/// Runs each kind of command on `node`, for a `host` that is too old. They allow `port` and the next two.
fn check_commands(node: &Node, host: &str, port: u16) {
    eventually("the status", || ctl(node, &format!("status {host}")).out, |printed| names_version(printed));

    let view = node.view(&format!("allow {port}/tcp --to {host}"));
    assert!(view.code == 0 && view.out.starts_with("! ") && names_version(&view.out), "{view:#?}");

    let script = ctl(node, &format!("allow {}/tcp --to {host}", port + 1));
    assert!(script.code == 0 && script.out.starts_with("! ") && names_version(&script.out), "{script:#?}");

    let waiting = ctl(node, &format!("allow {}/tcp --to {host} --wait --timeout 1h", port + 2));
    assert!(waiting.code == 1 && names_version(&waiting.err), "{waiting:#?}");
}

#[test]
fn too_old_host_says_so_after_its_start() {
    let mut testbed = Testbed::new();
    protect(&testbed.node, "h1");
    testbed.node.stop();
    testbed.node.set_environment(FAULT, NEWER);
    testbed.node.run();
    let _ = testbed.node.logged(&format!("the feature level of the cluster is {}", newer_level()));
    testbed.node.stop();
    testbed.node.unset_environment(FAULT);
    testbed.node.run();

    check_commands(&testbed.node, "h1", 8055);

    let local = testbed.node.view("allow 8060/tcp --local --for 1h");
    assert!(local.code == 0 && local.out.starts_with("! ") && names_version(&local.err), "{local:#?}");
    let repeated = ctl(&testbed.node, "allow 8060/tcp --local --for 1h");
    assert!(repeated.code == 0 && names_version(&repeated.err), "{repeated:#?}");
    assert!(!testbed.reaches(8055) && !testbed.reaches(8060));
}

#[test]
fn too_old_host_says_so_on_all_members_if_the_level_rises_while_it_runs() {
    let mut cluster = Cluster::form_with(3, Options { seed: seed(), enforce: true, ..Options::default() });
    let client = cluster.network.host(200);
    let _listeners = Listeners::new(&cluster.hosts[2].namespace, &[8055, 8060]);
    protect(&cluster.nodes[0], "h3");
    for number in [0, 1] {
        cluster.nodes[number].set_environment(FAULT, NEWER);
        cluster.restart(number);
        cluster.wait_healthy();
    }

    cluster.pause_process(2);
    let raise = || cluster.ctl(0, &["cluster", "raise-feature-level", "--yes"]);
    eventually_true("the level to rise", || {
        raise().code == 0 && cluster.status(0).is_some_and(|status| status["featureLevel"] == newer_level())
    });
    cluster.resume(2);
    let _ = cluster.nodes[2].logged("this host needs an upgrade");

    for (node, port) in cluster.nodes.iter().zip([8055, 9000, 9010]) {
        // Each node learns the versions of the others in the background.
        eventually_true("the version to be known", || names_version(&ctl(node, "allow 80/tcp --to h3").out));
        check_commands(node, "h3", port);
    }

    // This node has loaded a policy, to which it can add a local rule.
    let local = cluster.nodes[2].view("allow 8060/tcp --local --for 1h");
    assert!(local.code == 0 && !local.out.starts_with("! ") && names_version(&local.err), "{local:#?}");

    let reaches = |port| packets::tcp(&client.namespace, cluster.hosts[2].ipv4.into(), port);
    assert!(reaches(8060) && !reaches(8055));
}

#[test]
fn held_host_gives_no_tick_for_a_local_rule() {
    let mut testbed = Testbed::new();
    protect(&testbed.node, "h1");
    testbed.node.stop();
    let data = testbed.node.data_dir();
    let image = data.with_extension("image");
    assert_eq!(testbed.h1.namespace.shell(&format!("cp -a {} {}", data.display(), image.display())), "");

    testbed.node.run();
    let _ = ctl(&testbed.node, "block 203.0.113.7 --wait").success();
    testbed.node.stop();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(image, data).unwrap();
    testbed.node.run();
    let _ = testbed.node.logged("keeps its last rules");

    let local = testbed.node.view("allow 8060/tcp --local --for 1h");
    assert!(
        local.code == 0 && local.out.starts_with("! ") && local.err.contains("kernel does not have"),
        "{local:#?}"
    );
    assert!(!testbed.reaches(8060));
}
