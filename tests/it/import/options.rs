//! Trials, other hosts, rollback and comments.

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::packets::open;
use appliance_tests::replicas::add_restricted;
use appliance_tests::testbed::Testbed;

const RULES: &str = "*filter\n:INPUT DROP\n-A INPUT -s 172.17.0.0/16 -p tcp -m multiport --dports 22,8055 -j ACCEPT\nCOMMIT\n";

#[test]
fn import_that_narrows_ssh_elsewhere_is_a_trial_and_a_rollback_undoes_it() {
    let mut cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    let device = add_restricted(&mut cluster);
    let ctl = |number: usize, line: &str, input: &str| {
        cluster.nodes[number].ctl_with(&Vec::from_iter(line.split(' ')), input)
    };
    cluster.eventually("the Node", || ctl(0, "label node h2 role=web", "").code, |code| *code == 0);
    assert!(ctl(device, "import -f - --yes", RULES).failure().contains("restricted"));
    assert!(ctl(device, "import -f - --commands", RULES).success().contains("allow 8055/tcp"));

    let many: String = (1..400).map(|port| format!("-A INPUT -p udp --dport {port} -j ACCEPT\n")).collect();
    let refusal =
        ctl(0, "import -f - --to role=web --yes", &RULES.replace("COMMIT", &(many + "COMMIT"))).failure();
    assert!(refusal.contains("add --now"), "{refusal}");
    let revision = cluster.metric(0, "store_revision").expect("a revision");
    let output = ctl(0, "import -f - --to role=web --yes", RULES).success();
    assert!(output.contains("Protected h2 (on trial)") && output.contains("--to role=web"), "{output}");
    let _ = ctl(0, "trial confirm --force --at-console", "").success();
    let open_rules = "*filter\n:FORWARD DROP\nCOMMIT\n";
    cluster.eventually(
        "the refusal",
        || ctl(0, "import -f - --to h2 --dry-run", open_rules).err,
        |text| text.contains("leave all ports open"),
    );
    let _ = ctl(0, &format!("rollback {revision} --now"), "").success();
    assert_eq!(ctl(0, "get gnp -o name", "").success(), "");
}

#[test]
fn import_asks_and_is_a_trial_in_an_ssh_session() {
    let (testbed, file) = (Testbed::new(), tempfile::NamedTempFile::new().expect("a file"));
    std::fs::write(&file, RULES).expect("write");
    let path = file.path().to_str().expect("a path");
    let objects = testbed.node.ctl_on_host(&["import", "-f", path, "--dry-run", "-o", "yaml"]).success();
    let _ = testbed.node.ctl_with(&["validate", "-f", "-"], &objects).success();
    assert!(
        testbed.node.ctl_on_host(&["import", "-f", path]).failure().contains("--yes")
            && testbed.reaches(8056)
    );
    let session = open(&testbed.h2.namespace, testbed.h1.ipv4.into(), 22).expect("a session");
    let output = testbed.node.ctl_in_session(&session, &["import", "-f", path, "--yes"]).success();
    assert!(output.contains("After the confirmation"), "{output}");
    assert!(testbed.reaches(8055) && !testbed.reaches(8056));
}

#[test]
fn comment_stays_until_it_is_replaced() {
    let testbed = Testbed::new();
    let status_after = |arguments: &[&str]| {
        let _ = testbed.node.ctl(arguments).success();
        testbed.node.ctl(&["status"]).success()
    };
    status_after(&["protect", "--yes", "--now"]);
    assert!(status_after(&["allow", "80", "--comment", "ticket 88"]).contains("# ticket 88"));
    assert!(status_after(&["allow", "80", "--limit", "6/30s"]).contains("# ticket 88"));
    assert!(!status_after(&["allow", "80", "--comment", ""]).contains("ticket"));
    assert!(testbed.node.ctl(&["allow", "80", "--comment", "a\u{1b}[2J"]).failure().contains("one line"));
    assert!(
        testbed
            .node
            .ctl(&["allow", "80", "comment", "a b"])
            .failure()
            .contains("appliance allow 80 --comment 'a b'")
    );
}

#[test]
fn commands_of_an_import_are_a_rules_file() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    let file = node.ctl_with(&["import", "-f", "-", "--commands"], RULES).success();
    assert!(file.contains("allow 8055/tcp --from 172.17.0.0/16 --to h1\n"), "{file}");
    assert!(testbed.reaches(8056));
    let _ = node.ctl_with(&["sync", "-f", "-", "--yes", "--now", "--wait"], &file).success();
    assert_eq!([22, 8055, 8056].map(|port| testbed.reaches(port)), [true, true, false]);
}
