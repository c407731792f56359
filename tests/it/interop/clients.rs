//! The API with the Kubernetes clients for Go, Python and Rust. The programs are in `tests/clients`.
//!
//! They check what the API answers. This file checks with real packets that their changes are enforced.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

use appliance_tests::prerequisites;
use appliance_tests::testbed::{BARE, Testbed};

/// The time limit of a program, in seconds.
const TIME_LIMIT: &str = "180";

#[test]
fn client_go_manages_a_policy() {
    manage_policy(&[prerequisites::tool("go-clients").as_ref(), "client-go".as_ref()]);
}

#[test]
fn python_client_manages_a_policy() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python/client.py");
    manage_policy(&[prerequisites::tool("python/bin/python").as_ref(), script.as_ref()]);
}

#[test]
fn kube_rs_manages_a_policy() {
    manage_policy(&[prerequisites::tool("kube-rs").as_ref()]);
}

/// Runs a program on the host of a node. After a change, it prints `open PORT` or `closed PORT`, and waits for a line
/// until it continues. `restart PORT` asks for a restart of the node, after which the port must be open.
fn manage_policy(program: &[&OsStr]) {
    let mut testbed = Testbed::enforcing(BARE);
    let mut command = testbed.h1.namespace.command("timeout");
    command.arg(TIME_LIMIT).args(program).arg(testbed.node.kubeconfig());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("start the client");
    let mut input = child.stdin.take().expect("a piped standard input");
    let output = BufReader::new(child.stdout.take().expect("a piped standard output"));
    let mut checks = 0;
    for line in output.lines() {
        let line = line.expect("read the output of the client");
        let (state, port) = line.split_once(' ').expect("a state and a port");
        if state == "restart" {
            testbed.node.stop();
            testbed.node.run();
        }
        testbed.node.wait_enforced();
        let reached = testbed.reaches(port.parse().expect("a port number"));
        assert_eq!(reached, state != "closed", "the client expects: {line}");
        writeln!(input, "checked").expect("answer the client");
        checks += 1;
    }
    let status = child.wait().expect("wait for the client");
    assert!(status.success() && checks > 2, "{status} after {checks} checks");
}
