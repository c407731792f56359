//! Twenty devices from one disk image, from their first boot to their last.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use appliance_tests::cluster::{Cluster, name};
use appliance_tests::netns::Namespace;
use appliance_tests::packets::{self, Listeners};

use super::devices::{
    SERVICE, add_device, advised_replacement, members, reaches, server, skip_days, token, wait_enforcing,
    wait_silent,
};
use super::network::ctl;

const DEVICES: usize = 20;

/// The port that a later rule opens for the server.
const METRICS: u16 = 9100;

const OFFLINE: [usize; 4] = [3, 4, 5, 6];
const REFLASHED: usize = 7;
const LOST: [usize; 3] = [18, 19, 20];

/// Tries to connect to the devices that have joined, all the time.
#[derive(Default)]
struct Stranger {
    targets: Mutex<Vec<IpAddr>>,
    is_done: AtomicBool,
}

impl Stranger {
    /// Returns the addresses that have accepted a connection.
    fn knock(&self, from: &Namespace) -> Vec<IpAddr> {
        let mut open = Vec::new();
        while !self.is_done.load(Ordering::Relaxed) {
            let targets = self.targets.lock().unwrap().clone();
            let accepts = |target: &IpAddr| {
                std::net::TcpStream::connect_timeout(&(*target, SERVICE).into(), Duration::from_millis(10))
                    .is_ok()
            };

            open.extend(from.inside(|| Vec::from_iter(targets.into_iter().filter(accepts))));
            sleep(Duration::from_millis(10));
        }
        open
    }
}

/// Ends the attempts of the stranger, also if the test fails.
struct Finish<'a>(&'a Stranger);

impl Drop for Finish<'_> {
    fn drop(&mut self) {
        self.0.is_done.store(true, Ordering::Relaxed);
    }
}

#[test]
fn twenty_devices_from_one_image_are_never_open_after_their_join() {
    let mut cluster = server();
    let token =
        token(&cluster, "--restricted --label role=shop --ttl 365d --ephemeral 30d --ssh-from 192.0.2.0/24");
    let _ = ctl(&cluster.nodes[0], "protect --yes --now --ssh-port 22").success();
    let _ = ctl(&cluster.nodes[0], &format!("allow {SERVICE}/tcp --from role=shop --to h1")).success();

    let devices = Vec::from_iter((0..DEVICES).map(|_| cluster.add_host()));
    let _listeners = Vec::from_iter(
        cluster.hosts.iter().map(|host| Listeners::new(&host.namespace, &[22, SERVICE, METRICS])),
    );
    let image = tempfile::tempdir().unwrap();
    make_image(&mut cluster, image.path());

    let outside = cluster.network.host(200);
    assert!(
        packets::tcp(&outside.namespace, cluster.hosts[1].ipv4.into(), SERVICE),
        "a device is open before its join"
    );

    let stranger = Stranger::default();
    let open = scope(|threads| {
        let knocking = threads.spawn(|| stranger.knock(&outside.namespace));
        let finish = Finish(&stranger);

        for group in devices.chunks(4) {
            group.iter().for_each(|device| flash(&mut cluster, *device, image.path(), &token));
            for device in group {
                wait_enforcing(&cluster, *device);
                stranger.targets.lock().unwrap().push(cluster.hosts[*device].ipv4.into());
            }
        }
        assert!(
            !packets::tcp(&outside.namespace, cluster.hosts[1].ipv4.into(), 22),
            "SSH is open only to --ssh-from"
        );

        change_while_some_are_offline(&mut cluster);
        reflash_one(&mut cluster, image.path(), &token);
        lose_some(&mut cluster);

        drop(finish);
        knocking.join().unwrap()
    });
    assert_eq!(open, Vec::<IpAddr>::new());

    // The token still works after all this.
    add_device(&mut cluster, &token);
}

/// The package has started the node once in the image, under the name of the machine that has built it.
fn make_image(cluster: &mut Cluster, image: &Path) {
    let node = &mut cluster.nodes[1];
    node.set_name("builder");
    node.run();
    node.stop();
    node.set_name(&name(1));

    copy(&node.data_dir(), image);
}

fn flash(cluster: &mut Cluster, device: usize, image: &Path, token: &str) {
    let node = &cluster.nodes[device];
    let _ = fs::remove_dir_all(node.data_dir());
    let _ = fs::remove_dir_all(node.run_dir());

    copy(image, &node.data_dir());
    cluster.begin_join_with(device, 0, token);
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

fn change_while_some_are_offline(cluster: &mut Cluster) {
    OFFLINE.iter().for_each(|device| cluster.nodes[*device].kill());
    let _ = ctl(&cluster.nodes[0], &format!("allow {METRICS}/tcp --from h1 --to role=shop")).success();
    wait_reached(cluster, 1);
    assert!(!reaches(cluster, 0, OFFLINE[0], METRICS));

    OFFLINE.iter().for_each(|device| cluster.nodes[*device].spawn());
    OFFLINE.iter().for_each(|device| wait_reached(cluster, *device));
}

fn wait_reached(cluster: &Cluster, device: usize) {
    cluster.eventually("the rule to apply", || reaches(cluster, 0, device, METRICS), |is_open| *is_open);
}

fn reflash_one(cluster: &mut Cluster, image: &Path, token: &str) {
    cluster.nodes[REFLASHED].kill();
    wait_silent(cluster, REFLASHED);
    flash(cluster, REFLASHED, image, token);
    assert!(!cluster.nodes[REFLASHED].wait().success(), "the shared token does not take over the name");

    let _ = ctl(&cluster.nodes[0], &advised_replacement(cluster, &name(REFLASHED))).success();
    cluster.nodes[REFLASHED].spawn();
    wait_enforcing(cluster, REFLASHED);
    wait_reached(cluster, REFLASHED);
}

fn lose_some(cluster: &mut Cluster) {
    LOST.iter().for_each(|device| cluster.nodes[*device].kill());
    LOST.iter().for_each(|device| wait_silent(cluster, *device));
    assert!(
        reaches(cluster, LOST[0], 0, SERVICE),
        "the address of a silent device still has the access of its label"
    );

    skip_days(cluster, 31);
    let remaining = 1 + DEVICES - LOST.len();
    cluster.eventually("the devices to expire", || members(cluster), |members| members.len() == remaining);
    cluster.eventually("the access to end", || reaches(cluster, LOST[0], 0, SERVICE), |is_open| !is_open);
    assert!(reaches(cluster, 1, 0, SERVICE));

    let rules = ctl(&cluster.nodes[0], "export").success();
    assert!(LOST.iter().all(|device| !rules.contains(&name(*device))), "{rules}");

    cluster.nodes[LOST[0]].spawn();
    let _ = cluster.nodes[LOST[0]].logged("the cluster has removed this host");
}
