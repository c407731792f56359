//! The systemd units in `images/`: their syntax, and the ruleset that the boot unit loads.

use std::fs;
use std::process::Command;

use appliance_tests::ctl::run;
use appliance_tests::eventually::eventually_true;
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed, policy};
use appliance_tests::tmpfs::Tmpfs;
use appliance_tests::units::{DATA_DIR, boot, unit};

#[test]
fn systemd_accepts_the_units() {
    if Command::new("systemd-analyze").arg("--version").output().is_err() {
        return;
    }
    let folder = tempfile::tempdir().expect("a directory");
    for name in ["appliance-firewall.service", "appliance.service"] {
        let binary = prerequisites::appliance().display().to_string();
        let path = folder.path().join(name);
        fs::write(&path, unit(name).replace("/usr/bin/appliance", &binary)).expect("write the unit");
        let printed = run(Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&path), "");
        assert!(printed.code == 0 && !printed.err.contains(name), "{printed:?}");
    }
}

#[test]
fn host_boots_closed_before_its_data_volume_is_mounted() {
    let mut testbed = Testbed::enforcing(BARE);
    // This is another file system than that of the data.
    let root = tempfile::tempdir().expect("a directory");
    let copies = root.path().join("appliance-boot");
    let _mount = Tmpfs::mount(copies.clone(), 4);
    testbed.node.stop();
    testbed.node.set_environment("STATE_DIRECTORY", &format!("{DATA_DIR}:{}", copies.display()));
    testbed.node.run();
    testbed
        .node
        .apply(&policy("web", "ingress: [{action: Allow, protocol: TCP, destination: {ports: [8055]}}]"));
    eventually_true("the copy", || {
        fs::read_to_string(copies.join("ruleset.nft")).is_ok_and(|text| text.contains("gnp/web"))
    });
    testbed.node.stop();
    let _ = testbed.h1.namespace.shell("nft flush ruleset");
    assert!(boot(&testbed.h1.namespace, &root.path().join("not-mounted")));
    assert!(testbed.reaches(8055) && !testbed.reaches(8056));
}

/// A host with a stopped node and two saved rulesets: the last one is open, the previous one is closed.
fn two_saved_rulesets() -> (Testbed, Node) {
    let mut testbed = Testbed::enforcing(BARE);
    let saved = testbed.node.data_dir().join("dataplane");
    let file = |name: &str| fs::read_to_string(saved.join(name)).unwrap_or_default();
    eventually_true("the first to be saved", || file("ruleset.nft").contains("hep/h1-eth0"));
    testbed.node.apply(ALLOWING);
    eventually_true("the second to be saved", || file("ruleset.nft").contains("projectcalico-default-allow"));
    assert!(!file("ruleset.previous.nft").contains("projectcalico-default-allow"));
    testbed.node.stop();
    let spare = Node::prepare(&testbed.h2, "unused", &[]);
    let node = std::mem::replace(&mut testbed.node, spare);
    (testbed, node)
}

#[test]
fn boot_unit_loads_the_previous_ruleset_if_the_last_is_damaged() {
    let (testbed, node) = two_saved_rulesets();
    let data_dir = node.data_dir();
    let file = data_dir.join("dataplane/ruleset.nft");
    let whole = fs::read_to_string(&file).expect("the last policy");
    let assert_closed_after_boot = |closed: bool| {
        assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
        assert!(boot(&testbed.h1.namespace, &data_dir), "the boot unit failed");
        assert_eq!(testbed.reaches(8055), !closed);
    };
    assert_closed_after_boot(false);
    for damaged in [
        whole.replace("8", "9"),
        whole.replace("chain", "chaim"),
        whole[..whole.len() / 2].to_owned(),
        String::new(),
    ] {
        fs::write(&file, damaged).expect("damage the file");
        assert_closed_after_boot(true);
    }
    // Without a valid checksum, a complete file is still better than an open host.
    fs::copy(data_dir.join("dataplane/ruleset.previous.nft"), &file).expect("the closed one");
    for name in ["ruleset.nft", "ruleset.previous.nft"] {
        let path = data_dir.join("dataplane").join(name);
        let text = fs::read_to_string(&path).expect("a ruleset");
        fs::write(&path, text.replace("# sha256 ", "# sha512 ")).expect("remove the checksum");
    }
    assert_closed_after_boot(true);
    fs::write(&file, "").expect("empty it");
    fs::remove_file(data_dir.join("dataplane/ruleset.previous.nft")).expect("remove it");
    assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
    assert!(!boot(&testbed.h1.namespace, &data_dir), "the unit must fail if nothing is loaded");
}
