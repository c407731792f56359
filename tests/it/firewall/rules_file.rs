//! `export` and `sync`.

use std::fs;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::eventually_true;
use appliance_tests::node::Node;
use appliance_tests::packets::open;
use appliance_tests::replicas::add_restricted;
use appliance_tests::testbed::{Testbed, object};

use super::list_urls::with_server;
use super::lists::content;
use super::{assert_has, change, ctl, json, objects, protected};

const FILE: &str = "\
protect h1 --label role=web --ssh-port 22
allow 443/tcp --to role=web --comment 'the shop'\\''s page'
allow 8055/tcp --from 172.17.0.9 --to role=web --limit 60/1m
deny 8056/tcp --to role=web --reject
block 198.51.100.0/24
";

fn sync(node: &Node, flags: &str, file: &str) -> CommandOutput {
    let words: Vec<&str> = ["sync", "-f", "-"].into_iter().chain(flags.split_whitespace()).collect();
    let output = node.ctl_with(&words, file);
    node.wait_enforced();
    output
}

#[track_caller]
fn applied(output: CommandOutput) {
    assert_eq!(output.code, 0, "{output:?}");
}

fn exported(node: &Node) -> String {
    let text = ctl(node, "export").success();
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| format!("{line}\n"))
        .collect()
}

#[test]
fn file_is_applied_in_one_revision_and_drift_is_found_and_removed() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    assert_eq!((sync(node, "--check", FILE).code, sync(node, "--dry-run", FILE).code), (1, 0));
    assert_has(&sync(node, "", FILE).failure(), &["add --yes"]);
    assert!(testbed.reaches(8057));
    let result = json(&sync(node, "--yes --wait --json", FILE));
    assert_eq!(result["difference"].as_array().map(Vec::len), Some(5), "{result}");
    let revision = ctl(node, &format!("get revision {} -o yaml", result["revision"])).success();
    assert_has(&revision, &["protected-h1", "allow-443-tcp", "deny-8056", "block-198.51.100.0-24"]);
    assert_eq!(
        [22, 443, 8055, 8056, 8057].map(|port| testbed.reaches(port)),
        [true, true, true, false, false]
    );
    assert_eq!(exported(node), FILE);
    let before = objects(node);
    assert_eq!(json(&sync(node, "--json", FILE))["changed"], false);
    assert_eq!(objects(node), before);

    change(node, "allow 8057/tcp");
    change(node, "allow 8055/tcp --from 172.17.0.9 --to role=web --no-limit --comment x");
    change(node, "protect --yes --ssh-port 22 --label dc=a --outgoing closed");
    change(node, "block 203.0.113.9");
    let checked = sync(node, "--check", FILE);
    assert_eq!(checked.code, 1);
    assert_has(
        &checked.out,
        &["- allow 8057/tcp --to h1", "- block 203.0.113.9", "dc=a,role=web --outgoing closed"],
    );
    applied(sync(node, "--yes", FILE));
    assert!(!testbed.reaches(8057) && testbed.gets_out(8055));
    assert_eq!((exported(node), sync(node, "--check", FILE).code), (FILE.to_owned(), 0));
    assert!(!ctl(node, "get node h1 -o yaml").success().contains("dc: a"));
}

#[test]
fn bans_timed_rules_other_hosts_and_yaml_stay() {
    let testbed = protected();
    let node = &testbed.node;
    let spec = "selector: all(), ingress: [{action: Allow, protocol: TCP, destination: {ports: [8060]}}]";
    node.apply(&object("GlobalNetworkPolicy", "name: mine", spec));
    for line in [
        "allow 8055/tcp --for 1h",
        "block 203.0.113.1 --by jail",
        "block 203.0.113.2 --for 1h",
        "allow 8056/tcp",
        "allow 8057/tcp",
    ] {
        change(node, line);
    }
    change(node, "allow 8056/tcp --limit 60/1m --for 1h");
    let edited = ctl(node, "get gnp -o name").success();
    let edited = edited
        .lines()
        .find(|name| name.contains("allow-8057"))
        .and_then(|name| name.rsplit('/').next())
        .expect("a rule");
    change(node, &format!(r#"patch gnp {edited} -p {{"spec":{{"order":5}}}}"#));
    assert_has(&ctl(node, "export").success(), &["# In YAML, and not in this file:", "mine", edited]);

    let output = sync(node, "--yes", "allow https --to h1\n");
    assert_has(
        &output.err,
        &[
            "in YAML, and stay as they are",
            "mine",
            edited,
            "stay until their end: allow 8055/tcp --to h1, allow 8056/tcp",
        ],
    );
    assert_eq!(
        [443, 8055, 8056, 8057, 8060, 8061].map(|port| testbed.reaches(port)),
        [true, true, true, true, true, false]
    );
    assert_has(&ctl(node, "status -o wide").success(), &["203.0.113.1", "203.0.113.2"]);
    assert_eq!(exported(node), "protect h1 --ssh-port 22\nallow 443/tcp --to h1\n");
    assert_has(
        &sync(node, "--yes", "allow 8057/tcp --to h1\n").err,
        &["was edited, and its line replaces it"],
    );
    applied(sync(node, "--yes", "unprotect h1\n"));
    assert!(testbed.reaches(8061));
}

#[test]
fn each_way_to_narrow_ssh_needs_a_trial_or_now() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    let office = "protect h1 --ssh-port 22 --ssh-from 172.17.0.3 --label role=web\n";
    let rule = "allow ssh --from 172.17.0.9 --to role=web\n";
    let is_refused = |file: &str| {
        let before = objects(node);
        assert_has(&sync(node, "--yes", file).failure(), &["SSH", "--confirm", "--now"]);
        assert_eq!(objects(node), before);
    };
    is_refused(office);
    is_refused("protect h1 --ssh-port 2222\n");
    applied(sync(node, "--yes --now", &format!("{office}{rule}")));
    is_refused(office);
    is_refused(&format!("{}{rule}", office.replace("role=web", "role=db")));
    is_refused(&format!("{office}{rule}deny any --from 172.17.0.9 --to all\n"));
    is_refused(&format!("{office}{rule}block 172.17.0.3\n"));
    applied(sync(node, "--yes", &format!("{office}{rule}block 203.0.113.7\nallow https --to h1\n")));

    applied(sync(node, "--yes --confirm 10m --detach", office));
    assert!(!testbed.reaches(22));
    change(node, "trial abort");
    assert!(testbed.reaches(22));
    applied(sync(node, "--yes", "protect h1\n"));
    assert_eq!(exported(node), "protect h1 --ssh-port 22\n");
}

#[test]
fn file_as_people_save_it_means_the_same_and_a_bad_line_is_named() {
    let testbed = protected();
    let node = &testbed.node;
    let pasted = "\u{feff}# web\r\n\r\nsudo appliance protect H1 --allow https --yes\r\n  allow 8055/tcp \\ \r\n\t--to h1 # why\r\n";
    applied(sync(node, "--yes", pasted));
    assert_eq!(exported(node), "protect h1 --ssh-port 22\nallow 443/tcp --to h1\nallow 8055/tcp --to h1\n");
    let before = objects(node);
    for (line, expected) in [
        ("allow 80", "same on every host"),
        ("protect", "same on every host"),
        ("allow 80 --to h9", "no host of this cluster"),
        ("protect h9", "no member has the name h9"),
        ("allow 80 --to h1 --for 1h", "only what is permanent"),
        ("allow 80 --to h1 --remove", "delete its line"),
        ("allow --from 10.0.0.1 --to h1", "write `any`"),
        ("allow 81 --to h1 --limit 6/30s", "line 1 has the same rule"),
        ("allow 80 \u{2013}to h1", "typographic dash"),
        ("allow 80 --to h1 --form x", "--from"),
        ("allow from 10.0.0.1 to any port 80", "form of ufw"),
        ("block 192.0.2.1 --by jail", "belongs to its program"),
        ("allow 80 --to h1 --comment a\u{202e}b", "control characters"),
        ("status", "no command of a rules file"),
        ("kind: Tier", "looks like YAML"),
    ] {
        let file = format!("allow 81 --to h1\n{line}\n");
        assert_has(&sync(node, "--yes", &file).failure(), &["standard input, line 2:", expected]);
        assert_eq!(sync(node, "--check", &file).code, 2);
    }
    assert_eq!(sync(node, "--check --bogus", "").code, 2);
    assert_has(&sync(node, "--yes", "# nothing\n").failure(), &["has no command"]);
    assert_eq!(objects(node), before);
}

#[test]
fn word_of_a_text_that_counts_as_a_port_gets_a_warning() {
    let testbed = protected();
    let node = &testbed.node;
    let synced = sync(node, "--dry-run", "allow 80 --to h1\nallow 5432/tcp --to h1 --comment ticket 88\n");
    assert_has(&synced.err, &["Warning: standard input, line 2:", "--comment 'ticket 88'"]);

    let denied = json(&ctl(node, "deny 25/tcp --reason ticket 88 --dry-run --json"));
    assert_eq!(denied["warnings"][0]["reason"], "ClosesMore", "{denied}");
}

#[test]
fn sources_of_lists_are_in_the_file_and_are_not_downloaded_again() {
    let (testbed, server) = with_server();
    let node = &testbed.node;
    let (bad, good) = (server.publish("/bad", "192.0.2.1\n"), server.publish("/good", "172.17.0.9\n"));
    let file = format!(
        "protect h1 --ssh-port 22\nallow 443/tcp --from cdn --to h1 --list cdn --url {good} --every 6h\n\
         allow 8055/tcp --from cdn --to h1\nblock --list feed --url {bad}\n"
    );
    applied(sync(node, "--yes", &file));
    assert!(testbed.reaches(443) && testbed.reaches(8055) && !testbed.h2_reaches(443));
    assert_eq!(exported(node), file);
    server.publish("/bad", "<html>");
    assert_eq!(sync(node, "--check", &file).code, 0);
    assert_has(&sync(node, "--yes", &file.replace("feed", "other")).failure(), &["line 4:"]);
    applied(sync(node, "--yes", &file.replace(" --every 6h", "")));
    assert_eq!(exported(node), file.replace(" --every 6h", ""));

    let rules = node.data_dir().with_file_name("firewall.rules");
    fs::write(&rules, "allow 8056/tcp --to h1 --list office -f office.txt\n").expect("write the rules");
    fs::write(rules.with_file_name("office.txt"), "172.17.0.3\n").expect("write the list");
    change(node, &format!("sync -f {} --yes", rules.display()));
    assert_eq!(
        (content(node, "office"), content(node, "feed"), content(node, "cdn")),
        ("172.17.0.3".into(), String::new(), String::new())
    );
    assert!(!ctl(node, "get listsources").success().contains("cdn"));
    assert!(testbed.h2_reaches(8056) && !testbed.reaches(443));
}

#[test]
fn suggestion_can_be_synchronised() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    change(node, "protect --yes --ssh-port 22 --observe");
    let mut lines = String::new();
    eventually_true("a rule for the flow", || {
        assert!(testbed.reaches(8055));
        lines = ctl(node, "suggest --commands").success();
        lines.contains("allow 8055/tcp --from 172.17.0.9/32 --to h1")
    });
    applied(sync(node, "--yes", &format!("protect h1\n{lines}")));
    assert!(testbed.reaches(8055) && !testbed.h2_reaches(8055) && !testbed.reaches(8056));
}

#[test]
fn rule_with_two_followed_lists_is_exported_with_both_urls() {
    let (testbed, server) = with_server();
    let line = |list: &str| {
        let url = server.publish(&format!("/{list}"), "172.17.0.9\n");
        format!("allow 443/tcp --from cdn,partners --to h1 --list {list} --url {url}\n")
    };
    let file = format!("protect h1 --ssh-port 22\n{}{}", line("cdn"), line("partners"));
    applied(sync(&testbed.node, "--yes", &file));
    assert_eq!(exported(&testbed.node), file);
}

#[test]
fn port_of_the_own_session_stays_open_or_needs_a_trial() {
    let testbed = Testbed::new();
    let (node, file) = (&testbed.node, testbed.node.data_dir().with_file_name("firewall.rules"));
    let session = open(&testbed.h2.namespace, testbed.h1.ipv4.into(), 8055).expect("a session");
    let sync_in_session = |lines: &str| {
        fs::write(&file, lines).expect("write the rules");
        node.ctl_in_session(&session, &["sync", "--yes", "--wait", "-f", file.to_str().expect("a path")])
    };
    assert_has(&sync_in_session("protect h1 --ssh-port 22\n").failure(), &["narrows SSH"]);
    applied(sync_in_session("protect h1\n"));
    assert!(testbed.reaches(8055) && !testbed.reaches(8056));
}

#[test]
fn host_that_cannot_write_can_check() {
    let mut cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    let device = add_restricted(&mut cluster);
    let run = |flag| cluster.nodes[device].ctl_with(&["sync", "-f", "-", flag], "block 192.0.2.7\n");
    let checked = run("--check");
    let difference = checked.out.split("\n\n").next();
    assert_eq!((checked.code, difference), (1, Some("  + block 192.0.2.7")), "{checked:?}");
    assert_has(&run("--yes").failure(), &["restricted"]);
    assert_eq!(exported(&cluster.nodes[0]), "");
}

#[test]
fn refusals_name_the_line_and_a_long_file_is_not_read_to_its_end() {
    let testbed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    let node = &testbed.node;
    change(node, "never-block 198.51.100.0/24");

    for (file, expected) in [
        ("block 192.0.2.1\n\nblock 198.51.100.7\n".to_owned(), ["line 3: ", "never blocked"]),
        ("block 192.0.2.1\nblock 172.17.0.0/24\n".to_owned(), ["line 2: ", "172.17.0.2"]),
        ("'\n".repeat(800_000), ["line 50001: ", "more than 25000"]),
        (format!("block \\\n{}x", "192.0.2.1 \\\n".repeat(60_000)), ["line 1: ", "more than 50000 words"]),
    ] {
        assert_has(&sync(node, "--yes", &file).failure(), &expected);
    }
}
