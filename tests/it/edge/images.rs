//! A device from an image of a protected host is closed before it joins, and follows its cluster without a command.

use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::program;
use appliance_tests::packets::Listeners;

use super::devices::{SERVICE, reaches, reset, server, token, wait_enforcing, wait_problem};
use super::network::ctl;
use crate::firewall::assert_has;

const BUILDER: usize = 1;

/// Adds a host with a copy of the builder's disk, and loads its rules as the boot unit does.
fn boot_device(cluster: &mut Cluster) -> (usize, Listeners) {
    let device = cluster.add_host();
    let [image, disk] =
        [BUILDER, device].map(|number| cluster.nodes[number].data_dir().display().to_string());
    let _ = program("cp", &["-aT", &image, &disk]).success();

    let namespace = &cluster.hosts[device].namespace;
    assert_eq!(namespace.shell(&format!("nft -f {disk}/dataplane/ruleset.nft")), "");
    (device, Listeners::new(namespace, &[CLOSED, SERVICE]))
}

#[test]
fn device_is_closed_from_its_first_boot_and_follows_only_a_cluster_that_protects_it() {
    let mut cluster = server();
    cluster.add_host();
    cluster.nodes[BUILDER].run();
    assert_has(&reset(&cluster, BUILDER, &["--for-image"]).failure(), &["not protected", "protect"]);

    let _ = ctl(&cluster.nodes[BUILDER], "protect --ssh-port 22 --yes --now --wait").success();
    cluster.nodes[BUILDER].stop();
    let _ = reset(&cluster, BUILDER, &["--for-image"]).success();

    let (device, _listeners) = boot_device(&mut cluster);
    let (unprotected, _other_listeners) = boot_device(&mut cluster);
    let addresses = [device, unprotected].map(|number| cluster.hosts[number].ipv4.into());
    let outsider = cluster.network.host(200);

    assert_closed_during(&outsider, &addresses, || {
        let protecting = token(&cluster, &format!("--restricted --allow {SERVICE}/tcp"));
        cluster.begin_join_with(device, 0, &protecting);
        wait_enforcing(&cluster, device);
        assert!(reaches(&cluster, 0, device, SERVICE));

        let plain = token(&cluster, "--restricted");
        cluster.begin_join_with(unprotected, 0, &plain);
        wait_problem(&cluster, "no new change is enforced on h4");
    });
    assert!(
        !cluster.nodes[device].data_dir().join("dataplane/image-rules").exists(),
        "the consent counts once"
    );
}
