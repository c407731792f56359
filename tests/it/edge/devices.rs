//! A server with devices, for the tests of a fleet. The server h1 has the number 0.

use std::time::Duration;

use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::eventually;
use appliance_tests::packets;
use appliance_tests::prerequisites::appliance;
use appliance_tests::rng::seed;
use serde_json::Value;

use super::network::ctl;

/// A port on which the hosts listen, and that no rule opens unless a test says so.
pub(super) const SERVICE: u16 = 5432;

pub(super) fn server() -> Cluster {
    let mut cluster = Cluster::form_with(1, Options { seed: seed(), enforce: true, ..Options::default() });
    cluster.nodes[0].restart_with_test_clock();
    cluster.wait_feature_level(14);
    cluster
}

pub(super) fn token(cluster: &Cluster, flags: &str) -> String {
    cluster.token(0, &Vec::from_iter(flags.split_whitespace()))
}

/// Starts a device with the settings `join` and `token`, and returns its number once it enforces the rules.
pub(super) fn add_device(cluster: &mut Cluster, token: &str) -> usize {
    let number = cluster.add_host();
    cluster.begin_join_with(number, 0, token);
    wait_enforcing(cluster, number);
    number
}

pub(super) fn wait_enforcing(cluster: &Cluster, number: usize) {
    let state = || {
        cluster
            .member_seen_by(0, number)
            .map(|member| (member["reachable"].clone(), member["enforcement"].clone()))
    };

    cluster.eventually("the device to enforce the rules", state, |state| {
        *state == Some((true.into(), "Enforcing".into()))
    });
}

pub(super) fn members(cluster: &Cluster) -> Vec<String> {
    let status = cluster.status(0).expect("a status");
    let names = status["members"].as_array().expect("members").iter().map(|member| &member["name"]);

    names.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Waits until the server counts the silence of a device.
pub(super) fn wait_silent(cluster: &Cluster, number: usize) {
    let line = format!("member remove {} --silent-for 1s --dry-run", name(number));
    let matches = || ctl(&cluster.nodes[0], &line).out;

    eventually("the silence to count", matches, |printed| printed.contains("1 host would be removed"));
}

/// Lets the silence clock of the server be ahead by this many days in all.
pub(super) fn skip_days(cluster: &Cluster, days: u64) {
    cluster.nodes[0].skip_time("silence", Duration::from_secs(days * 86_400));
}

pub(super) fn reaches(cluster: &Cluster, from: usize, to: usize, port: u16) -> bool {
    packets::tcp(&cluster.hosts[from].namespace, cluster.hosts[to].ipv4.into(), port)
}

/// Waits until `cluster check` reports a problem with this text, and returns its whole output.
pub(super) fn wait_problem(cluster: &Cluster, text: &str) -> String {
    cluster
        .eventually(
            text,
            || ctl(&cluster.nodes[0], "cluster check"),
            |check| check.code == 1 && check.out.contains(text),
        )
        .out
}

pub(super) fn wait_healthy(cluster: &Cluster) {
    let _ = cluster.eventually(
        "a healthy cluster",
        || ctl(&cluster.nodes[0], "cluster check"),
        |check| check.code == 0,
    );
}

/// Runs `appliance reset` for the stopped node of a host.
pub(super) fn reset(cluster: &Cluster, number: usize, flags: &[&str]) -> CommandOutput {
    let node = &cluster.nodes[number];
    let mut command = cluster.hosts[number].namespace.command(&appliance().display().to_string());
    command.args(["reset", "--yes", "--data-dir"]).arg(node.data_dir()).args(flags);

    run(command.env("APPLIANCE_RUN_DIR", node.run_dir()), "")
}

/// The command with which `cluster check` lets the host with this name replace the old member, without `appliance ctl`.
pub(super) fn advised_replacement(cluster: &Cluster, name: &str) -> String {
    let start = format!("member replace {name} --with ");
    let printed = eventually(
        "the alarm",
        || ctl(&cluster.nodes[0], "cluster check").out,
        |printed| printed.contains(&start),
    );
    let (_, rest) = printed.split_once(&start).expect("the command");

    format!("{start}{}", rest.split_whitespace().next().expect("a fingerprint"))
}
