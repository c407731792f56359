//! Lists that follow a URL.

use appliance_tests::clocks::set_clock_offset;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::remote;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::node::Node;
use appliance_tests::testbed::Testbed;

use super::list_server::{ListServer, PORT, PUBLIC};
use super::lists::{content, require_trials, wait_for_finding};
use super::{assert_has, change, ctl, json};

const THREE: &str = "192.0.2.1\n192.0.2.3\n192.0.2.5\n";

pub(super) fn with_server() -> (Testbed, ListServer) {
    let mut testbed = Testbed::new();
    let server = ListServer::start(&testbed.h2);
    restart_with(&mut testbed.node, &server.environment());
    (testbed, server)
}

fn restart_with(node: &mut Node, environment: &[(&str, &str)]) {
    for (name, value) in environment {
        node.set_environment(name, value);
    }
    node.stop();
    node.run();
}

fn wait_for_content(node: &Node, expected: &str) {
    eventually("the list has the new content", || content(node, "feed"), |content| content == expected);
}

#[test]
fn blocked_list_follows_its_urls_without_a_trial_or_a_clock() {
    let (mut testbed, server) = with_server();
    let clock = testbed.node.adjustable_clock();
    let node = &testbed.node;
    change(node, "protect --yes --ssh-port 22 --ssh-from 203.0.113.0/25");
    let (ipv4, ipv6) =
        (server.publish("/4", "10.0.0.0/8\n203.0.113.0/24\n"), server.publish("/6", "2001:db8::/32"));
    let set = ctl(node, &format!("block --list feed --url {ipv4} --url {ipv6} --every 1s"));
    assert_has(
        &set.err,
        &["can read the URL", "reserved networks: 10.0.0.0/8", "--ssh-from: 203.0.113.0/25"],
    );
    assert_eq!(content(node, "feed"), "203.0.113.128/25 2001:db8::/32");
    assert_has(&ctl(node, "status").success(), &["the list feed (2 networks, updated 20"]);
    let age = &json(&ctl(node, "status --json"))["lists"][0];
    assert!(age["changed"].is_string() && age["everySeconds"] == 1, "{age}");
    assert_has(&node.ctl_with(&["block", "-f", "-", "--list", "feed"], THREE).failure(), &["follows a URL"]);

    require_trials(node);
    set_clock_offset(&clock, -time::OffsetDateTime::now_utc().unix_timestamp() + 86_400);
    server.publish("/4", "192.0.2.1\n");
    wait_for_content(node, "192.0.2.1 2001:db8::/32");
    assert_has(&ctl(node, &format!("block --list other --url {ipv4}")).failure(), &["require a trial"]);
}

#[test]
fn list_that_a_host_brings_along_follows_its_url_and_stays_limited_to_that_host() {
    let mut testbed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    let server = ListServer::start(&testbed.h2);
    let mut other = Node::start_with(&testbed.x, "x", &["--advertise-address", "172.17.0.9"]);
    restart_with(&mut testbed.node, &server.environment());
    restart_with(&mut other, &server.environment());

    change(&testbed.node, &format!("block --list feed --url {}", server.publish("/a", THREE)));
    let token = ctl(&other, "token create").success();
    let _ = testbed.node.ctl_with(&["join", "172.17.0.9", "--keep-rules"], &token).success();
    let sources = ctl(&other, "get listsources").success();
    let name = sources.split_whitespace().find(|word| word.starts_with("feed-h1-")).expect("the list");

    // The download must create a new part.
    other.delete("gns", &format!("list-{name}.1"));
    server.publish("/a", &format!("{THREE}192.0.2.7\n"));
    change(&other, &format!("refresh {name} --accept"));
    assert_has(&ctl(&other, "status 192.0.2.7").out, &["only on h1"]);
    assert!(!ctl(&other, "export").success().contains("--url"));
}

#[test]
fn bad_download_keeps_the_list_until_it_is_accepted() {
    let (testbed, server) = with_server();
    let node = &testbed.node;
    change(node, &format!("block --list feed --url {}", server.publish("/a", THREE)));
    for (response, expected) in [
        ("503 Busy\r\n\r\n", "responds with 503"),
        ("200 OK\r\nContent-Length: 99\r\n\r\n192.0.2.1\n192.0.2.3\n", "is cut off"),
        ("200 OK\r\n\r\n192.0.2.1\n192.0.2.3", "may be cut off"),
        ("200 OK\r\n\r\n", "has no address"),
        ("200 OK\r\n\r\n<html>\n", "/a:1:"),
        (&format!("200 OK\r\n\r\n{}", "\n".repeat(33 << 20)), "more than 33554432 bytes"),
        ("302 Found\r\nLocation: a\r\n\r\n", "more than 5 redirects"),
        ("302 Found\r\nLocation: http://172.17.0.3/a\r\n\r\n", "must begin with https://"),
        ("200 OK\r\n\r\n192.0.2.1\n32.0.0.0/3\n", "very wide network 32.0.0.0/3"),
        ("200 OK\r\n\r\n192.0.2.1\n198.18.0.0/16\n", "much wider"),
        ("200 OK\r\n\r\n192.0.2.1\n", "more than half"),
    ] {
        server.respond("/a", response);
        assert_has(&ctl(node, "refresh feed").failure(), &[expected]);
        assert_eq!(content(node, "feed"), "192.0.2.1 192.0.2.3 192.0.2.5");
    }
    wait_for_finding(node, "accept it: appliance refresh feed --accept");
    let before = testbed.revision();
    change(node, "refresh feed --accept");
    assert_eq!(content(node, "feed"), "192.0.2.1");
    eventually_true("the finding ends", || !ctl(node, "cluster check").out.contains("list feed"));
    assert_has(
        &ctl(node, &format!("rollback {before} --now")).err,
        &["the next download replaces the list feed"],
    );

    change(node, "delete gns list-feed.1");
    assert_has(&ctl(node, "refresh feed").failure(), &["the list was deleted"]);
}

#[test]
fn rule_follows_a_url_after_its_trial_and_within_the_policy_tests() {
    let (testbed, server) = with_server();
    let node = &testbed.node;
    change(node, "protect --yes --ssh-port 22");
    let before = testbed.revision();
    let url = server.publish("/a", "172.17.0.9\n");
    let _ =
        ctl(node, &format!("allow https --list feed --url {url} --every 1s --confirm 5m --detach")).success();
    eventually_true("the trial opens the port", || testbed.reaches(443));
    server.publish("/a", "172.17.0.3\n");
    change(node, "trial confirm --at-console");
    eventually_true("the rule follows", || testbed.h2_reaches(443) && !testbed.reaches(443));

    node.apply(POLICY_TEST);
    server.publish("/a", "172.17.0.9\n");
    wait_for_finding(node, "the list feed is not updated: the change breaks 1 test case");
    assert!(testbed.h2_reaches(443));
    change(node, &format!("rollback {before} --now --skip-tests ended"));
    assert_has(&ctl(node, "refresh feed").failure(), &["has no URL"]);
}

const POLICY_TEST: &str = "
apiVersion: appliance/v1
kind: PolicyTest
metadata: {name: web}
spec:
  cases:
  - {from: {nets: [172.17.0.3/32]}, to: {selector: has(appliance/protected)}, protocol: TCP, ports: [443], expect: Allow}
";

#[test]
fn operator_can_end_a_url_but_not_set_one() {
    let (testbed, server) = with_server();
    let (node, url) = (&testbed.node, server.publish("/a", THREE));
    let (kubeconfig, manifest) =
        (node.data_dir().with_file_name("ana"), node.data_dir().with_file_name("feed.yaml"));
    change(node, &format!("kubeconfig --role operator --user ana --ttl 1h -o {}", kubeconfig.display()));
    let operator =
        |line: &str| remote(&testbed.x, &kubeconfig, &testbed.h1, &line.split(' ').collect::<Vec<_>>());
    let source = format!(
        "{{apiVersion: appliance/v1, kind: ListSource, metadata: {{name: feed}}, spec: {{urls: ['{url}'], block: true}}}}"
    );
    std::fs::write(&manifest, source).unwrap();
    let apply = format!("apply -f {}", manifest.display());
    for line in [
        &format!("block --list feed --url {url} --dry-run"),
        &apply,
        &format!("{apply} --confirm 1m --detach"),
    ] {
        assert_has(&operator(line).failure(), &["needs the role admin"]);
    }
    assert_eq!(server.requests("GET"), 0);

    assert_has(&ctl(node, &apply).err, &["can read the URL"]);
    wait_for_content(node, "192.0.2.1 192.0.2.3 192.0.2.5");
    let with_url = testbed.revision();
    assert_has(&operator("unblock --list feed").success(), &["Unblocked list feed"]);
    assert_has(&operator("refresh feed").failure(), &["has no URL"]);
    assert_has(&operator(&format!("rollback {with_url} --now")).failure(), &["needs the role admin"]);
}

#[test]
fn redirect_from_a_public_to_a_private_address_is_refused_also_with_a_proxy() {
    let (mut testbed, server) = with_server();
    testbed.h2.namespace.ip(&["address", "add", PUBLIC, "dev", "eth0"]);
    testbed.h1.namespace.ip(&["route", "add", PUBLIC, "dev", "eth0"]);
    server.publish("/a", THREE);
    server.respond("/moved", "301 Moved\r\nLocation: /a\r\n\r\n");
    server
        .respond("/inside", &format!("302 Found\r\nLocation: {}\r\n\r\n", server.publish("/private", THREE)));
    let check = |node: &Node| {
        let block = |path: &str| ctl(node, &format!("block --list feed --url https://{PUBLIC}:{PORT}{path}"));
        assert_has(&block("/moved").success(), &["3 entries"]);
        assert_has(&block("/inside").failure(), &["from a public to a private address"]);
        assert_eq!(server.requests("/private"), 0);
    };
    check(&testbed.node);
    restart_with(&mut testbed.node, &[("https_proxy", &format!("http://a:b@172.17.0.3:{PORT}"))]);
    check(&testbed.node);
    assert_eq!(server.requests("Proxy-Authorization: Basic YTpi"), 3);

    // Only the proxy could resolve these names.
    for (name, is_followed) in [("cdn.invalid", true), ("wiki.internal", false)] {
        server.respond("/named", &format!("302 Found\r\nLocation: https://{name}/a\r\n\r\n"));
        let _ =
            ctl(&testbed.node, &format!("block --list other --url https://{PUBLIC}:{PORT}/named")).failure();
        assert_eq!(server.requests(&format!("CONNECT {name}:443")), usize::from(is_followed), "{name}");
    }

    let other = ListServer::start(&testbed.x);
    restart_with(&mut testbed.node, &other.environment());
    assert_has(&ctl(&testbed.node, "refresh feed").failure(), &["TLS with", "its certificate"]);
}

#[test]
fn server_that_asks_for_a_pause_gets_it_and_a_bad_line_can_be_skipped() {
    let (testbed, server) = with_server();
    let node = &testbed.node;
    let url = server.publish("/a", "192.0.2.1\n192.0.2.300\n");
    assert_has(&ctl(node, &format!("block --list feed --url {url}")).failure(), &["/a:2:"]);
    let set = ctl(node, &format!("block --list feed --url {url} --every 1s --skip-bad-lines"));
    assert_has(&set.err, &["has a bad line", "line 2"]);
    assert_has(&ctl(node, "status").success(), &["has a bad line"]);
    assert_has(&ctl(node, "export").success(), &["--skip-bad-lines"]);

    server.respond("/a", "429 Too Many Requests\r\nRetry-After: 3600\r\n\r\n");
    wait_for_finding(node, "asks for a pause of 3600 s");
    let requests = server.requests("GET /a");
    // Another list with the same period shows that the time for several attempts has passed.
    change(node, &format!("block --list other --every 1s --url {}", server.publish("/b", THREE)));
    eventually_true("downloads of the other list", || server.requests("GET /b") > 3);
    assert_eq!(server.requests("GET /a"), requests);
}

#[test]
fn another_member_downloads_if_one_is_closed_or_lost() {
    let mut cluster = Cluster::prepare(3, Options { enforce: true, ..Options::default() });
    let server = ListServer::start(&cluster.hosts[2]);
    for node in &mut cluster.nodes {
        for (name, value) in server.environment() {
            node.set_environment(name, value);
        }
    }
    cluster.nodes[0].run();
    cluster.join(1, 0);
    cluster.join(2, 0);
    cluster.wait_healthy();
    let set = format!("block --list feed --every 1s --url {}", server.publish("/a", "192.0.2.1\n"));
    change(&cluster.nodes[0], &set);
    change(&cluster.nodes[0], "protect --yes --ssh-port 22 --outgoing closed");
    server.publish("/a", "192.0.2.2\n");
    wait_for_content(&cluster.nodes[0], "192.0.2.2");

    cluster.make_leader(1);
    change(&cluster.nodes[1], "refresh feed");
    cluster.nodes[1].kill();
    server.publish("/a", "192.0.2.3\n");
    cluster.wait_leader(&[0, 2]);
    wait_for_content(&cluster.nodes[0], "192.0.2.3");
}

#[test]
fn list_without_a_rule_follows_its_url_and_returns_with_its_export() {
    let (testbed, server) = with_server();
    let node = &testbed.node;
    let url = server.publish("/home", "172.17.0.3\n");
    change(node, "protect --yes --ssh-port 22 --allow 8055/tcp");

    change(node, &format!("list feed --url {url} --every 1s"));
    change(node, "deny 8055/tcp --except feed");
    assert!(testbed.h2_reaches(8055) && !testbed.reaches(8055));

    server.publish("/home", "172.17.0.9\n");
    eventually_true("the exception follows the URL", || testbed.reaches(8055) && !testbed.h2_reaches(8055));

    let file = ctl(node, "export").success();
    change(node, "deny 8055/tcp --except feed --remove");
    assert_has(&ctl(node, "export").success(), &[&format!("list feed --url {url} --every 1s")]);
    change(node, "list feed --remove");

    let _ = node.ctl_with(&["sync", "-", "--yes", "--wait"], &file).success();
    assert_eq!(ctl(node, "export").success(), file);
    assert!(testbed.reaches(8055) && !testbed.h2_reaches(8055));
}
