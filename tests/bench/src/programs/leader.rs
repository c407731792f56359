//! What many hosts cost a command at the leader, beside the newest release in the same run.
//!
//! Each further host is an endpoint, a Node and a FelixConfiguration, without a process. `--hosts COUNT` sets their larger number
//! (default 1,000), and the smaller one is a tenth of it. `--baseline PATH` names another binary for the comparison.

use std::path::{Path, PathBuf};

use appliance_bench::targets::{middle, milliseconds, print_heading, print_ratio, print_row, release};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use serde_json::{Value, json};

const HOSTS: usize = 1_000;
const ROUNDS: usize = 21;

/// The hosts that one transaction adds.
const HOSTS_AT_ONCE: usize = 200;

/// Upper limit for the time of `allow` with ten times the hosts.
const GROWTH_MAX: f64 = 3.0;

pub(crate) fn run(arguments: &[String]) {
    let mut hosts = HOSTS;
    let mut baseline = None;
    for pair in arguments.chunks(2) {
        match pair {
            [name, count] if name == "--hosts" => hosts = count.parse().expect("a number of hosts"),
            [name, path] if name == "--baseline" => baseline = Some(PathBuf::from(path)),
            _ => panic!("unknown argument {}; known are --hosts COUNT and --baseline PATH", pair[0]),
        }
    }

    let ours = prerequisites::appliance();
    let released = baseline.unwrap_or_else(release);
    let lan = Lan::new();
    let leaders = [
        Leader::start(&lan.host(2), &ours, hosts / 10),
        Leader::start(&lan.host(3), &ours, hosts),
        Leader::start(&lan.host(4), &released, hosts / 10),
        Leader::start(&lan.host(5), &released, hosts),
    ];

    print_heading();
    compare(&leaders, "allow", "--from 192.0.2.1", Some(GROWTH_MAX));
    compare(&leaders, "allow", "--from 192.0.2.2 --to all", Some(GROWTH_MAX));
    compare(&leaders, "deny", "--from 192.0.2.3 --to all", None);
}

/// Adds a rule at each leader in turn, and prints the medians. The first two leaders have this version.
fn compare(leaders: &[Leader; 4], verb: &str, flags: &str, target: Option<f64>) {
    let mut times: [Vec<f64>; 4] = Default::default();
    for round in 0..ROUNDS {
        let line = format!("{verb} {}/tcp {flags}", 20_000 + round);
        for (leader, times) in leaders.iter().zip(&mut times) {
            times.push(milliseconds(|| leader.ctl(&line)));
            // The kernel gets the rule in the background, which must not slow down the next leader. A repeated command only waits.
            leader.ctl(&format!("{line} --wait"));
        }
    }

    let [few, many, released_few, released_many] = times.map(middle);
    print_row(&format!("{verb} {flags} with {} hosts, ms", leaders[0].hosts), few, None);
    print_ratio("the release", released_few, few);
    print_row(&format!("the same with {} hosts, ms", leaders[1].hosts), many, None);
    print_ratio("the release", released_many, many);
    print_row("ratio of the two", many / few, target);
    print_ratio("the release", released_many / released_few, many / few);
}

/// The only member of a cluster with many protected hosts. Its node and its `ctl` have the same version.
struct Leader {
    node: Node,
    binary: PathBuf,
    hosts: usize,
}

impl Leader {
    fn start(host: &Host, binary: &Path, hosts: usize) -> Leader {
        let mut node = Node::prepare(host, "h1", &[]);
        node.set_binary(binary);
        node.run();

        let leader = Leader { node, binary: binary.to_owned(), hosts };
        leader.ctl("protect --label role=web --yes --ssh-port 22 --wait");

        let own = [("hostendpoint", "protected-h1"), ("node", "h1"), ("felixconfiguration", "node.h1")];
        let own = own.map(|(kind, name)| leader.node.object(kind, name));
        for numbers in Vec::from_iter(2..=hosts).chunks(HOSTS_AT_ONCE) {
            let copies = numbers.iter().flat_map(|number| own.iter().map(|object| copy(object, *number)));
            leader.node.create_many(&Vec::from_iter(copies).join("\n---\n"));
        }
        leader
    }

    fn ctl(&self, line: &str) {
        let _ = self.node.ctl_of(&self.binary, &Vec::from_iter(line.split(' ')), "").success();
    }
}

/// An object of the host `h1` as that of another host, which has an address of its own.
fn copy(object: &Value, number: usize) -> String {
    let renamed = object.to_string().replace("h1\"", &format!("h{number}\""));
    let mut copy: Value = serde_json::from_str(&renamed).expect("an object");

    let metadata = copy["metadata"].as_object_mut().expect("metadata");
    metadata.retain(|field, _| ["name", "labels", "annotations"].contains(&field.as_str()));
    if copy["kind"] == "HostEndpoint" {
        copy["spec"]["expectedIPs"] = json!([format!("10.1.{}.{}", number / 250, 1 + number % 250)]);
    }
    copy.to_string()
}
