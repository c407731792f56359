//! The action in `images/fail2ban.conf` with Debian's fail2ban, and the queue that it uses.

use crate::cluster::wait_quorum_lost;

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::{Host, Namespace};
use appliance_tests::node::Node;
use appliance_tests::prerequisites::{appliance, tool};
use appliance_tests::process::kill_tree;
use appliance_tests::testbed::Testbed;
use appliance_tests::tree;
use serde_json::Value;
use tempfile::TempDir;

use super::{assert_has, change, ctl};

/// A server with the jails `day` and `forever`.
struct Fail2ban {
    directory: TempDir,
    namespace: Arc<Namespace>,
    node_socket: PathBuf,
    server: Option<Child>,
}

impl Fail2ban {
    fn new(host: &Host, node: &Node) -> Fail2ban {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let at = path.display();
        let server = format!(
            "[Definition]\nlogtarget = {at}/log\nsocket = {at}/socket\npidfile = {at}/pid\ndbfile = {at}/db\nallowipv6 = yes\n"
        );
        let jails = format!(
            "[DEFAULT]\nenabled = true\nfilter =\nfailregex = bad <ADDR>\nbackend = polling\nlogpath = {at}/auth\nusedns = no\n\
             ignoreself = false\naction = appliance\n[day]\nbantime = 1d\n[forever]\nbantime = -1\n"
        );
        for (name, text) in [("fail2ban.conf", server), ("jail.conf", jails), ("auth", String::new())] {
            fs::write(path.join(name), text).expect("write the file");
        }
        fs::create_dir(path.join("action.d")).expect("a directory");
        fs::copy(tree::root().join("images/fail2ban.conf"), path.join("action.d/appliance.conf"))
            .expect("the action");
        symlink(appliance(), path.join("appliance")).expect("a link");
        Fail2ban { directory, namespace: host.namespace.clone(), node_socket: node.socket(), server: None }
    }

    /// Lets the jail `day` also ban in a table of its own, as the action `nftables` does.
    fn add_own_table(&self) {
        let action = "[Definition]
actionstart = nft 'table inet f2b-table { set banned { type ipv4_addr; }; \
    chain f2b-chain { type filter hook input priority -1; tcp dport 22 ip saddr @banned reject; }; }'
actionban = nft add element inet f2b-table banned '{ <ip> }'
actionunban = nft delete element inet f2b-table banned '{ <ip> }'
";
        let path = self.directory.path();
        fs::write(path.join("action.d/table.conf"), action).expect("write the action");
        fs::write(path.join("jail.local"), "[day]\naction = appliance\n  table\n").expect("write the jail");
    }

    fn start(&mut self) {
        let server = self.command("fail2ban-server").args(["-xf", "start"]).stdout(Stdio::null()).spawn();
        self.server = Some(server.expect("start fail2ban"));

        // The server logs an error for a question about a jail that it has not created yet.
        eventually_true("the jails", || self.client("status").out.contains("forever"));
        eventually_true("the actions", || self.client("get forever actions").out.contains("appliance"));
    }

    fn stop(&mut self) {
        let _ = self.client("stop").success();
        self.server.take().expect("a server").wait().expect("its end");
    }

    fn client(&self, line: &str) -> CommandOutput {
        run(self.command("fail2ban-client").args(line.split(' ')), "")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).expect("the log")
    }

    fn command(&self, program: &str) -> Command {
        let directory = self.directory.path();
        let mut command = self.namespace.command("python3");
        command.arg(tool(&format!("usr/bin/{program}"))).arg("-c").arg(directory);
        command.env("PYTHONPATH", tool("usr/lib/python3/dist-packages"));
        command.env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH").expect("a PATH")));
        command.env("APPLIANCE_SOCKET", &self.node_socket);
        command
    }
}

impl Drop for Fail2ban {
    fn drop(&mut self) {
        if let Some(server) = &mut self.server {
            kill_tree(server);
        }
    }
}

/// Waits until the queue is empty, and exactly these addresses are blocked.
#[track_caller]
fn wait_blocked(node: &Node, expected: &[&str]) {
    let queue = node.socket().with_file_name("ban-queue");
    eventually_true("an empty queue", || queue.metadata().is_ok_and(|file| file.len() == 0));
    let blocked = || {
        let list: Value = serde_json::from_str(&ctl(node, "get gns -o json").success()).expect("a list");
        let sets = list["items"].as_array().into_iter().flatten();
        sets.filter_map(|set| set["spec"]["nets"][0].as_str()).map(str::to_owned).collect::<Vec<_>>()
    };
    eventually("the blocks", blocked, |blocked| blocked == expected);
}

#[test]
fn bans_survive_restarts_and_unbans_are_not_lost() {
    let mut testbed = Testbed::new();
    let mut fail2ban = Fail2ban::new(&testbed.h1, &testbed.node);
    let both = ["172.17.0.3", "172.17.0.9"];
    fail2ban.start();
    let _ = fail2ban.client("set day banip 172.17.0.3").success();
    let _ = fail2ban.client("set forever banip 172.17.0.9").success();
    wait_blocked(&testbed.node, &both);
    fail2ban.stop();
    wait_blocked(&testbed.node, &both);
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(22) && !testbed.h2_reaches(22));

    // After a reboot, fail2ban restores its bans before the node has created its directory.
    change(&testbed.node, "unblock 172.17.0.3,172.17.0.9");
    testbed.node.stop();
    fs::remove_dir_all(testbed.node.socket().parent().expect("a directory")).expect("remove it");
    fail2ban.start();
    eventually_true("the restored bans", || fail2ban.log().matches("Restore Ban").count() == 2);
    testbed.node.run();
    wait_blocked(&testbed.node, &both);

    testbed.node.stop();
    let _ = fail2ban.client("set forever unbanip 172.17.0.9").success();
    testbed.node.run();
    wait_blocked(&testbed.node, &["172.17.0.3"]);
    testbed.node.wait_enforced();
    assert!(testbed.reaches(22));

    change(&testbed.node, "block 192.0.2.1 --by other");
    let _ = fail2ban.client("set forever banip 2001:db8::1").success();
    wait_blocked(&testbed.node, &["172.17.0.3", "192.0.2.1", "2001:db8::1"]);
    let _ = fail2ban.client("unban --all").success();
    wait_blocked(&testbed.node, &["192.0.2.1"]);
    assert!(!fail2ban.log().contains("ERROR"), "{}", fail2ban.log());
}

/// The jail of the manual bans a client twice, and `unblock` ends only our ban.
#[test]
fn advised_command_ends_the_ban_in_the_table_of_fail2ban() {
    let testbed = Testbed::new();
    let mut fail2ban = Fail2ban::new(&testbed.h1, &testbed.node);
    fail2ban.add_own_table();
    fail2ban.start();
    let _ = fail2ban.client("set day banip 172.17.0.9").success();
    wait_blocked(&testbed.node, &["172.17.0.9"]);
    change(&testbed.node, "unblock 172.17.0.9");

    let status = || testbed.node.view("status 172.17.0.9").out;
    let view =
        eventually("the ban", status, |view| view.contains("fail2ban drops its connections to port 22"));
    assert!(!testbed.reaches(22));

    let (_, advice) = view.trim_end().rsplit_once("fail2ban-client ").expect("a command");
    let _ = fail2ban.client(advice).success();
    eventually("the end of the ban", status, |view| view.trim_end().ends_with("is not blocked"));
    assert!(testbed.reaches(22));
}

#[test]
fn queued_commands_wait_for_the_quorum_and_keep_their_order() {
    let mut cluster = Cluster::form(3, 1);
    cluster.wait_healthy();
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    wait_quorum_lost(&cluster, 0);

    for command in
        ["block 192.0.2.1", "block 192.0.2.2", "unblock 192.0.2.1", "unblock 192.0.2.3", "block 192.0.2.3"]
    {
        let _ = ctl(&cluster.nodes[0], &format!("{command} --by jail --queue")).success();
    }
    assert_has(&ctl(&cluster.nodes[0], "block 192.0.2.4 --by jail").failure(), &["no quorum"]);
    cluster.nodes[1].run();
    wait_blocked(&cluster.nodes[0], &["192.0.2.2", "192.0.2.3"]);
}

#[test]
fn refused_or_damaged_command_does_not_stop_the_queue() {
    let testbed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    let node = &testbed.node;
    let queue = node.socket().with_file_name("ban-queue");
    assert_has(&ctl(node, "block 192.0.2.300 --by jail --queue").failure(), &["192.0.2.300"]);
    fs::write(&queue, "\n{\"spec\":{\"blo").expect("a cut line");
    fs::set_permissions(&queue, Permissions::from_mode(0o666)).expect("a mode");
    assert_has(&ctl(node, "block 192.0.2.1 --by jail --queue").failure(), &["another user"]);
    fs::set_permissions(&queue, Permissions::from_mode(0o600)).expect("a mode");
    let _ = ctl(node, "block 172.17.0.2 192.0.2.1 --by jail --queue").success();
    wait_blocked(node, &["192.0.2.1"]);
    assert_has(&node.log(), &["is refused"]);
}
