//! The things that can be many, each with the commands that create it and those that concern only it.

use appliance_bench::light_replicas;
use serde_json::json;

use super::commands::{COMMON, LAST};
use super::meter::Meter;
use crate::programs::scaling_inputs::{address, ipset, iptables, rules_file};

/// One thing that can be many.
pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// How many of it a usual cluster has.
    pub(super) usual: u32,
    /// Creates it, or writes the files from which `first` does so.
    pub(super) prepare: fn(&Meter, u32),
    /// The lines before the common ones.
    first: &'static [&'static str],
    /// The lines after the common ones.
    then: &'static [&'static str],
}

/// These store the file `many.rules`.
const SYNC: &[&str] = &["sync many.rules --dry-run", "sync many.rules --yes --now"];

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "hosts",
        usual: 50,
        prepare: join_hosts,
        first: SYNC,
        then: &[
            "allow 8083/tcp --from role=shop --to all",
            "status light-1",
            "protect --all --yes --now --ssh-port 22 --dry-run",
            "unprotect $(<hosts) --dry-run",
            "label $(<hosts) floor=1",
            "member unrestrict light-1 --yes",
            "member restrict light-1 --yes",
            "member remove light-1 --yes",
            "member remove --label role=shop --dry-run",
            "member remove --label role=shop --purge --dry-run",
            "member remove --label role=shop --purge --yes",
        ],
    },
    Scenario {
        name: "rules",
        usual: 500,
        prepare: write_rules,
        first: SYNC,
        then: &["import -f many.v4 --dry-run", "allow $(<ports) --from 198.51.100.0/24"],
    },
    Scenario {
        name: "forwards",
        usual: 200,
        prepare: write_forwards,
        first: SYNC,
        then: &["trace 192.0.2.1 h1:10001", "port-forward $(<ports) --to 10.79.0.2"],
    },
    Scenario {
        name: "exceptions",
        usual: 100,
        prepare: write_exceptions,
        first: SYNC,
        then: &[
            "status --port 443",
            "status --port 10001",
            "never-block $(<addresses)",
            "block 100.64.0.0/10",
        ],
    },
    Scenario {
        name: "entries",
        usual: 20_000,
        prepare: write_lists,
        first: &[
            "block -f blocked.txt --list feed",
            "list customers -f customers.txt",
            "allow 443/tcp --from customers",
            "deny 8443/tcp --except customers",
        ],
        then: &["list customers -f changed.txt", "status --port 443", "unblock --list feed"],
    },
    Scenario {
        name: "changes",
        usual: 500,
        prepare: make_changes,
        first: &[],
        then: &["history --author nobody", "trace 192.0.2.1 h1:22 --at $(<first-revision)"],
    },
];

impl Scenario {
    pub(super) fn lines(&self) -> impl Iterator<Item = &'static str> {
        [self.first, COMMON, self.then, LAST].into_iter().flatten().copied()
    }
}

/// The hosts are protected members without a process, and each has a rule of its own.
fn join_hosts(meter: &Meter, count: u32) {
    let printed = meter.prepare("token create --restricted --label role=shop");
    let token = printed.split_whitespace().find(|word| word.starts_with("at1.")).expect("a token");
    light_replicas::join(&meter.node.api(), token, count as usize).expect("the joins");

    let rules = each(count, |number| format!("allow {}/tcp --to light-{number}\n", 10_000 + number));
    meter.write("many.rules", &(meter.prepare("export") + &rules));
    meter.write("hosts", &each(count, |number| format!("light-{number} ")));
}

fn write_rules(meter: &Meter, count: u32) {
    meter.write("many.rules", &rules_file(count));
    meter.write("many.v4", &iptables(count));
    meter.write("ipsets", &ipset(1));
    meter.write("ports", &each(count, |number| format!("{}/tcp ", 30_000 + 2 * number)));
}

fn write_forwards(meter: &Meter, count: u32) {
    let forwards = each(count, |number| {
        format!("port-forward {}/tcp --to {}:80 --at h1\n", 10_000 + number, address(0x0a50_0000, number))
    });

    meter.write("many.rules", &(meter.prepare("export") + &forwards));
    meter.write("ports", &each(count, |number| format!("{}/udp ", 30_000 + 2 * number)));
}

/// An exception is a narrow `deny` beside a wide `allow`, the `--except` of a `deny`, or a network that is never blocked.
fn write_exceptions(meter: &Meter, count: u32) {
    let exceptions = each(count, |number| {
        let client = address(0x6440_0000, number);
        format!(
            "deny 443/tcp --from {client} --to h1\ndeny {}/tcp --except {client} --to h1\n",
            10_000 + number
        )
    });
    let wide = "allow 443/tcp --to h1\nallow 10000-20000/tcp --to h1\n";

    meter.write("many.rules", &(meter.prepare("export") + wide + &exceptions));
    meter.write("addresses", &each(count, |number| format!("{} ", address(0x2000_0000, number))));
}

fn write_lists(meter: &Meter, count: u32) {
    let list = |first| each(count, |number| format!("{}\n", address(first, number)));

    meter.write("blocked.txt", &list(0x3000_0000));
    meter.write("customers.txt", &list(0x4000_0000));
    meter.write("changed.txt", &(list(0x4000_0000) + "192.0.2.9\n"));
}

/// The changes rewrite the same ten rules, so only the history grows.
fn make_changes(meter: &Meter, count: u32) {
    for number in 0..count {
        let port = format!("{}/tcp", 10_000 + number % 10);
        let rule = json!({"ports": [port], "comment": format!("ticket {number}")});
        let command = json!({"spec": {"allow": rule}});

        let response = meter.node.api().ask("POST", "/apis/appliance/v1/commands", Some(&command));
        let response = response.expect("a response");
        assert_eq!(response.status, 201, "{}", response.body);
    }
}

/// Joins the texts for the numbers from 1 to `count`.
fn each(count: u32, text: impl Fn(u32) -> String) -> String {
    (1..=count).map(text).collect()
}
