//! The memory of a node with many bans, and a month of a public server.
//!
//! In the month, each day has a new version of a list, an edit, and single bans, which end three days later. After each day, the clock of
//! the node is set forward, because the store keeps all changes of the last hour.
//! `bench bans memory` runs only the first part, and `bench bans month 60` only the second, for 60 days.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::thread;
use std::time::Duration;

use appliance_bench::targets::{median, milliseconds, print_heading, print_row};
use appliance_tests::api::Api;
use appliance_tests::clocks::set_clock_offset;
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::process::{disk, peak_rss, rss};
use serde_json::{Value, json};

const OWNER: &str = "fail2ban web1 sshd";
const COMMANDS: &str = "/apis/appliance/v1/commands";

/// The node returns free memory every five seconds.
const SETTLING: Duration = Duration::from_secs(11);

/// The leader compacts the history within five seconds, and a quiet node then compacts its log.
const NIGHT: Duration = Duration::from_secs(8);

const DAYS: u32 = 30;
const BANS_PER_DAY: u32 = 3_334;
const DAYS_OF_BAN: u32 = 3;
const LIST_ENTRIES: u32 = 20_000;
const CLIENTS: u32 = 16;

/// The log and the database grow and shrink in turn, so the highest values of these periods are compared.
const DAYS_OF_PERIOD: u32 = 10;

/// In bytes.
#[derive(Default)]
struct Usage {
    memory: u64,
    disk: u64,
}

pub(crate) fn run(arguments: &[String]) {
    let (lan, part) = (Lan::new(), arguments.first().map(String::as_str));
    print_heading();
    if part != Some("month") {
        in_force(Node::start(&lan.host(2), "h1"));
    }
    if part != Some("memory") {
        let days = arguments.get(1).map_or(DAYS, |text| text.parse().expect("a number of days"));
        month(Node::start(&lan.host(3), "h1"), days);
    }
}

fn in_force(mut node: Node) {
    ctl(&node, "protect --yes --ssh-port 22");
    for (numbers, target) in [(0..20_000, 50.0), (20_000..200_000, 150.0)] {
        let (api, count) = (Api::new(node.socket()), numbers.end);
        for first in numbers.step_by(500) {
            send(
                &api,
                json!({"block": {"addresses": addresses(first..first + 500), "by": OWNER, "forSeconds": 30 * 86_400}}),
            );
        }
        print_row(
            &format!("memory with {count} bans, after status and trace, MB"),
            memory_after_use(&node),
            Some(target),
        );
    }
    print_row(
        "ctl status with these bans, ms",
        median(|_| milliseconds(|| drop(ctl(&node, "status")))),
        None,
    );
    let ban = |node: &Node, number| {
        milliseconds(|| drop(ctl(node, &format!("block 192.0.2.{number} --by bench --wait"))))
    };
    let later_ban = median(|round| ban(&node, round));
    print_row("one more ban is enforced, ms", later_ban, None);
    let peak = peak_rss(node.pid().expect("a running node"));
    print_row("most memory so far, with exports of the store, MB", peak as f64 / 1e6, Some(200.0));

    let target = Some((10.0 * later_ban).round());
    node.stop();
    node.run();
    print_row("the first ban, sent as soon as the restarted node responds, ms", ban(&node, 200), target);

    node.stop();
    node.run();
    node.wait_enforced();
    print_row("the first ban, sent when the node has read its policy, ms", ban(&node, 201), target);
    print_row("memory after a restart, MB", memory_after_use(&node), Some(150.0));
}

fn month(mut node: Node, days: u32) {
    let clock = node.adjustable_clock();
    let (node, mut largest) = (&node, Usage::default());
    ctl(node, "protect --yes --ssh-port 22");

    // The node deletes no history because its clock has jumped into the future. So the month lies in the past, and ends today.
    let begin_day = |day: u32| set_clock_offset(&clock, -i64::from(days - day) * 86_400);
    begin_day(0);

    let bans_of = |day: u32| day * BANS_PER_DAY..(day + 1) * BANS_PER_DAY;
    for day in 0..days {
        ctl(node, &format!("allow {}/tcp --reason edit-{day}-", 8_000 + day));
        let first = 1_000_000 + day * LIST_ENTRIES / 10;
        send(
            &Api::new(node.socket()),
            json!({"block": {"list": "feed", "addresses": addresses(first..first + LIST_ENTRIES)}}),
        );
        one_by_one(node, "block", bans_of(day));
        if let Some(earlier) = day.checked_sub(DAYS_OF_BAN) {
            one_by_one(node, "unblock", bans_of(earlier));
        }
        begin_day(day + 1);
        thread::sleep(NIGHT);
        largest.memory = largest.memory.max(rss(node.pid().expect("a running node")));
        largest.disk = largest.disk.max(disk(&node.data_dir()));
        if (day + 1).is_multiple_of(DAYS_OF_PERIOD) {
            let period = format!("days {} to {}", day + 2 - DAYS_OF_PERIOD, day + 1);
            print_row(&format!("most memory in {period}, MB"), largest.memory as f64 / 1e6, None);
            print_row(&format!("most disk space in {period}, MB"), largest.disk as f64 / 1e6, None);
            largest = Usage::default();
        }
    }
    let history = ctl(node, "history --limit 1000 -o wide");
    let lost = (0..days).filter(|day| !history.contains(&format!("edit-{day}-"))).count();
    print_row("edits that the history has lost", lost as f64, Some(0.0));
}

fn one_by_one(node: &Node, verb: &str, numbers: Range<u32>) {
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (socket, own) =
                (node.socket(), numbers.clone().filter(move |number| number % CLIENTS == client));
            scope.spawn(move || {
                let api = Api::new(socket);
                own.for_each(|number| {
                    send(&api, json!({verb: {"addresses": addresses(number..number + 1), "by": OWNER}}))
                });
            });
        }
    });
}

fn memory_after_use(node: &Node) -> f64 {
    node.wait_enforced();
    ctl(node, "status");
    ctl(node, "trace --from 198.51.100.1 --to h1:22/tcp");
    thread::sleep(SETTLING);
    rss(node.pid().expect("a running node")) as f64 / 1e6
}

/// Addresses that are scattered over 32.0.0.0/8, as those of real clients are.
pub(super) fn addresses(numbers: Range<u32>) -> Vec<Ipv4Addr> {
    numbers
        .map(|number| Ipv4Addr::from_bits(0x2000_0000 | (number.wrapping_mul(2_654_435_761) & 0x00ff_ffff)))
        .collect()
}

pub(super) fn send(api: &Api, spec: Value) {
    let response = api.ask("POST", COMMANDS, Some(&json!({"spec": spec}))).expect("a response");
    assert_eq!(response.status, 201, "{}", response.body);
}

pub(super) fn ctl(node: &Node, line: &str) -> String {
    node.ctl(&line.split(' ').collect::<Vec<_>>()).success()
}
