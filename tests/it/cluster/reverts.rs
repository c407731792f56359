//! The cluster returns with older data than its hosts have enforced. No host opens by itself.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::ctl::{CommandOutput, program};
use appliance_tests::eventually::{eventually_true, within};
use appliance_tests::packets::{self, Listeners};
use appliance_tests::replicas::add_restricted;

use crate::firewall::assert_has;

const RESUME: &str = " cluster resume";

/// The host first fetches a new copy of the data. After a recovery, it also waits for a leader before it searches.
const HOLD_TIMEOUT: Duration = Duration::from_secs(180);

fn ctl(cluster: &Cluster, at: usize, line: &str) -> CommandOutput {
    cluster.ctl(at, &line.split(' ').collect::<Vec<_>>())
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let _ = program("cp", &["-a", &from.display().to_string(), &to.display().to_string()]).success();
}

/// A virtual machine that boots from an image has neither the table nor the run directory of its last run.
fn revert_first_host(cluster: &mut Cluster, image: &Path) {
    let node = &mut cluster.nodes[0];
    node.kill();
    copy(image, &node.data_dir());
    fs::remove_dir_all(node.run_dir()).expect("the directory exists");
    assert_eq!(cluster.hosts[0].namespace.shell("nft delete table inet appliance"), "");
    node.run();
}

fn wait_for_hold(cluster: &Cluster, server: usize) {
    let check = || ctl(cluster, server, "cluster check");
    let found = within(HOLD_TIMEOUT, "the host to keep its rules", check, |check| check.out.contains(RESUME));
    assert_ne!(found.code, 0);
}

#[test]
fn device_that_joined_after_the_image_of_its_server_stays_closed() {
    let mut cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    let image = tempfile::tempdir().expect("a directory");
    cluster.wait_feature_level(12);
    cluster.nodes[0].stop();
    copy(&cluster.nodes[0].data_dir(), image.path());
    cluster.nodes[0].run();

    let device = add_restricted(&mut cluster);
    let outsider = cluster.network.host(99);
    let address = IpAddr::V4(cluster.hosts[device].ipv4);
    let _listeners = Listeners::new(&cluster.hosts[device].namespace, &[CLOSED, 81, 2222]);
    let reaches = |port| packets::tcp(&outsider.namespace, address, port);
    let _ = ctl(&cluster, 0, "protect h2 --label role=shop --ssh-port 2222 --yes --now").success();
    let _ = ctl(&cluster, 0, "allow 81/tcp --to all --wait").success();

    assert_closed_during(&outsider, &[address], || {
        // The same image twice, which gives the leader the same term twice. No write follows a revert.
        for is_repetition in [false, true] {
            revert_first_host(&mut cluster, image.path());
            wait_for_hold(&cluster, 0);

            for at in [0, device] {
                let status = || ctl(&cluster, at, "status").out;
                let status = cluster.eventually("the advice", status, |status| status.contains(RESUME));
                assert_has(&status, &["last rules", "That can happen after a restore"]);
            }
            assert_has(&ctl(&cluster, 0, "block 192.0.2.1 --wait --timeout 1s").failure(), &["h2", RESUME]);
            cluster.nodes[device].kill();
            cluster.nodes[device].run();

            // At first, the server still has the report of the killed process.
            let status = || ctl(&cluster, device, "status").out;
            cluster.eventually("the new process to keep the rules", status, |status| status.contains(RESUME));
            wait_for_hold(&cluster, 0);
            assert_eq!(reaches(81), !is_repetition, "the last rules stay");

            assert_has(&ctl(&cluster, 0, "cluster resume").failure(), &["h2", "--yes"]);
            let resumed = ctl(&cluster, 0, "cluster resume --yes").success();
            assert_has(&resumed, &["h2 follows the cluster again", "protected again"]);
            let _ = ctl(&cluster, 0, "block 192.0.2.1 --wait").success();
            assert_eq!([81, 2222].map(reaches), [false, true]);
            assert!(
                !ctl(&cluster, 0, "export").success().contains("role=shop"),
                "a restricted host is not trusted"
            );
        }
    });

    assert_has(&ctl(&cluster, 0, "cluster resume").success(), &["Nothing to do"]);
    let _ = ctl(&cluster, 0, "unprotect h2 --wait").success();
    assert!(reaches(CLOSED));
}

#[test]
fn device_keeps_ssh_open_that_the_image_of_its_server_would_close() {
    let mut cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    let image = tempfile::tempdir().expect("a directory");
    let device = add_restricted(&mut cluster);
    let operator = cluster.network.host(99);
    let address = IpAddr::V4(cluster.hosts[device].ipv4);
    let _listeners = Listeners::new(&cluster.hosts[device].namespace, &[2222]);
    let logs_in = || packets::tcp(&operator.namespace, address, 2222);

    let _ = ctl(&cluster, 0, "protect h2 --ssh-port 2222 --ssh-from 192.0.2.0/24 --yes --now").success();
    cluster.nodes[0].stop();
    copy(&cluster.nodes[0].data_dir(), image.path());
    cluster.nodes[0].run();
    let _ = ctl(&cluster, 0, &format!("allow 2222/tcp --from {} --to h2", operator.ipv4)).success();
    let _ = ctl(&cluster, 0, "block 192.0.2.1 --wait").success();

    // With the block, the cluster closes at least as much as the last rules.
    revert_first_host(&mut cluster, image.path());
    wait_for_hold(&cluster, 0);
    let _ = ctl(&cluster, 0, "block 192.0.2.1").success();
    let status = || ctl(&cluster, device, "status").out;
    cluster.eventually("the new reason", status, |status| status.contains("close SSH for some clients"));
    assert!(logs_in());

    let _ = ctl(&cluster, 0, &format!("allow 2222/tcp --from {} --to h2", operator.ipv4)).success();
    let check = || ctl(&cluster, 0, "cluster check");
    cluster.eventually("the host to follow", check, |check| !check.out.contains(RESUME));
    assert!(logs_in());
}

#[test]
fn device_that_was_off_notices_that_its_server_has_made_other_changes() {
    let mut cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    let image = tempfile::tempdir().expect("a directory");
    let device = add_restricted(&mut cluster);
    let outsider = cluster.network.host(99);
    let address = IpAddr::V4(cluster.hosts[device].ipv4);
    let _listeners = Listeners::new(&cluster.hosts[device].namespace, &[81]);
    let is_open = || packets::tcp(&outsider.namespace, address, 81);

    // A later write would reveal the difference, so the cluster must have made its own ones.
    let _ = ctl(&cluster, 0, "protect h2 --ssh-port 22 --yes --now --wait").success();
    cluster.wait_feature_level(14);
    cluster.nodes[0].wait_for_addresses_of("h2");
    cluster.nodes[0].stop();
    copy(&cluster.nodes[0].data_dir(), image.path());
    cluster.nodes[0].run();
    let _ = ctl(&cluster, 0, "allow 81/tcp --to h2 --wait").success();
    assert!(is_open());

    // The server wins the same term again, and its log becomes longer than that of the device.
    cluster.nodes[device].kill();
    revert_first_host(&mut cluster, image.path());
    for port in 9000..9005 {
        let _ = ctl(&cluster, 0, &format!("allow {port}/tcp --to h1")).success();
    }
    cluster.nodes[device].run();

    eventually_true("the lost rule to end", || !is_open());
}

#[test]
fn resume_restores_what_the_image_lacks_of_a_protection() {
    let mut cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    let image = tempfile::tempdir().expect("a directory");
    let restricted = add_restricted(&mut cluster);
    let learner = cluster.add_host();
    cluster.join(learner, 0);
    cluster.wait_role(learner, "voter");
    let _ = ctl(&cluster, 0, "member demote h3").success();
    let one_interface = "{apiVersion: projectcalico.org/v3, kind: HostEndpoint, metadata: {name: old}, spec: {node: h3, interfaceName: lo}}";
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], one_interface).success();
    let _ = ctl(&cluster, 0, "protect h2 --ssh-port 22 --yes --now").success();
    cluster.nodes[0].stop();
    copy(&cluster.nodes[0].data_dir(), image.path());
    cluster.nodes[0].run();
    let narrower = "--ssh-port 2222 --ssh-from 192.0.2.0/24 --outgoing closed --yes --now --wait";
    let _ = ctl(&cluster, 0, &format!("protect h2 h3 {narrower}")).success();

    // The second time, the image knows the hosts only by the member ids that they have given up after the first.
    for _ in 0..2 {
        revert_first_host(&mut cluster, image.path());
        let status =
            || ctl(&cluster, 0, "cluster status").out.split_whitespace().collect::<Vec<_>>().join(" ");
        let _ = within(HOLD_TIMEOUT, "both hosts to keep their rules", status, |status| {
            status.contains("on h2, h3")
        });
        let _ = ctl(&cluster, 0, "cluster resume --yes").success();
        let _ = ctl(&cluster, 0, "block 198.51.100.1 --wait").success();

        let export = ctl(&cluster, 0, "export").success();
        for device in [restricted, learner] {
            let line =
                export.lines().find(|line| line.starts_with("protect") && line.contains(&name(device)));
            assert_has(
                line.expect("a protection"),
                &["2222", "--ssh-from 192.0.2.0/24", "--outgoing closed"],
            );
        }
    }
}

#[test]
fn host_keeps_its_rules_if_the_cluster_is_recovered_from_a_member_that_was_behind() {
    let mut cluster = Cluster::form_with(3, Options { enforce: true, ..Options::default() });
    let outsider = cluster.network.host(99);
    let address = IpAddr::V4(cluster.hosts[1].ipv4);
    let _listeners = Listeners::new(&cluster.hosts[1].namespace, &[CLOSED]);
    let is_open = || packets::udp(&outsider.namespace, address, CLOSED);
    cluster.wait_feature_level(12);
    cluster.make_leader(0);
    cluster.wait_same_history();

    cluster.nodes[2].stop();
    let _ = ctl(&cluster, 0, "protect h2 --label role=db --ssh-port 22 --ssh-from 192.0.2.0/24 --yes --now")
        .success();
    eventually_true("the host to be closed", || !is_open());
    cluster.nodes[0].stop();
    cluster.nodes[1].stop();

    assert_closed_during(&outsider, &[address], || {
        cluster.nodes[2].set_environment("APPLIANCE_FORCE_NEW_CLUSTER", "true");
        cluster.nodes[2].run();
        cluster.nodes[1].skip_wait_for_leader();
        cluster.nodes[1].spawn();
        wait_for_hold(&cluster, 2);

        let _ = ctl(&cluster, 2, "cluster resume --yes").success();
        assert_has(&ctl(&cluster, 2, "export").success(), &["protect h2", "role=db", "192.0.2.0/24"]);
        let _ = ctl(&cluster, 2, "block 198.51.100.1 --wait").success();
    });
}
