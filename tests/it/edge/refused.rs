//! A device that the cluster does not admit is reported on both sides, with the command that helps.

use std::fs;
use std::time::Duration;

use appliance_tests::clocks::{TEN_YEARS, clock_environment, set_clock_offset};
use appliance_tests::cluster::{Cluster, name};
use appliance_tests::packets::Listeners;

use super::devices::{
    SERVICE, add_device, advised_replacement, members, reaches, reset, server, token, wait_enforcing,
    wait_healthy, wait_problem, wait_silent,
};
use super::network::{ctl, wait_prints};
use crate::firewall::assert_has;

const DEVICE: usize = 1;
const HOUR: Duration = Duration::from_secs(3_600);

fn protected_server() -> Cluster {
    let cluster = server();
    run(&cluster, "protect --yes --now --ssh-port 22");
    cluster
}

fn run(cluster: &Cluster, line: &str) -> String {
    ctl(&cluster.nodes[0], line).success()
}

/// Starts the node of a device, which must end with an error. Returns what its `status` says then.
fn try_to_join(cluster: &mut Cluster, device: usize, token: &str) -> String {
    cluster.begin_join_with(device, 0, token);
    assert!(!cluster.nodes[device].wait().success());

    ctl(&cluster.nodes[device], "status").failure()
}

#[test]
fn device_with_an_expired_token_is_reported_and_admitted_from_the_server() {
    let mut cluster = protected_server();
    let token = token(&cluster, "--restricted --label role=shop --ttl 1m");
    cluster.nodes[0].skip_time("expiry", HOUR);

    cluster.add_host();
    let status = try_to_join(&mut cluster, DEVICE, &token);
    let advice = advised_replacement(&cluster, "h2");
    assert_has(&status, &["the token expired", &advice]);
    assert_has(&wait_problem(&cluster, "the token expired"), &[&cluster.hosts[DEVICE].ipv4.to_string()]);

    assert_has(&ctl(&cluster.nodes[0], &advice).err, &["ends in 24 hours"]);
    cluster.nodes[DEVICE].spawn();
    wait_enforcing(&cluster, DEVICE);
    wait_healthy(&cluster);
    assert_has(&run(&cluster, "export"), &["protect h2 --label role=shop"]);
    assert_eq!(cluster.member_seen_by(0, DEVICE).unwrap()["restricted"], true);
}

#[test]
fn expired_token_of_an_administrator_and_revoked_token_need_a_new_one() {
    let mut cluster = protected_server();
    cluster.add_host();
    cluster.nodes[0].skip_time("expiry", Duration::from_secs(120));

    let expired = token(&cluster, "--label role=db --ttl 1m");
    assert_has(&try_to_join(&mut cluster, DEVICE, &expired), &["expired", "token create --label role=db"]);
    assert!(!wait_problem(&cluster, "token create --label role=db").contains("member replace"));

    let revoked = token(&cluster, "--restricted --label role=shop --ssh-from 192.0.2.0/24");
    run(&cluster, &format!("token revoke {revoked}"));
    try_to_join(&mut cluster, DEVICE, &revoked);
    wait_problem(&cluster, "token create --restricted --label role=shop --ssh-from 192.0.2.0/24");
    assert!(!run(&cluster, "token list").contains(revoked.split('.').nth(1).unwrap()));

    // The device has given up.
    cluster.nodes[0].skip_time("refused hosts", HOUR);
    wait_healthy(&cluster);
}

#[test]
fn wrong_clock_is_reported_even_if_the_device_rejects_the_certificate_of_the_server() {
    let mut cluster = protected_server();
    let token = token(&cluster, "--restricted --label role=shop");

    for offset in [3_630, -5 * TEN_YEARS, TEN_YEARS] {
        let device = cluster.add_host();
        let clock = cluster.nodes[device].data_dir().with_file_name("clock");
        set_clock_offset(&clock, offset);
        for (variable, value) in clock_environment(&clock) {
            cluster.nodes[device].set_environment(variable, &value);
        }

        assert_has(&try_to_join(&mut cluster, device, &token), &["clock"]);
        wait_problem(&cluster, &format!("cannot join as {0}: the clock of {0} shows", name(device)));

        set_clock_offset(&clock, 0);
        cluster.nodes[device].spawn();
        wait_enforcing(&cluster, device);
        wait_healthy(&cluster);
    }
}

#[test]
fn stranger_raises_no_alarm() {
    let mut cluster = protected_server();
    let token = token(&cluster, "--restricted --label role=shop");
    let [version, id, secret, pin] = token.split('.').collect::<Vec<_>>()[..] else { panic!("{token}") };
    let guessed = format!("{version}.{id}.{}.{pin}", "0".repeat(secret.len()));
    cluster.add_host();

    // The version is refused before the token is read.
    for fault in ["", "older-protocol"] {
        cluster.nodes[DEVICE].set_environment("APPLIANCE_FAULT", fault);
        try_to_join(&mut cluster, DEVICE, &guessed);
    }

    // The alarm for a real token comes after any for the earlier attempts.
    cluster.nodes[DEVICE].set_name("ours");
    try_to_join(&mut cluster, DEVICE, &token);
    assert!(!wait_problem(&cluster, "cannot join as ours").contains("h2"));
}

#[test]
fn thief_of_a_revoked_token_cannot_displace_other_devices() {
    let mut cluster = protected_server();
    let revoked = token(&cluster, "--restricted --label role=shop");
    run(&cluster, &format!("token revoke {revoked}"));
    cluster.add_host();
    for number in 0..7 {
        cluster.nodes[DEVICE].set_name(&format!("invented{number}"));
        try_to_join(&mut cluster, DEVICE, &revoked);
    }

    let expired = token(&cluster, "--restricted --label role=shop --ttl 1m");
    cluster.nodes[0].skip_time("expiry", Duration::from_secs(120));
    cluster.nodes[DEVICE].set_name("ours");
    try_to_join(&mut cluster, DEVICE, &expired);

    let problems = wait_problem(&cluster, "cannot join as ours");
    assert!(problems.contains("invented4") && !problems.contains("invented5"), "{problems}");
}

#[test]
fn removed_device_is_reported_only_if_it_was_away_and_not_stolen() {
    let mut cluster = protected_server();
    let token = token(&cluster, "--restricted --label role=shop --node-name h2");
    let away = add_device(&mut cluster, &token);
    let [retired, stolen] = ["h3", "h4"].map(|name| {
        let token = super::devices::token(&cluster, &format!("--restricted --node-name {name}"));
        add_device(&mut cluster, &token)
    });
    run(&cluster, &format!("allow {SERVICE}/tcp --from role=shop --to h1"));
    let _listeners = Listeners::new(&cluster.hosts[0].namespace, &[SERVICE]);

    cluster.nodes[away].stop();
    cluster.nodes[stolen].stop();
    run(&cluster, "member remove h2 h3 --yes");
    run(&cluster, "member remove h4 --stolen --yes");
    for device in [stolen, retired, away] {
        if cluster.nodes[device].has_ended() {
            cluster.nodes[device].spawn();
        }
        let _ = cluster.nodes[device].logged("the cluster has removed this host");
    }

    let advice = advised_replacement(&cluster, "h2");
    let problems = wait_problem(&cluster, "the cluster has removed h2");
    assert!(!problems.contains("h3") && !problems.contains("h4"), "{problems}");
    wait_prints(&cluster, &cluster.nodes[away], "status", &advice);
    wait_prints(&cluster, &cluster.nodes[retired], "status", "the cluster has removed this host");
    assert!(!reaches(&cluster, away, 0, SERVICE));

    run(&cluster, &advice);
    cluster.eventually("the access of its label", || reaches(&cluster, away, 0, SERVICE), |is_open| *is_open);
    assert_eq!(members(&cluster), ["h1", "h2"]);
    wait_healthy(&cluster);
}

#[test]
fn approval_ends_after_a_day_and_with_a_purge() {
    let mut cluster = protected_server();
    let token = token(&cluster, "--restricted --label role=shop --ttl 30d");
    add_device(&mut cluster, &token);
    cluster.nodes[DEVICE].stop();
    wait_silent(&cluster, DEVICE);
    let _ = reset(&cluster, DEVICE, &[]).success();

    try_to_join(&mut cluster, DEVICE, &token);
    let advice = advised_replacement(&cluster, "h2");
    run(&cluster, &advice);
    cluster.nodes[0].skip_time("expiry", 25 * HOUR);
    assert_has(&try_to_join(&mut cluster, DEVICE, &token), &[&advice]);
    cluster.nodes[0].skip_time("expiry", Duration::ZERO);

    // An approval would keep the name for the first key.
    run(&cluster, &advice);
    run(&cluster, "member remove h2 --purge --yes");
    let _ = reset(&cluster, DEVICE, &["--open"]).success();
    cluster.nodes[DEVICE].spawn();
    wait_enforcing(&cluster, DEVICE);
}

#[test]
fn advice_for_a_damaged_certificate_works_on_a_device() {
    let mut cluster = protected_server();
    let token = token(&cluster, "--restricted --label role=shop");
    add_device(&mut cluster, &token);
    run(&cluster, "protect h2 --label role=kiosk --ssh-port 22 --yes --now --wait");
    cluster.nodes[DEVICE].stop();

    for file in ["node.crt", "node.key", "ca.crt"] {
        let path = cluster.nodes[DEVICE].data_dir().join("pki").join(file);
        let content = fs::read(&path).unwrap();
        fs::write(&path, "").unwrap();

        let log = appliance_tests::node::assert_start_fails(&mut cluster.nodes[DEVICE]);
        assert_has(&log, &["appliance reset", "member replace"]);
        fs::write(&path, content).unwrap();
    }

    wait_silent(&cluster, DEVICE);
    let _ = reset(&cluster, DEVICE, &[]).success();
    try_to_join(&mut cluster, DEVICE, &token);
    run(&cluster, &advised_replacement(&cluster, "h2"));
    cluster.nodes[DEVICE].spawn();

    wait_enforcing(&cluster, DEVICE);
    wait_healthy(&cluster);
    assert_has(&run(&cluster, "export"), &["protect h2 --label role=kiosk"]);
}

#[test]
fn token_for_one_name_applies_only_if_it_is_newer_than_the_protection_and_the_removal() {
    let mut cluster = protected_server();
    let old = token(&cluster, "--node-name h2 --label role=till --allow 81/tcp");
    cluster.add_host();
    cluster.nodes[DEVICE].set_environment(appliance_tests::replicas::REPLICA_ONLY, "true");
    cluster.begin_join_with(DEVICE, 0, &old);
    wait_enforcing(&cluster, DEVICE);

    run(&cluster, "protect h2 --label role=kiosk --ssh-port 22 --yes --now");
    run(&cluster, "allow 81/tcp --to h2 --remove");
    run(&cluster, "member restrict h2 --yes");
    let mut join_again = |flags: Option<&str>| {
        cluster.nodes[DEVICE].stop();
        run(&cluster, "member remove h2 --yes");
        let token = flags.map_or(old.clone(), |flags| token(&cluster, flags));
        let _ = reset(&cluster, DEVICE, &["--open"]).success();
        cluster.begin_join_with(DEVICE, 0, &token);

        wait_enforcing(&cluster, DEVICE);
        (run(&cluster, "export"), cluster.member_seen_by(0, DEVICE).unwrap()["restricted"] == true)
    };

    let (rules, is_restricted) = join_again(None);
    assert!(rules.contains("role=kiosk") && !rules.contains("81/tcp") && is_restricted, "{rules}");

    let (rules, is_restricted) = join_again(Some("--node-name h2 --label role=office"));
    assert!(rules.contains("role=office") && !is_restricted, "{rules}");
}
