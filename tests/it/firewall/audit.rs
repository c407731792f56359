//! Who has changed what: the person and the commands in `history`, and `report`.

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::run;
use appliance_tests::eventually::eventually_true;
use appliance_tests::prerequisites::appliance;
use appliance_tests::testbed::{Testbed, object, policy};
use serde_json::json;

use super::{assert_has, change, ctl, json, protected};

/// Runs a command as root, after a login as `daemon`. The variable of sudo claims another user.
fn after_login(testbed: &Testbed, arguments: &[&str]) {
    let mut shell = testbed.h1.namespace.command("sh");
    shell.args(["-ec", r#"printf 1 >/proc/self/loginuid; SUDO_USER=mallory exec "$@""#, "-"]);
    shell.arg(appliance()).args(["ctl", "--socket"]).arg(testbed.node.socket()).args(arguments);
    let output = run(&mut shell, "");
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn history_has_the_person_and_each_change_as_its_command() {
    let testbed = protected();
    let node = &testbed.node;
    after_login(&testbed, &["allow", "postgresql", "--from", "10.0.0.0/24", "--comment", "for the shop"]);
    let since = testbed.revision() + 1;
    for line in [
        "allow 80/tcp --for 2h",
        "protect --yes --ssh-port 22 --ssh-from 172.17.0.0/24 --label role=db",
        "protect --yes --now --ssh-port 22 --ssh-from any",
        "block 192.0.2.7 --confirm 10m --detach",
        "trial confirm --at-console",
        "unblock 192.0.2.7",
    ] {
        change(node, line);
    }
    node.apply(&policy("mine", "order: 5"));
    change(node, "unprotect");
    let listed = json(&ctl(node, &format!("history --since {since} -o json")));
    let commands: Vec<String> = listed["items"]
        .as_array()
        .expect("items")
        .iter()
        .rev()
        .map(|item| item["spec"]["commands"][0].to_string())
        .filter(|command| !command.contains("revision-probe"))
        .collect();
    let expected = [
        "allow 80/tcp --to h1 --for 2h",
        "protect h1 --label role=db --ssh-port 22 --ssh-from 172.17.0.0/24",
        "protect h1 --ssh-port 22 --ssh-from any",
        "block 192.0.2.7",
        "unblock 192.0.2.7",
        "apply globalnetworkpolicy mine",
        "unprotect h1",
    ];
    assert_eq!(commands, expected.map(|command| json!(command).to_string()));

    let own = ctl(node, "history --commands --author daemon --since 1h").success();
    assert_has(&own, &["daemon allow 5432/tcp --from 10.0.0.0/24 --to h1 --comment 'for the shop'"]);
    assert!(!own.contains("unprotect") && !own.contains("mallory"), "{own}");
    let own = &json(&ctl(node, "history --author daemon -o json"))["items"][0]["spec"];
    assert_eq!([&own["author"], &own["person"]], ["root", "daemon"]);
    assert_eq!(json(&ctl(node, "history --since 2999-01-01 -o json"))["items"], json!([]));
}

#[test]
fn report_says_who_has_opened_each_port_and_when_it_was_used() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    assert_has(&ctl(node, "report").success(), &["h1 PORT", "all other ports anyone - not protected"]);
    change(node, "protect --yes --ssh-port 22");
    after_login(&testbed, &["allow", "8055/tcp", "--from", "172.17.0.9", "--comment", "=cmd|' /c calc'!A0"]);
    after_login(&testbed, &["allow", "8056/tcp", "--reason", "ticket \u{1b}[31m88"]);
    change(node, "deny 8057/tcp");
    let row = |port: &str| {
        let report = json(&ctl(node, "report -o json"));
        report["ports"]
            .as_array()
            .expect("ports")
            .iter()
            .find(|row| row["port"] == port)
            .cloned()
            .unwrap_or_default()
    };
    eventually_true("the use is reported", || testbed.reaches(8055) && row("8055/tcp")["lastUse"] != "");
    let (used, unused) = (row("8055/tcp"), row("8056/tcp"));
    assert_eq!([&used["source"], &used["person"], &used["author"]], ["172.17.0.9", "daemon", "root"]);
    assert!(unused["lastUse"] == "" && unused["date"] != "" && row("8057/tcp").is_null(), "{unused}");
    assert_has(
        &ctl(node, "report h1").success(),
        &["22/tcp anyone", "8056/tcp anyone none in", "(by daemon, 20", "\"ticket [31m88\")"],
    );
    assert_has(
        &ctl(node, "report -o csv").success(),
        &["h1,8055/tcp,172.17.0.9,'=cmd|' /c calc'!A0,daemon,20"],
    );
}

#[test]
fn report_of_all_hosts_has_the_rows_and_warnings_of_each_one() {
    let mut cluster = Cluster::form_with(3, Options { enforce: true, ..Options::default() });
    cluster.wait_feature_level(12);
    change(&cluster.nodes[0], "protect --all --yes --now --ssh-port 22");
    change(&cluster.nodes[0], "allow 8055/tcp --to h2 --comment shop");
    change(&cluster.nodes[0], "allow 8056/tcp --to h3");
    cluster.make_leader(0);
    cluster.nodes[2].stop();

    let report = |hosts: &str| {
        let output = ctl(&cluster.nodes[0], format!("report -o csv {hosts}").trim());
        let warnings = output.err.clone();
        (String::from_iter(output.success().split_inclusive('\n').skip(1)), warnings)
    };
    let (rows, warnings): (String, String) = ["h1", "h2", "h3"].map(report).into_iter().unzip();

    assert_has(&rows, &["h2,8055/tcp,anywhere,shop,root", "h3,8056/tcp,anywhere,,root"]);
    assert_has(&warnings, &["h3: "]);
    assert_eq!(report(""), (rows, warnings));
}

#[test]
fn report_asks_again_for_the_hosts_that_a_large_response_leaves_out() {
    let cluster = Cluster::form(3, 0);
    let node = &cluster.nodes[0];
    let endpoint = |host| {
        object("HostEndpoint", &format!("name: {host}"), &format!("node: {host}, interfaceName: eth0"))
    };
    let rules = vec!["{action: Allow}"; 1_000].join(",");
    let large =
        |number| object("GlobalNetworkPolicy", &format!("name: p{number}"), &format!("egress: [{rules}]"));
    let objects = String::from_iter(["h1", "h2", "h3"].map(endpoint).into_iter().chain((0..10).map(large)));
    let _ = node.ctl_with(&["create", "--atomic", "-f", "-"], &objects).success();

    let request = json!({"spec": {"all": true, "audit": true}});
    let response = node.api().ask("POST", "/apis/appliance/v1/exposures?full=true", Some(&request));
    let described = response.expect("a response").body["status"]["hosts"].as_array().expect("hosts").len();
    assert!((1..3).contains(&described), "{described}");

    let report = json(&ctl(node, "report -o json"));
    let mut hosts = Vec::from_iter(report["ports"].as_array().expect("ports").iter().map(|row| &row["host"]));
    hosts.dedup();
    assert_eq!(hosts, ["h1", "h2", "h3"]);
}
