//! Version 0.6.0 does not look for connected clients, so `--keep-if-quiet` decides by the drops of such a host, and says so.

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::prerequisites::{appliance, release_0_6};
use appliance_tests::rng::seed;

/// Ignore this test in CI once 0.6.0 is an older release.
#[test]
fn change_is_kept_with_a_warning_if_a_host_does_not_check_its_open_connections() {
    let options = Options { seed: seed(), enforce: true, binary: Some(release_0_6()), ..Options::default() };
    let mut cluster = Cluster::form_with(2, options);
    cluster.nodes[0].stop();
    cluster.nodes[0].set_binary(&appliance());
    cluster.nodes[0].run();
    cluster.wait_healthy();

    let run =
        |at: usize, line: &str| cluster.nodes[at].ctl_of(&appliance(), &Vec::from_iter(line.split(' ')), "");
    for at in [0, 1] {
        let _ = run(at, "protect --ssh-port 22 --yes --now --wait").success();
    }

    for (at, host) in [(0, "h2"), (1, "h1")] {
        let output = run(at, &format!("allow 8055/tcp --to {host} --confirm 15s --keep-if-quiet"));
        assert!(
            output.code == 0 && output.err.contains("whether open connections are cut off"),
            "{output:?}"
        );
    }
}
