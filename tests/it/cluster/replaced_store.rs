//! Each way of replacing the store of a host, against each kind of thing that the host has closed.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::ctl::{CommandOutput, program, run};
use appliance_tests::eventually::{eventually, eventually_true, within};
use appliance_tests::netns::Host;
use appliance_tests::node::{Node, assert_start_fails};
use appliance_tests::prerequisites::appliance;
use appliance_tests::router::Routed;
use serde_json::Value;

use crate::firewall::assert_has;

/// A handshake needs no process, so this is enough on a busy machine too.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(100);

/// After a recovery, the host waits for a leader before it searches for the new cluster.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);

const PROTECT: &str = "protect h1 --ssh-port 22 --forward open --yes --now";
const RESUME: &str = "cluster resume";
const ALL_PORTS: &str = "all ports";
const BLOCKED: &str = "access for blocked addresses";

/// A kind of closed thing on a protected router.
struct Closed {
    close: &'static str,
    open: &'static str,
    /// What the host reports if the store lacks only this.
    reported: &'static str,
    /// The client, the server and the port of a connection that it denies.
    connection: fn(&Routed) -> (&Host, IpAddr, u16),
}

const KINDS: [Closed; 6] = [
    Closed {
        close: "protect h1 --ssh-from 192.0.2.0/24 --yes --now",
        open: "protect h1 --ssh-from any --yes --now",
        reported: "more incoming traffic to 22/tcp",
        connection: |net| (&net.p0, net.r1.ipv4.into(), 22),
    },
    Closed {
        close: "protect h1 --outgoing closed --yes --now",
        open: "protect h1 --outgoing open --yes --now",
        reported: "more outgoing traffic",
        connection: |net| (&net.r1, net.p0.ipv6.into(), CLOSED),
    },
    Closed {
        close: "protect h1 --forward closed --yes --now",
        open: "protect h1 --forward open --yes --now",
        reported: "more forwarded traffic",
        connection: |net| (&net.p0, net.p1.ipv4.into(), CLOSED),
    },
    BLOCK,
    Closed {
        close: "deny 8056/tcp --to h1",
        open: "deny 8056/tcp --to h1 --remove",
        reported: "more incoming traffic to 8056/tcp",
        connection: |net| (&net.p0, net.r1.ipv6.into(), 8056),
    },
    Closed {
        close: "block -f - --list unwanted",
        open: "unblock --list unwanted",
        reported: BLOCKED,
        connection: |net| (&net.p1, net.r1.ipv6.into(), 8057),
    },
];

const BLOCK: Closed = Closed {
    close: "block 198.51.100.2",
    open: "unblock 198.51.100.2",
    reported: BLOCKED,
    connection: |net| (&net.p1, net.r1.ipv4.into(), 8057),
};

/// The router `h1`, and a cluster at its neighbour `h2`.
struct Site {
    net: Routed,
    other: Node,
}

impl Site {
    fn new() -> Site {
        let mut net = Routed::new();
        net.node.stop();
        net.node.set_argument("--advertise-address", &net.r1.ipv4.to_string());
        net.node.run();

        let other = Node::start_with(&net.p0, "h2", &["--advertise-address", &net.p0.ipv4.to_string()]);
        let site = Site { net, other };
        for kind in &KINDS {
            eventually_true(kind.open, || site.connects(kind));
        }
        site
    }

    /// The router is a replica in the cluster of its neighbour.
    fn with_replica() -> Site {
        let mut site = Site::new();
        site.reset();
        site.net.node.set_environment("APPLIANCE_REPLICA_ONLY", "true");
        site.start_with_join_flag();
        site
    }

    /// The standard input has the address for the list.
    fn ctl(&self, line: &str) -> CommandOutput {
        let words = Vec::from_iter(line.split(' '));
        let input = format!("{}\n", self.net.p1.ipv6);

        self.net.r1.namespace.inside(|| self.net.node.ctl_with(&words, &input))
    }

    fn succeed(&self, line: &str) {
        let _ = self.ctl(line).success();
    }

    /// Runs a command on the data directory of the stopped node.
    fn offline(&self, line: &str) -> CommandOutput {
        let mut command = self.net.r1.namespace.command(&appliance().display().to_string());
        command.env("APPLIANCE_ADVERTISE_ADDRESS", self.net.r1.ipv4.to_string());
        command.env("APPLIANCE_NODE_NAME", "h1").env("APPLIANCE_RUN_DIR", self.net.node.run_dir());

        run(command.args(line.split(' ')).arg("--data-dir").arg(self.net.node.data_dir()), "")
    }

    fn entry(&self) -> String {
        format!("{}:6443", self.net.p0.ipv4)
    }

    fn token(&self) -> String {
        let printed = self.other.ctl(&["token", "create", "--json"]).success();
        let created: Value = serde_json::from_str(&printed).expect("JSON");
        created["token"].as_str().expect("a token").to_owned()
    }

    fn join_command(&self) -> String {
        format!("join {} --token {}", self.entry(), self.token())
    }

    fn start_with_join_flag(&mut self) {
        self.net.node.set_argument("--join", &self.entry());
        self.net.node.set_argument("--token", &self.token());
        self.net.node.run();
    }

    fn reset(&mut self) {
        self.net.node.stop();
        let _ = self.offline("reset --yes").success();
    }

    fn lose_data_directory(&mut self) {
        self.net.node.stop();
        fs::remove_dir_all(self.net.node.data_dir()).expect("the directory exists");
    }

    /// A path beside the data directory.
    fn backup(&self) -> String {
        self.net.node.data_dir().with_extension("backup").display().to_string()
    }

    /// Standard output has the plan, and standard error the warnings.
    fn restore(&mut self) -> CommandOutput {
        let restored = self.offline(&format!("ctl snapshot restore {}", self.backup()));
        assert_eq!(restored.code, 0, "{restored:?}");

        self.net.node.run();
        restored
    }

    fn reboot(&mut self) {
        self.net.node.stop();
        fs::remove_dir_all(self.net.node.run_dir()).expect("the directory exists");
        assert_eq!(self.net.r1.namespace.shell("nft flush ruleset"), "");
        self.net.node.run();
    }

    fn write_rules(&self, kinds: &[Closed]) {
        eventually_true("the Node of the host", || self.ctl("get node h1").code == 0);
        self.succeed(PROTECT);
        self.succeed("allow 8056-8057/tcp --to h1");
        kinds.iter().for_each(|kind| self.succeed(kind.close));
    }

    fn connects(&self, kind: &Closed) -> bool {
        let (client, server, port) = (kind.connection)(&self.net);
        client
            .namespace
            .inside(|| TcpStream::connect_timeout(&SocketAddr::new(server, port), HANDSHAKE_TIMEOUT))
            .is_ok()
    }

    #[track_caller]
    fn assert_all_closed(&self) {
        for kind in &KINDS {
            assert!(!self.connects(kind), "the host has lost: {}", kind.close);
        }
    }

    /// Waits until the host says what the store would open.
    #[track_caller]
    fn wait_for_hold(&self, accept: impl Fn(&str) -> bool) {
        let opens = || {
            let response = self.net.node.api().ask("GET", "/apis/appliance/v1/nodereports/h1", None).ok()?;
            Some(response.body["status"]["lostChanges"]["opens"].as_str()?.to_owned())
        };
        within(HOLD_TIMEOUT, "the host to keep its rules", opens, |opens| {
            opens.as_deref().is_some_and(&accept)
        });
    }

    /// Closes everything, and replaces the store by one without rules. Then the store lacks each kind in turn, and at last none.
    fn check(mut self, replace_store: impl FnOnce(&mut Site)) {
        self.write_rules(&KINDS);
        eventually_true("the last rule", || KINDS.last().is_some_and(|kind| !self.connects(kind)));

        let outsider = Host { namespace: self.net.p0.namespace.clone(), ..self.net.p0 };
        assert_closed_during(&outsider, &[self.net.r1.ipv4.into()], || {
            replace_store(&mut self);
            self.wait_for_hold(|opens| opens.starts_with(ALL_PORTS));
        });
        self.assert_all_closed();

        self.write_rules(&KINDS[1..]);
        for (position, kind) in KINDS.iter().enumerate() {
            self.wait_for_hold(|opens| opens == kind.reported);
            assert!(!self.connects(kind), "the host has lost: {}", kind.close);

            if let Some(next) = KINDS.get(position + 1) {
                self.succeed(next.open);
            }
            self.succeed(kind.close);
        }

        self.succeed("block 192.0.2.99 --wait");
        self.assert_all_closed();
        self.succeed(&format!("{} --wait", BLOCK.open));
        eventually_true("the host to follow the store", || self.connects(&BLOCK));
    }
}

fn save_copy(node: &mut Node) {
    let data_dir = node.data_dir().display().to_string();
    node.stop();
    let _ = program("cp", &["-a", &data_dir, &format!("{data_dir}.copy")]).success();
    node.run();
}

fn revert_to_copy(node: &mut Node) {
    node.stop();
    fs::remove_dir_all(node.data_dir()).expect("the directory exists");
    fs::rename(node.data_dir().with_extension("copy"), node.data_dir()).expect("the copy exists");
}

#[test]
fn reset_and_join_by_command() {
    Site::new().check(|site| {
        site.reset();
        let _ = site.offline(&format!("ctl {}", site.join_command())).success();
        site.net.node.run();
    });
}

#[test]
fn reset_and_join_by_flag() {
    Site::new().check(|site| {
        site.reset();
        site.start_with_join_flag();
    });
}

#[test]
fn empty_directory_and_join_by_settings() {
    Site::new().check(|site| {
        site.lose_data_directory();
        assert_has(&assert_start_fails(&mut site.net.node), &["not mounted"]);

        site.net.node.set_environment("APPLIANCE_JOIN", &site.entry());
        site.net.node.set_environment("APPLIANCE_TOKEN", &site.token());
        site.net.node.run();
    });
}

#[test]
fn restore_of_an_older_snapshot() {
    let site = Site::new();
    site.succeed(&format!("snapshot save {}", site.backup()));

    site.check(|site| {
        site.net.node.stop();
        assert_has(&site.restore().err, &[ALL_PORTS, BLOCKED, RESUME]);
    });
}

#[test]
fn older_copy_of_the_data_directory() {
    let mut site = Site::new();
    save_copy(&mut site.net.node);

    site.check(|site| {
        revert_to_copy(&mut site.net.node);
        site.net.node.run();
    });
}

#[test]
fn recovery_from_a_member_that_was_behind() {
    let mut site = Site::with_replica();
    save_copy(&mut site.other);

    site.check(|site| {
        site.net.node.stop();
        revert_to_copy(&mut site.other);
        site.other.set_environment("APPLIANCE_FORCE_NEW_CLUSTER", "true");
        site.other.run();

        site.net.node.skip_wait_for_leader();
        site.net.node.spawn();
    });
}

#[test]
fn leave_and_rejoin() {
    let site = Site::new();
    site.succeed(&site.join_command());

    site.check(|site| {
        let _ = site.net.node.ctl_on_host(&["leave", "--closed"]).success();
        site.assert_all_closed();
        assert_has(&site.ctl(&site.join_command()).failure(), &[RESUME]);
    });
}

#[test]
fn host_that_rejoins_with_an_empty_directory_gets_the_changes_that_it_has_missed() {
    let mut site = Site::with_replica();
    site.write_rules(&[BLOCK]);
    eventually_true("the block", || !site.connects(&BLOCK));

    site.lose_data_directory();
    for line in ["member remove h1 --yes", BLOCK.open] {
        let _ = site.other.ctl(&Vec::from_iter(line.split(' '))).success();
    }
    site.start_with_join_flag();
    eventually_true("the host to follow its cluster", || site.connects(&BLOCK));
}

#[test]
fn unprotected_host_keeps_its_blocks_and_says_so_until_a_person_agrees() {
    let mut site = Site::new();
    site.succeed(&format!("{} --wait", BLOCK.close));
    site.lose_data_directory();
    site.net.node.run();
    site.wait_for_hold(|opens| opens == BLOCKED);

    site.reboot();
    site.wait_for_hold(|opens| opens == BLOCKED);
    assert!(!site.connects(&BLOCK));

    for command in ["status", "cluster check"] {
        eventually(command, || site.ctl(command).out, |text| text.contains(RESUME));
    }
    assert_has(&site.ctl("block 192.0.2.99").err, &[RESUME]);
    let gap = site.net.node.api().metric("appliance_host_gap{kind=\"LostChanges\"}");
    assert_eq!(gap.expect("a response"), Some(1.0));

    let unconfirmed = site.ctl(RESUME);
    assert_has(&unconfirmed.out, &["h1 after this change", "anyone except 198.51.100.2"]);
    assert_has(&unconfirmed.failure(), &["h1", "--yes"]);
    site.succeed("cluster resume --yes");
    eventually_true("the end of the block", || site.connects(&BLOCK));
}

#[test]
fn host_without_any_record_keeps_the_rules_in_its_kernel() {
    let mut site = Site::new();
    site.write_rules(&KINDS);
    site.succeed("allow 443/tcp --out --to example.org --no-lookup");
    site.succeed("port-forward 8080/tcp --to 198.51.100.2:443");
    site.succeed("block 192.0.2.99 --for 1h");
    site.succeed("allow 8060/tcp --limit 6/minute --for 1h --wait");

    site.lose_data_directory();
    fs::remove_dir_all(site.net.node.run_dir()).expect("the directory exists");
    site.start_with_join_flag();
    site.wait_for_hold(|opens| opens.starts_with("unknown ports"));

    site.reboot();
    site.assert_all_closed();

    site.wait_for_hold(|opens| opens.starts_with("unknown ports"));
    assert_closed_during(&site.net.p0, &[site.net.r1.ipv4.into()], || {
        site.succeed("cluster resume --yes");
        eventually_true("SSH to open", || site.connects(&KINDS[0]));
    });
}

#[test]
fn restore_does_not_widen_a_forward_of_an_unprotected_host() {
    let forward = "port-forward 8080/tcp --to 198.51.100.2:443";
    let through_forward = Closed { connection: |net| (&net.p0, net.r1.ipv4.into(), 8080), ..BLOCK };
    let mut site = Site::new();
    site.succeed(&format!("{forward} --wait"));
    assert!(site.connects(&through_forward));
    site.succeed(&format!("snapshot save {}", site.backup()));

    site.succeed(&format!("{forward} --remove"));
    site.succeed(&format!("{forward} --from 192.0.2.0/24 --wait"));
    site.net.node.stop();
    assert_has(&site.restore().err, &["port forward"]);
    site.wait_for_hold(|opens| opens.contains("port forward"));
    assert!(!site.connects(&through_forward));
}

#[test]
fn restore_over_the_data_of_an_early_release_keeps_blocks_and_does_not_close_an_observed_host() {
    let mut site = Site::new();
    site.succeed(&format!("snapshot save {}", site.backup()));
    site.succeed(&format!("{PROTECT} --observe"));
    site.succeed(&format!("{} --wait", BLOCK.close));

    // Releases before 0.5.0 do not write these records.
    site.net.node.stop();
    fs::remove_dir_all(site.net.node.run_dir()).expect("the directory exists");
    fs::remove_file(site.net.node.data_dir().join("dataplane/applied.json")).expect("the file exists");
    assert_has(&site.restore().err, &[RESUME]);
    site.wait_for_hold(|opens| opens.starts_with("unknown ports"));
    assert!(!site.connects(&BLOCK));

    site.succeed("cluster resume --yes");
    eventually_true("the host to be open", || site.connects(&BLOCK));
}

#[test]
fn restore_is_enforced_at_once_only_if_it_opens_nothing() {
    let mut site = Site::new();
    site.write_rules(&[]);
    site.succeed(&format!("snapshot save {}", site.backup()));

    site.succeed("allow 8060/tcp --wait");
    site.net.node.stop();
    let CommandOutput { out: plan, err: warnings, .. } = site.restore();
    let rows = Vec::from_iter(plan.lines().filter(|line| line.trim_start().starts_with(['+', '-', '~'])));
    assert_eq!((rows.len(), warnings.as_str()), (1, ""), "{plan}");
    assert_has(rows[0], &["- 8060/tcp", "anyone nobody"]);
    site.succeed("allow 8061/tcp --wait");

    // The node has no time to record this change.
    site.succeed(&format!("{} --wait", BLOCK.close));
    site.net.node.kill();
    assert_has(&site.restore().err, &[RESUME]);
    site.wait_for_hold(|opens| !opens.is_empty());
    assert!(!site.connects(&BLOCK));
}
