//! Runs Debian's `kubectl` with the kubeconfig of a node.

use std::path::{Path, PathBuf};

use crate::cluster::Cluster;
use crate::ctl::{CommandOutput, program, run};
use crate::netns::Host;
use crate::node::Node;

/// Runs `kubectl` on the host of a node.
pub fn kubectl_at(cluster: &Cluster, number: usize, arguments: &[&str], input: &str) -> CommandOutput {
    kubectl_from(&cluster.hosts[number], &cluster.nodes[number], arguments, input)
}

/// Runs `kubectl` for a node on any host.
pub fn kubectl_from(host: &Host, node: &Node, arguments: &[&str], input: &str) -> CommandOutput {
    let mut command = host.namespace.command(kubectl().to_str().expect("a printable path"));
    command.arg("--cache-dir").arg(node.data_dir().join("../kube-cache"));
    command.arg("--kubeconfig").arg(node.kubeconfig()).args(arguments);
    run(&mut command, input)
}

/// The kubectl 1.20 of Debian 12 from `make setup-test`, or the one in the PATH.
fn kubectl() -> PathBuf {
    let unpacked = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools/usr/bin/kubectl");
    if unpacked.is_file() {
        return unpacked;
    }
    let installed = PathBuf::from(program("sh", &["-c", "command -v kubectl"]).out.trim());
    assert!(installed.is_file(), "kubectl is missing: run `make setup-test`");
    installed
}
