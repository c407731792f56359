//! The metrics and their page, the alert rules, the dashboard, and `ctl cluster check`.

use std::fs;
use std::process::{Command, Stdio};

use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::{program, run};
use appliance_tests::eventually::eventually;
use appliance_tests::node::Node;
use appliance_tests::prerequisites::tool;
use appliance_tests::process::KillOnDrop;
use appliance_tests::rng::seed;
use appliance_tests::testbed::{BARE, Testbed};
use appliance_tests::tree::root;
use expect_test::expect_file;
use serde_json::Value;

const TABLE_HEAD: &str = "| metric | type | meaning |\n|---|---|---|\n";

/// The content type and the body of `/metrics`.
fn metrics(node: &Node, accept: &str) -> (String, String) {
    let (socket, header) = (node.socket().display().to_string(), format!("Accept: {accept}"));
    let arguments = [
        "-sf",
        "--unix-socket",
        &socket,
        "-H",
        &header,
        "-w",
        "%{stderr}%{content_type}",
        "http://localhost/metrics",
    ];
    let output = program("curl", &arguments);
    (output.err, output.out)
}

#[test]
fn metrics_follow_accept_and_are_documented() {
    let cluster = Cluster::form(2, seed());
    let node = &cluster.nodes[cluster.wait_leader(&[0, 1])];
    for (accept, expected) in [
        ("", "application/openmetrics-text"),
        ("*/*", "application/openmetrics-text"),
        ("text/plain", "text/plain; version=0.0.4"),
        (
            "text/plain;version=0.0.4;q=0.5,application/openmetrics-text;version=1.0.0",
            "application/openmetrics-text",
        ),
        ("application/openmetrics-text;q=0.2, text/plain;q=0.3, */*;q=0.1", "text/plain"),
    ] {
        let (content_type, body) = metrics(node, accept);
        assert!(content_type.starts_with(expected), "{accept}: {content_type}");
        assert_eq!(body.ends_with("# EOF\n"), expected.starts_with("application"), "{accept}");
    }
    let text = eventually(
        "the metrics of a peer",
        || metrics(node, "text/plain").1,
        |text| text.contains("peer_lag"),
    );
    let _ = run(Command::new(tool("usr/bin/promtool")).args(["check", "metrics"]), &text).success();

    let of = |prefix| text.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once(' '));
    let row = |((name, help), (_, kind)): ((&str, &str), _)| {
        format!("| `{name}` | {kind} | {} |\n", help.trim_end_matches('.'))
    };
    let mut rows: Vec<String> = of("# HELP ").zip(of("# TYPE ")).map(row).collect();
    rows.sort();
    // The table is the end of the page. `UPDATE_EXPECT=1` writes it again.
    let path = root().join("docs/cluster/monitoring.md");
    let page = fs::read_to_string(&path).expect("the page");
    let (before, _) = page.split_once(TABLE_HEAD).expect("a table of metrics");
    expect_file![path].assert_eq(&format!("{before}{TABLE_HEAD}{}", rows.concat()));
}

#[test]
fn alert_rules_pass_their_tests() {
    let mut promtool = Command::new(tool("usr/bin/promtool"));
    let _ = run(
        promtool.current_dir(root().join("images/monitoring")).args(["test", "rules", "alerts.test.yml"]),
        "",
    )
    .success();
}

/// The configuration of the page, for this node.
fn prometheus_config(node: &Node, folder: &str) -> String {
    let kubeconfig =
        node.ctl(&["kubeconfig", "--role", "viewer", "--user", "prometheus", "--token"]).success();
    let token = kubeconfig.lines().find_map(|line| line.trim().strip_prefix("token: ")).expect("a token");
    fs::write(format!("{folder}/appliance.token"), token).expect("write the token");
    fs::copy(node.data_dir().join("pki/ca.crt"), format!("{folder}/appliance-ca.crt")).expect("copy the CA");
    fs::copy(root().join("images/monitoring/alerts.yml"), format!("{folder}/alerts.yml"))
        .expect("copy the rules");
    let page = fs::read_to_string(root().join("docs/cluster/monitoring.md")).expect("the page");
    let config = page.split("```").find_map(|block| block.strip_prefix("yaml\n")).expect("a configuration");
    let config = config.replace("10.0.0.1:6443, 10.0.0.2:6443, 10.0.0.3:6443", "127.0.0.1:6443");
    format!("global: {{scrape_interval: 1s, evaluation_interval: 1s}}\n{config}")
}

#[test]
fn prometheus_scrapes_with_a_viewer_token_and_answers_each_query_of_the_dashboard() {
    let (testbed, directory) = (Testbed::new(), tempfile::tempdir().expect("a directory"));
    let folder = directory.path().display().to_string();
    fs::write(format!("{folder}/prometheus.yml"), prometheus_config(&testbed.node, &folder)).expect("write");
    let mut command = testbed.h1.namespace.command(&tool("usr/bin/prometheus").display().to_string());
    command
        .arg(format!("--config.file={folder}/prometheus.yml"))
        .arg(format!("--storage.tsdb.path={folder}/data"));
    let _prometheus = KillOnDrop(
        command.arg("--web.listen-address=127.0.0.1:9090").stderr(Stdio::null()).spawn().expect("start"),
    );
    let assert_has_result = |query: &str| {
        let arguments =
            ["-s", "http://127.0.0.1:9090/api/v1/query", "--data-urlencode", &format!("query={query}")];
        let ask =
            || run(testbed.h1.namespace.command("curl").args(["--noproxy", "*"]).args(arguments), "").out;
        eventually(query, ask, |response| response.contains("\"value\""));
    };
    assert_has_result("ALERTS{alertname='ApplianceHostUnprotected'}");
    testbed.node.apply(BARE);
    assert_has_result("absent(ALERTS)");

    let read = |name: &str| fs::read_to_string(root().join("images/monitoring").join(name)).expect("a file");
    let dashboard: Value = serde_json::from_str(&read("dashboard.json")).expect("JSON");
    for panel in dashboard["panels"].as_array().expect("panels") {
        assert_has_result(
            &panel["targets"][0]["expr"].as_str().expect("a query").replace("$job", "appliance"),
        );
    }
    // A member has a series only for the gaps that it has.
    let _ = testbed.node.ctl(&["block", "203.0.113.9", "--local", "--for", "1h"]).success();
    let rules = read("alerts.yml");
    let words = rules.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("appliance_")).for_each(assert_has_result);
}

#[test]
fn check_names_each_problem_with_a_command_and_is_quiet_without_one() {
    let testbed = Testbed::new();
    let check = || testbed.node.ctl(&["cluster", "check", "--quiet"]);
    let assert_finds = |problem: &str, command: &str| {
        eventually(problem, check, |found| {
            found.code == 1 && found.out.lines().any(|line| line.contains(problem) && line.contains(command))
        });
    };
    assert_finds("h1 is unprotected", "appliance protect h1");
    testbed.node.apply(BARE);
    eventually("no problem", check, |found| found.code == 0 && found.out.is_empty() && found.err.is_empty());
    for repairs in 1..=3 {
        let _ = testbed.h1.namespace.shell("nft flush ruleset");
        eventually(
            "a repair",
            || testbed.node.report(),
            |report| report["status"]["drift"]["repairs"] == repairs,
        );
    }
    assert_finds("changed the rules of h1 3 times", "appliance describe nodereport h1");
}

#[test]
fn status_says_whether_a_member_can_be_restarted() {
    let mut cluster = Cluster::form(3, seed());
    let assert_says = |cluster: &Cluster, text: &str, of_first: bool| {
        cluster.eventually(
            text,
            || cluster.ctl(0, &["cluster", "status", "-o", "wide"]).out,
            |status| status.contains(text),
        );
        assert_eq!(cluster.member_seen_by(0, 0).expect("a status")["canRestart"], of_first);
    };
    assert_says(&cluster, "Restart:  safe for any one member", true);
    cluster.nodes[2].kill();
    assert_says(&cluster, "Restart:  stops writes if it is h1, h2;", false);
    let found = cluster.ctl(0, &["cluster", "check"]);
    assert!(
        found.code == 1 && found.out.contains("h3 is not reachable") && found.out.contains("systemctl start"),
        "{found:?}"
    );
}
