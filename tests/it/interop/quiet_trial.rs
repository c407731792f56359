//! Version 0.6.0 does not look for connected clients, so `--keep-if-quiet` keeps no change that concerns such a host.

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::prerequisites::{appliance, release_0_6};
use appliance_tests::rng::seed;

/// Ignore this test in CI once 0.6.0 is an older release.
#[test]
fn result_is_unknown_at_a_host_that_does_not_check_its_open_connections() {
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

    for (at, host, code, text) in [
        (0, "h2", 3, "its effect is unknown: h2 needs an upgrade"),
        (1, "h1", 3, "its effect is unknown: the node needs an upgrade"),
        (0, "h1", 0, ""),
    ] {
        let output = run(at, &format!("allow 8055/tcp --to {host} --confirm 15s --keep-if-quiet"));
        assert!(output.code == code && output.err.contains(text), "{output:?}");
    }
}
