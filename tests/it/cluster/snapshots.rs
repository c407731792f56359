//! Automatic snapshots, their alarm, and `snapshot status`.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::SystemTime;

use appliance_resources::expiry::Time;
use appliance_tests::ctl::run;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::prerequisites::appliance;
use appliance_tests::snapshots::snapshot_of;
use serde_json::{Value, json};

use crate::firewall::assert_has;

#[test]
fn first_rules_are_saved_soon_and_the_status_shows_them() {
    let started = SystemTime::UNIX_EPOCH.elapsed().expect("the time").as_secs();
    let lan = Lan::new();
    let host = lan.host(2);
    let node = Node::start(&host, "h1");
    let first = snapshot_of(&node, 0);
    for command in [["allow", "80/tcp"], ["deny", "81/tcp"], ["protect", "--yes"]] {
        let _ = node.ctl(&command).success();
    }
    let endpoints = node.ctl(&["get", "hostendpoints", "-o", "json"]).success();
    let endpoints: Value = serde_json::from_str(&endpoints).expect("JSON");
    let early = snapshot_of(&node, appliance_tests::sets::revision(&endpoints["items"][0]));

    // A pipe can be read only once.
    let status = |file, form: &str, flags: &str| {
        let script = format!("gzip <\"$1\" | \"$0\" ctl snapshot status /dev/stdin {flags}");
        let mut shell = host.namespace.command("sh");
        run(shell.env("APPLIANCE_OUTPUT", form).args(["-c", &script]).arg(appliance()).arg(file), "")
            .success()
    };
    let fields: Value = serde_json::from_str(&status(&early, "plain", "-o json")).expect("JSON");
    assert_eq!(
        json!([fields["hosts"], fields["hostsWithoutEndpoint"], fields["rules"]]),
        json!([["h1"], [], 2])
    );
    let date: Time = fields["date"].as_str().expect("a date").parse().expect("a time");
    assert!(date.0 >= started, "{fields}");

    let view = status(&early, "pretty", "");
    assert_has(&view, &[&format!("Date: {date} Hosts: h1 Rules: 2 ")]);
    assert_has(&status(&first, "pretty", ""), &["Not protected: h1 "]);

    let wide = status(&early, "plain", "-o wide");
    let (_, details) = wide.split_once("\n\n").expect("details below the view");
    let names: Vec<&str> = details.lines().filter_map(|line| line.split(':').next()).collect();
    assert_eq!(names, ["applied", "bytes", "chain", "cluster", "compacted", "records", "revision"]);
}

#[test]
fn alarm_about_failing_snapshots_ends_by_itself() {
    let lan = Lan::new();
    let mut node = Node::start_with(&lan.host(2), "h1", &["--snapshot-interval", "1s"]);
    let _ = snapshot_of(&node, 0);
    node.stop();
    let folder = node.data_dir().join("snapshots");
    let volume = node.data_dir().with_file_name("volume");
    fs::remove_dir_all(&folder).expect("remove the folder");
    symlink(&volume, &folder).expect("link to a missing volume");
    node.run();

    let alarm = "h1 cannot write its automatic snapshots";
    let check = || node.ctl(&["cluster", "check"]).out;
    let metric = || node.api().metric("appliance_snapshots_failing").expect("the metrics");
    eventually("the alarm", check, |problems| problems.contains(alarm));
    assert!(node.ctl(&["status"]).out.contains(alarm));
    assert_eq!(metric(), Some(1.0));

    fs::create_dir(volume).expect("the volume returns");
    let _ = snapshot_of(&node, 0);
    eventually_true("the end of the alarm", || !check().contains(alarm));
    assert_eq!(metric(), Some(0.0));
}
