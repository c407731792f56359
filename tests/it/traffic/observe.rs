//! Watching before a host is closed: `protect --observe`, staged policies, `suggest` and `unused`.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use appliance_tests::ctl::run;
use appliance_tests::eventually::eventually;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::testbed::{BARE, Testbed, object, policy};

use super::{send, shows};
use crate::firewall::{assert_has, change, ctl, protected};

#[test]
fn observed_host_is_closed_to_all_but_what_it_has_answered() {
    let mut bed = Testbed::new();
    change(&bed.node, "protect --observe --label role=db --ssh-port 22 --yes");
    assert_has(&ctl(&bed.node, "status").success(), &["observed"]);
    TestHosts::of(&bed)
        .check("observed", "h2 → h1:8055 ✔, h2 → h1:53/udp ✔, h2 → h1/6:8056 ✔, x → h1:8057 ✔");
    send(&bed.x, bed.h1.ipv4, 100..115);
    send(&bed.h2, bed.h1.ipv4, [9_000]);
    let why = "would be denied: no rule allows it";
    let drops = shows(&bed.node, "drops", &["172.17.0.3 h1 8055/tcp", "172.17.0.3 h1 9000/udp", why]);
    assert_eq!(drops.matches(why).count(), drops.matches("no rule allows it").count(), "{drops}");

    bed.node.stop();
    bed.node.run();
    let manifest = ctl(&bed.node, "suggest --to role=db --since 7d").success();
    assert_has(
        &manifest,
        &[
            "# What was answered by h1 in the last",
            "no rule for the scans of 172.17.0.9",
            "9000/udp from 172.17.0.3",
            "# 1 connection, the last",
        ],
    );
    let _ = bed.node.ctl_with(&["apply", "-f", "-", "--dry-run=server"], &manifest).success();

    change(&bed.node, "suggest --to role=db --since 7d --enforce");
    let closed =
        "h2 → h1:8055 ✔, h2 → h1:53/udp ✔, h2 → h1/6:8056 ✔, h2 → h1:8057 ✘, x → h1:8057 ✘, x → h1:22 ✔";
    TestHosts::of(&bed).check("on trial", closed);
    change(&bed.node, "trial confirm --at-console");
    TestHosts::of(&bed).check("confirmed", closed);
    assert_has(&ctl(&bed.node, "status").success(), &["h1 is protected"]);

    change(&bed.node, "allow 8055/tcp --from 172.17.0.3 --to role=db --remove");
    TestHosts::of(&bed).check("removed", "h2 → h1:8055 ✘, h2 → h1:53/udp ✔");

    change(&bed.node, "block 172.17.0.3 --by fail2ban --for 1h");
    let commands = ctl(&bed.node, "suggest --to role=db --commands").success();
    assert_has(&commands, &["no rule for the blocked clients 172.17.0.3"]);
    assert!(!commands.contains("--from 172.17.0.3"), "{commands}");
}

#[test]
fn observe_asks_before_it_opens_a_protected_host() {
    let bed = protected();
    assert_has(
        &ctl(&bed.node, "protect --observe --ssh-port 22").failure(),
        &["opens all its ports", "--yes"],
    );
    assert!(!bed.reaches(8055));
}

#[test]
fn staged_policy_shows_what_it_would_deny() {
    let bed = protected();
    change(&bed.node, "allow 8055/tcp,8056/tcp");
    let spec = "order: 1, ingress: [{action: Deny, protocol: TCP, destination: {ports: [8055]}}]";
    bed.node.apply(&object("StagedGlobalNetworkPolicy", "name: next", spec));
    assert!(bed.reaches(8055) && bed.reaches(8056));
    let text = shows(&bed.node, "drops", &["h1 8055/tcp", "would be denied: policy next, rule 1"]);
    assert!(!text.contains("8056"), "{text}");
}

#[test]
fn unused_lists_the_rules_without_a_match() {
    let bed = protected();
    change(&bed.node, "allow 8055/tcp,8056/tcp");
    assert!(!ctl(&bed.node, "unused").success().contains("8056/tcp"));
    let unused = || {
        let before_match = Instant::now();
        assert!(bed.reaches(8055));
        let text = ctl(&bed.node, "unused --since 4s").success();

        // After a pause of the machine, the match is really too old. The node keeps its time in whole seconds.
        if before_match.elapsed() < Duration::from_secs(3) { text } else { String::new() }
    };
    let text = eventually("the unused rule", unused, |text| text.contains("allow 8056/tcp"));
    assert!(!text.contains("8055/tcp"), "{text}");
}

#[test]
fn rule_that_a_host_does_not_enforce_yet_is_not_called_unused() {
    let folder = tempfile::tempdir().expect("a directory");
    let (nft, paused) = (folder.path().join("nft").display().to_string(), folder.path().join("nft.paused"));
    let script = "#!/bin/sh\nwhile [ -e \"$0.paused\" ]; do sleep 0.05; done\nexec nft \"$@\"\n";
    let _ = run(Command::new("sh").args(["-c", "cat >$0 && chmod +x $0", &nft]), script).success();
    let bed = Testbed::with(&["--nft", &nft]);
    bed.node.apply(BARE);

    fs::write(&paused, "").expect("a file");
    let _ = bed.node.ctl_with(&["apply", "-f", "-"], &policy("new", "ingress: [{action: Allow}]")).success();
    let behind = ctl(&bed.node, "unused");
    assert_has(&behind.out, &["not known, without h1"]);
    assert_has(&behind.err, &["does not enforce revision"]);

    fs::remove_file(&paused).expect("no file");
    shows(&bed.node, "unused", &["No rule was watched for 30 d without a match."]);
}
