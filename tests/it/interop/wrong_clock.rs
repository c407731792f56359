//! A cluster that this version or the first release has formed with a wrong clock.

use std::path::Path;

use appliance_tests::clocks::{TEN_YEARS, clock_environment, set_clock_offset};
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::run;
use appliance_tests::prerequisites::{appliance, first_release, tool};
use appliance_tests::rng::seed;

#[test]
fn cluster_that_was_formed_with_a_wrong_clock_works_after_the_clock_is_set() {
    form_and_set_the_clock(&appliance(), -5 * TEN_YEARS);
}

/// The first release took the dates of the CA from the clock.
#[test]
#[ignore = "needs an older release: make test-all runs it"]
fn cluster_that_the_first_release_formed_with_a_wrong_clock_works_after_the_clock_is_set() {
    form_and_set_the_clock(&first_release(), TEN_YEARS);
}

fn form_and_set_the_clock(binary: &Path, offset: i64) {
    let directory = tempfile::tempdir().expect("a directory");
    let offset_file = directory.path().join("clock");
    let mut cluster = Cluster::prepare(2, Options { seed: seed(), ..Options::default() });
    set_clock_offset(&offset_file, offset);
    for (variable, value) in clock_environment(&offset_file) {
        cluster.nodes[0].set_environment(variable, &value);
    }
    cluster.nodes[0].set_binary(binary);
    cluster.nodes[0].run();
    cluster.nodes[0].stop();
    set_clock_offset(&offset_file, 0);
    cluster.nodes[0].set_binary(&appliance());
    cluster.nodes[0].run();
    cluster.join(1, 0);
    // Unlike a node, kubectl checks the dates of the CA.
    let mut kubectl = cluster.hosts[0].namespace.command(&tool("usr/bin/kubectl").display().to_string());
    kubectl.arg("--kubeconfig").arg(cluster.nodes[0].kubeconfig()).args(["get", "--raw", "/version"]);
    cluster.eventually("kubectl to trust the node", || run(&mut kubectl, ""), |output| output.code == 0);
}
