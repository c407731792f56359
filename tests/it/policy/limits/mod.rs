//! Each kind of rule with all of its limits at once. The node and its nft must enforce it with 400 MB together.
//!
//! Where that takes long, a short round has fewer addresses, and the same limits otherwise.

mod commands;
mod nat;
mod yaml;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use appliance_tests::eventually::eventually;
use appliance_tests::node::Node;
use appliance_tests::process::peak_rss;
use appliance_tests::router::Routed;

const NODE_BYTES_MAX: u64 = 335_000_000;
const NFT_BYTES_MAX: u64 = 65_000_000;

/// A protected router with limited memory. p0 is at eth0, and p1 at eth1.
fn router() -> Routed {
    let mut router = Routed::new();
    router.node.stop();
    router.node.set_wrapper(&["prlimit", &format!("--data={}", NODE_BYTES_MAX + NFT_BYTES_MAX)]);
    limit_nft(&mut router.node);
    router.node.run();

    let needs_level = || router.node.ctl(&["port-forward", "80", "--to", ":81", "--dry-run"]);
    eventually("the feature level to rise", needs_level, |output| output.code == 0);
    change(&router.node, "protect --yes --ssh-port 22 --forward closed --outgoing closed");
    router
}

fn limit_nft(node: &mut Node) {
    let path = node.data_dir().with_file_name("limited-nft");
    fs::write(&path, format!("#!/bin/sh\nexec prlimit --data={NFT_BYTES_MAX} nft \"$@\"\n")).expect("a file");
    fs::set_permissions(&path, Permissions::from_mode(0o755)).expect("a file");

    node.set_argument("--nft", path.to_str().expect("a path"));
}

/// Runs a command that must succeed, until the kernel has the change.
#[track_caller]
fn change(node: &Node, line: &str) {
    let _ = node.ctl_on_host(&Vec::from_iter(line.split(' '))).success();
    node.wait_enforced();
}

/// Checks the packets, the number of rules in the kernel, `status` and the memory.
#[track_caller]
fn check(router: &Routed, rules_max: usize, packets: &str) {
    router.hosts().check("at the limits", packets);

    let rules = router.r1.namespace.shell("nft --terse list ruleset").matches(" comment ").count();
    println!("the kernel has {rules} rules");
    assert!((1..=rules_max).contains(&rules), "the kernel has {rules} rules");

    check_status_and_memory(&router.node);
}

#[track_caller]
fn check_status_and_memory(node: &Node) {
    let _ = node.ctl_on_host(&["status"]).success();

    let peak = peak_rss(node.pid().expect("a running node"));
    println!("the peak of the node is {peak} bytes");
    assert!((1..NODE_BYTES_MAX).contains(&peak), "the peak of the node is {peak} bytes");
}

/// A list of `count` items: made-up ones, and then the real one.
fn list(count: usize, made_up: impl Fn(usize) -> String, real: impl ToString) -> String {
    Vec::from_iter((1..count).map(made_up).chain([real.to_string()])).join(",")
}

/// IPv4 networks that cannot be joined.
fn nets(count: usize, real: impl ToString) -> String {
    list(count, |number| format!("11.{}.{}.{}/31", number >> 14, (number >> 6) % 256, number % 64 * 4), real)
}

/// The most patterns of one list, with both names and prefixes.
fn interfaces(real: &str) -> String {
    list(16, |number| format!("if{number}x{}", "*".repeat(number % 2)), real)
}

/// The flags for the longest period and comment.
fn end_and_comment() -> String {
    format!("--for 3650d --comment {}", "c".repeat(256))
}
