//! The only server is lost, and a restore with `--keep-members` brings the devices back without a command on any of them.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::{CommandOutput, remote, run};
use appliance_tests::eventually::eventually_true;
use appliance_tests::node::Node;
use appliance_tests::packets::Listeners;
use appliance_tests::prerequisites::appliance;
use appliance_tests::replicas::REPLICA_ONLY;
use appliance_tests::stop_on_drop::StopOnDrop;
use tempfile::TempDir;

use super::devices::{
    SERVICE, add_device, advised_replacement, members, server, token, wait_enforcing, wait_healthy,
    wait_problem,
};
use super::network::{Site, ctl, wait_prints};
use crate::firewall::assert_has;

/// A port that a rule opens before the backup, and that is closed again after it.
const FORMER: u16 = 8080;

/// The two files of a complete backup.
struct Backup(TempDir);

impl Backup {
    fn save(cluster: &Cluster) -> Backup {
        let backup = Backup(tempfile::tempdir().unwrap());
        let saved = ctl(&cluster.nodes[0], &format!("snapshot save {}", backup.file("snapshot").display()));
        assert_has(&saved.success(), &["pki/seal.key"]);

        fs::copy(cluster.nodes[0].data_dir().join("pki/seal.key"), backup.file("seal.key")).unwrap();
        backup
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn restore(&self, cluster: &Cluster, key: &str, flags: &str) -> CommandOutput {
        let mut command = cluster.hosts[0].namespace.command(&appliance().display().to_string());
        command.args(["snapshot", "restore"]).arg(self.file("snapshot")).args(flags.split_whitespace());

        run(
            command
                .arg("--keep-members")
                .arg(self.file(key))
                .arg("--data-dir")
                .arg(cluster.nodes[0].data_dir()),
            "",
        )
    }
}

/// Puts a new machine at the address of the server. The package has started its node, and the operator has stopped that.
fn replace_server(cluster: &mut Cluster) {
    cluster.nodes[0].kill();
    assert_eq!(cluster.hosts[0].namespace.shell("nft flush ruleset"), "");

    cluster.nodes[0] = Node::start_with(
        &cluster.hosts[0],
        "h1",
        &["--advertise-address", &cluster.hosts[0].ipv4.to_string()],
    );
    cluster.nodes[0].stop();
}

fn search_quickly(node: &mut Node) {
    node.skip_wait_for_leader();
    node.skip_time("search", Duration::from_secs(3_600));
    node.stop();
    node.run();
}

fn accepts(site: &Site, port: u16) -> bool {
    let address = (site.device.ipv4, port).into();

    site.router.namespace.inside(|| TcpStream::connect_timeout(&address, Duration::from_millis(20)).is_ok())
}

#[test]
fn ten_devices_behind_nat_return_to_a_new_server_and_are_never_open() {
    let mut cluster = server();
    let _ = ctl(&cluster.nodes[0], "protect --yes --now --ssh-port 22").success();
    let mut sites = Vec::from_iter(
        (0..10).map(|number| Site::new(&cluster, number, ["6443", "6443, 2380"][usize::from(number % 2)])),
    );
    let _listeners =
        Vec::from_iter(sites.iter().map(|site| Listeners::new(&site.device.namespace, &[SERVICE, FORMER])));
    for site in &mut sites {
        search_quickly(&mut site.node);
        let _ = site.join(&cluster, &cluster.hosts[0].ipv4.to_string()).success();
    }

    let rule = format!("allow {FORMER}/tcp --to role=shop --wait");
    let _ = ctl(&cluster.nodes[0], &rule).success();
    let backup = Backup::save(&cluster);
    let _ = ctl(&cluster.nodes[0], &format!("{rule} --remove")).success();

    let is_done = AtomicBool::new(false);
    let is_resumed = AtomicBool::new(false);
    scope(|threads| {
        let _stop = StopOnDrop(&is_done);
        threads.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                for site in &sites {
                    assert!(!accepts(site, SERVICE), "a device is open");
                    assert!(
                        !accepts(site, FORMER) || is_resumed.load(Ordering::SeqCst),
                        "a device has opened without a plan"
                    );
                }
                sleep(Duration::from_millis(20));
            }
        });

        // The commands are: stop, restore, start, resume and check.
        replace_server(&mut cluster);
        let restored = backup.restore(&cluster, "seal.key", "--yes");
        assert_has(&restored.err, &["shop0 (restricted)", "shop9 (restricted)"]);
        cluster.nodes[0].run();
        wait_problem(
            &cluster,
            "enforced on shop0, shop1, shop2, shop3, shop4, shop5, shop6, shop7, shop8, shop9",
        );

        is_resumed.store(true, Ordering::SeqCst);
        assert_has(&cluster.nodes[0].view("cluster resume --yes").success(), &["8080/tcp", "shop9 follows"]);
        wait_healthy(&cluster);
    });

    assert_eq!(members(&cluster).len(), 11);
    eventually_true("the restored rule", || sites.iter().all(|site| accepts(site, FORMER)));
}

#[test]
fn only_the_listed_hosts_return_by_themselves_and_no_old_credential_works() {
    let mut cluster = server();
    let _ = ctl(&cluster.nodes[0], "protect --yes --now --ssh-port 22").success();
    let shared = token(&cluster, "--restricted --label role=shop");
    let stolen = add_device(&mut cluster, &shared);

    let trusted_token = token(&cluster, "--label role=db");
    let add_trusted = |cluster: &mut Cluster| {
        let number = cluster.add_host();
        cluster.nodes[number].set_environment(REPLICA_ONLY, "true");
        cluster.begin_join_with(number, 0, &trusted_token);
        wait_enforcing(cluster, number);
        number
    };
    let trusted = add_trusted(&mut cluster);
    let backup = Backup::save(&cluster);
    let later = add_trusted(&mut cluster);

    fs::copy(cluster.nodes[trusted].kubeconfig(), backup.file("kubeconfig")).unwrap();
    [stolen, trusted, later].into_iter().for_each(|number| search_quickly(&mut cluster.nodes[number]));
    replace_server(&mut cluster);

    fs::copy(cluster.nodes[0].data_dir().join("pki/seal.key"), backup.file("other.key")).unwrap();
    for (key, flags, reason) in [
        ("missing.key", "--yes", "does not exist"),
        ("snapshot", "--yes", "is no seal key"),
        ("other.key", "--yes", "does not fit the snapshot"),
        ("seal.key", "--yes --leave-out h22", "its other hosts are: h2, h3"),
        ("seal.key", "", "--yes"),
    ] {
        assert_has(&backup.restore(&cluster, key, flags).failure(), &[reason]);
    }
    let listed = backup.restore(&cluster, "seal.key", "--yes --leave-out h2").err;
    assert!(listed.contains("h3 (can administer") && !listed.contains("h2 ("), "{listed}");
    cluster.nodes[0].run();

    wait_enforcing(&cluster, trusted);
    wait_problem(&cluster, "the cluster has removed h2");
    let advice = advised_replacement(&cluster, "h4");
    wait_prints(&cluster, &cluster.nodes[later], "status", &advice);
    assert_eq!(members(&cluster), ["h1", "h3"]);

    let get_nodes = |kubeconfig: PathBuf| {
        remote(&cluster.hosts[trusted], kubeconfig, &cluster.hosts[0], &["get", "nodes"]).code
    };
    assert_eq!(
        [backup.file("kubeconfig"), cluster.nodes[later].kubeconfig(), cluster.nodes[trusted].kubeconfig()]
            .map(get_nodes),
        [1, 1, 0]
    );

    let _ = ctl(&cluster.nodes[0], &advice).success();
    wait_problem(&cluster, "no new change is enforced on h4");
    assert_eq!(cluster.member_seen_by(0, later).unwrap()["restricted"], true);

    let device = cluster.add_host();
    cluster.begin_join_with(device, 0, &shared);
    wait_problem(&cluster, "cannot join as h5: the token is not valid");
}

#[test]
fn hosts_return_to_a_second_restore_of_a_snapshot_with_the_trust_that_they_had() {
    let mut cluster = server();
    let _ = ctl(&cluster.nodes[0], "protect --yes --now --ssh-port 22").success();
    let hosts = ["--restricted --label role=shop", "--label role=db"].map(|flags| {
        let token = token(&cluster, flags);
        let number = cluster.add_host();
        cluster.nodes[number].set_environment(REPLICA_ONLY, "true");
        cluster.begin_join_with(number, 0, &token);
        wait_enforcing(&cluster, number);
        search_quickly(&mut cluster.nodes[number]);
        number
    });
    let backup = Backup::save(&cluster);

    for _ in 0..2 {
        cluster.nodes[0].stop();
        let _ = backup.restore(&cluster, "seal.key", "--yes --node-name h1").success();
        cluster.nodes[0].run();

        hosts.into_iter().for_each(|number| wait_enforcing(&cluster, number));
        wait_healthy(&cluster);
        assert_eq!(
            hosts.map(|number| cluster.member_seen_by(0, number).unwrap()["restricted"] == true),
            [true, false]
        );
    }
}

#[test]
fn device_that_is_off_during_a_restore_and_a_recovery_returns_afterwards() {
    let mut cluster = server();
    let _ = ctl(&cluster.nodes[0], "protect --yes --now --ssh-port 22").success();
    let shared = token(&cluster, "--restricted --label role=shop");
    let device = add_device(&mut cluster, &shared);
    let backup = Backup::save(&cluster);
    search_quickly(&mut cluster.nodes[device]);
    cluster.nodes[device].stop();

    // PowerShell writes the output of `ssh server cat` in this way.
    let key =
        format!("\u{feff}{}", fs::read_to_string(backup.file("seal.key")).unwrap().replace('\n', "\r\n"));
    fs::write(backup.file("key.txt"), Vec::from_iter(key.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();

    replace_server(&mut cluster);
    let _ = backup.restore(&cluster, "key.txt", "--yes").success();
    cluster.nodes[0].run();
    cluster.nodes[0].stop();
    cluster.nodes[0].set_environment("APPLIANCE_FORCE_NEW_CLUSTER", "true");
    cluster.nodes[0].run();

    cluster.nodes[device].spawn();
    wait_enforcing(&cluster, device);
    wait_healthy(&cluster);
}

#[test]
fn device_that_restarts_while_a_new_cluster_answers_at_its_address_returns_after_the_restore() {
    let mut cluster = server();
    let _ = ctl(&cluster.nodes[0], "protect --yes --now --ssh-port 22").success();

    // The device knows the server only by an address that its router forwards, and that no member advertises.
    let mut site = Site::new(&cluster, 0, "6443");
    let address = "192.168.1.1:6443";
    let forwarding = format!(
        "nft 'add chain router entry {{ type nat hook prerouting priority -100; }}
        add rule router entry ip daddr 192.168.1.1 tcp dport 6443 dnat to {}'",
        cluster.hosts[0].ipv4
    );
    assert_eq!(site.router.namespace.shell(&forwarding), "");

    let _listeners = Listeners::new(&site.device.namespace, &[SERVICE]);
    let _ = site.join(&cluster, address).success();
    site.node.set_argument("--join", address);
    search_quickly(&mut site.node);
    let backup = Backup::save(&cluster);

    for _ in 0..2 {
        replace_server(&mut cluster);
        cluster.nodes[0].run();
        site.node.stop();
        site.node.spawn();
        wait_prints(&cluster, &site.node, "get nodes --stale", "shop0");
        assert!(!accepts(&site, SERVICE), "the device is open");

        cluster.nodes[0].stop();
        let _ = backup.restore(&cluster, "seal.key", "--yes").success();
        cluster.nodes[0].run();

        wait_healthy(&cluster);
        assert_eq!(members(&cluster), ["h1", "shop0"]);
    }
}
