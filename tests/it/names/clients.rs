//! `allow --from NAME` follows a name with dynamic DNS.

use std::net::IpAddr;

use appliance_tests::dns::{Internet, Record};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Host;
use appliance_tests::{packets, units};

use super::wait_finding;
use crate::firewall::assert_has;

const HOME: &str = "home.example.net";

fn addresses(host: &Host) -> Record {
    Record::Fixed(vec![host.ipv4.into(), host.ipv6.into()])
}

/// Whether a client reaches a port over IPv4 and over IPv6.
fn reaches(internet: &Internet, client: &Host, port: u16) -> [bool; 2] {
    [IpAddr::from(internet.h1.ipv4), internet.h1.ipv6.into()]
        .map(|server| packets::tcp(&client.namespace, server, port))
}

#[test]
fn access_follows_the_name_and_ends_with_it() {
    let internet = Internet::closed();
    let (old, new) = (&internet.x, &internet.dns);
    internet.resolver.set(HOME, addresses(old));
    internet.change("protect --yes --now --ssh-from 192.0.2.0/24");
    let _ = internet.ctl(&format!("allow 22/tcp,8443/tcp --from {HOME} --wait")).success();
    assert_eq!(reaches(&internet, old, 22), [true; 2]);
    assert!(!packets::tcp(&new.namespace, internet.h1.ipv4.into(), 8443));
    assert!(!internet.h1.namespace.shell("nft list table inet appliance").contains("dns/hold"));
    let trace = |from: &str| internet.ctl(&format!("trace --from {from} --to h1:8443")).code;
    assert_eq!([HOME, &old.ipv4.to_string(), &new.ipv4.to_string()].map(trace), [0, 0, 1]);
    let status = internet.ctl("status").success();
    assert_has(
        &status,
        &[
            &format!("{HOME} allow 8443/tcp --from {HOME} --to h1"),
            &format!("Clients by name: {HOME} ({}, {})", old.ipv4, old.ipv6),
        ],
    );
    let row = status.lines().find(|line| line.starts_with("  8443/tcp ")).expect(&status);
    assert_eq!(row.split_whitespace().nth(2), Some(HOME), "{status}");

    let file = internet.ctl("export").success();
    let mistyped = internet.ctl_with("sync -f - --yes", &file.replace(HOME, "hmoe.example.net"));
    assert_has(&mistyped.failure(), &["this narrows SSH"]);

    let mut session = packets::open(&old.namespace, internet.h1.ipv4.into(), 22).expect("a connection");
    let removal =
        internet.node.ctl_in_session(&session, &["allow", "22/tcp", "--from", HOME, "--remove", "--dry-run"]);
    assert_has(&removal.err, &["SSH"]);
    internet.resolver.set(HOME, addresses(new));
    eventually("the new address to open", || reaches(&internet, new, 8443), |open| *open == [true; 2]);
    assert!(
        !packets::tcp(&old.namespace, internet.h1.ipv4.into(), 22) && packets::carries_data(&mut session)
    );

    internet.resolver.set(HOME, Record::Error(3));
    eventually("the access to end", || reaches(&internet, new, 8443), |open| *open == [false; 2]);
    assert_has(&internet.ctl("status").success(), &[&format!("{HOME} (no address)")]);
    wait_finding(&internet, None);
}

#[test]
fn failure_keeps_the_last_addresses_also_over_a_boot() {
    let mut internet = Internet::closed();
    internet.resolver.set(HOME, addresses(&internet.x));
    internet.change(&format!("allow 8443/tcp --from {HOME}"));
    eventually("the first lookup", || reaches(&internet, &internet.x, 8443), |open| *open == [true; 2]);

    internet.resolver.set(HOME, Record::Error(2));
    let finding = format!("cannot look up {HOME}, so its rules still admit its last addresses");
    wait_finding(&internet, Some(&finding));
    assert_eq!(reaches(&internet, &internet.x, 8443), [true; 2]);

    internet.node.stop();
    assert_eq!(internet.h1.namespace.shell("nft flush ruleset"), "");
    assert!(units::boot(&internet.h1.namespace, &internet.node.data_dir()));
    assert_eq!(reaches(&internet, &internet.x, 8443), [true; 2]);
    internet.node.run();
    internet.node.wait_enforced();
    wait_finding(&internet, Some(&finding));
    assert_eq!(reaches(&internet, &internet.x, 8443), [true; 2]);

    internet.resolver.set(HOME, addresses(&internet.dns));
    eventually_true("the old address to close", || {
        !packets::tcp(&internet.x.namespace, internet.h1.ipv4.into(), 8443)
    });
    wait_finding(&internet, None);
}
