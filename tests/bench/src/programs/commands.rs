//! `allow`, `status` and `block` as whole processes, on a protected host with 1,000 policies.

use std::fmt::Write;
use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use appliance_bench::targets::{median, milliseconds, print_heading, print_ratio, print_row};
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::process::rss;
use serde_json::{Value, json};

const POLICIES: usize = 1_000;
const TARGET_MS: f64 = 100.0;

/// What the warnings about the effect may add to `allow`.
const COMPARISON_MS: f64 = 25.0;

/// Blocks, as from fail2ban on several hosts: the time between two, their number, and the processes that run at once.
const BLOCK_INTERVAL: Duration = Duration::from_millis(10);
const BLOCKS: u32 = 2_000;
const BLOCKERS: u32 = 8;

const LIST_ENTRIES: u32 = 500_000;

pub(crate) fn run(_arguments: &[String]) {
    let lan = Lan::new();
    let node = Node::start(&lan.host(2), "h1");
    command(&node, "protect --yes --ssh-port 22");
    let ports: Vec<String> = (0..POLICIES).map(|number| format!("{}/tcp", 10_000 + 2 * number)).collect();
    command(&node, &format!("allow {} --from 192.0.2.0/24 --wait", ports.join(",")));
    print_heading();
    let get = median(|_| command(&node, "get tier default"));
    let allow = median(|round| command(&node, &format!("allow {}/tcp", 20_000 + round)));
    print_row("ctl allow, ms", allow, Some(TARGET_MS));
    print_ratio("ctl get of one object, ms", get, allow);
    let from = median(|round| command(&node, &format!("allow {}/tcp --from 198.51.100.1", 22_000 + round)));
    print_row("ctl allow --from, ms", from, Some(TARGET_MS));
    print_row("the comparison of the verdicts for one new rule, ms", comparison(&node), Some(COMPARISON_MS));

    let status = median(|round| {
        command(&node, &format!("allow {}/tcp --remove", 20_000 + round));
        command(&node, "status")
    });
    print_row("ctl status after a write, ms", status, Some(TARGET_MS));
    blocks(&node);
    list(&node);
}

/// A command cannot leave the comparison out. So this is the time of a request that makes nothing else, for the policy of an `allow`.
/// A write comes before each request, because the node must then update its prepared policy first.
fn comparison(node: &Node) -> f64 {
    median(|round| {
        let port = format!("{}/tcp", 24_000 + round);
        let objects = node.ctl(&["allow", &port, "--dry-run", "-o", "json"]).success();
        let objects: Value = serde_json::from_str(&objects).expect("a list of objects");
        let request = json!({"spec": {"sshOnly": true, "objects": objects}});
        command(node, &format!("allow {}/tcp --wait", 25_000 + round));

        milliseconds(|| {
            let response = node.api().ask("POST", "/apis/appliance/v1/impacts?effects=true", Some(&request));
            assert_eq!(response.expect("a response").status, 201);
        })
    })
}

fn blocks(node: &Node) {
    let start = Instant::now();
    let block = |number: u32| {
        thread::sleep((BLOCK_INTERVAL * number).saturating_sub(start.elapsed()));
        command(
            node,
            &format!("block {} --for 1h --by bench", Ipv4Addr::from_bits(0x2000_0000 + number * 3)),
        );
    };
    thread::scope(|scope| {
        for first in 0..BLOCKERS {
            scope.spawn(move || (first..BLOCKS).step_by(BLOCKERS as usize).for_each(block));
        }
    });
    node.wait_enforced();
    let late = start.elapsed().saturating_sub(BLOCK_INTERVAL * BLOCKS);
    print_row("2,000 blocks, 100 a second: the last is enforced after, s", late.as_secs_f64(), Some(2.0));
    print_row("ctl status with these blocks, ms", median(|_| command(node, "status")), Some(TARGET_MS));
}

fn list(node: &Node) {
    let mut file = String::new();
    for number in 1..LIST_ENTRIES {
        let _ = writeln!(file, "{}", Ipv4Addr::from_bits(0x3000_0000 + number * 7));
    }
    for (name, last) in [("a new list of 500,000 addresses", 1), ("the same with one other address", 2)] {
        let (words, file) =
            (["block", "-f", "-", "--list", "l", "--wait"], format!("{file}198.51.100.{last}"));
        let time = milliseconds(|| drop(node.ctl_with(&words, &file).success()));
        print_row(&format!("{name} is enforced, s"), time / 1e3, None);
    }
    print_row(
        "ctl allow with this list, ms",
        median(|round| command(node, &format!("allow {}/tcp", 21_000 + round))),
        Some(TARGET_MS),
    );
    let from = median(|round| command(node, &format!("allow {}/tcp --from 198.51.100.9", 23_000 + round)));
    print_row("ctl allow --from, which searches this list, ms", from, None);
    print_row("ctl status with this list, ms", median(|_| command(node, "status")), Some(TARGET_MS));
    print_row("memory of the node, MB", rss(node.pid().expect("a running node")) as f64 / 1e6, None);
}

/// Returns the time in milliseconds.
fn command(node: &Node, line: &str) -> f64 {
    milliseconds(|| drop(node.ctl(&line.split(' ').collect::<Vec<_>>()).success()))
}
