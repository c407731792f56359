//! What the table of access and the plan cost: `allow`, a ban and `status` beside the newest release, and a plan for many hosts.
//!
//! An argument names another binary for the comparison.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use appliance_bench::targets::release;
use appliance_bench::targets::{middle, milliseconds, print_heading, print_row};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;
use appliance_tests::{ctl, prerequisites};
use serde_json::{Value, json};

const RULES: usize = 1_000;
const HOSTS: usize = 250;
const ROUNDS: usize = 15;

const RELEASE_RATIO_MAX: f64 = 1.2;
const HOSTS_RATIO_MAX: f64 = 3.0;

pub(crate) fn run(arguments: &[String]) {
    let baseline = arguments.first().map_or_else(release, PathBuf::from);
    let lan = Lan::new();

    print_heading();
    beside_release(&lan, &baseline);
    many_hosts(&lan);
}

fn beside_release(lan: &Lan, baseline: &Path) {
    let sides = [Side::start(&lan.host(2), &prerequisites::appliance()), Side::start(&lan.host(3), baseline)];
    let row = |name: &str, measure: &dyn Fn(&Side, usize) -> f64| {
        compare(&sides, [name, "the release"], RELEASE_RATIO_MAX, measure)
    };

    row("allow in a script", &|side, round| side.time("plain", &format!("allow {}/tcp", 20_000 + round)));
    row("allow --from in a script", &|side, round| {
        side.time("plain", &format!("allow {}/tcp --from 198.51.100.1", 21_000 + round))
    });
    row("a ban", &|side, round| {
        side.time("plain", &format!("block 203.0.113.{} --for 1h --by bench", 2 + round))
    });
    row("status in a pipe", &|side, _| side.time("plain", "status"));
    row("status on a terminal", &|side, _| side.time("pretty", "status"));
}

/// The further hosts are only endpoints, so this is the time of the calculation, without requests to other nodes.
fn many_hosts(lan: &Lan) {
    let sides = [4, 5].map(|number| Side::start(&lan.host(number), &prerequisites::appliance()));
    sides[0].add_equal_hosts(HOSTS - 1);

    let objects =
        sides[0].ctl("plain", "allow 5432/tcp --from 198.51.100.0/24 --to role=web --dry-run -o json");
    let request =
        json!({"spec": {"objects": serde_json::from_str::<Value>(&objects).expect("a list of objects")}});
    let plan = |side: &Side| {
        let response = side.node.api().ask("POST", "/apis/appliance/v1/impacts?plan=only", Some(&request));
        response.expect("a response").body["status"]["plan"].take()
    };

    // A plan without the hosts or the port would look fast.
    for (side, host) in sides.iter().zip([HOSTS, 1]) {
        let text = plan(side).to_string();
        assert!(text.contains(&format!("\"h{host}\"")) && text.contains("5432"), "{text}");
    }
    let name = format!("a plan for {HOSTS} hosts with equal labels");
    compare(&sides, [&name, "one host"], HOSTS_RATIO_MAX, &|side, _| milliseconds(|| drop(plan(side))));
}

/// Measures both sides in turn. A write comes before each measurement, so that a node cannot repeat an earlier result.
fn compare(sides: &[Side; 2], [name, other]: [&str; 2], target: f64, measure: &dyn Fn(&Side, usize) -> f64) {
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        for (side, times) in sides.iter().zip(&mut times) {
            side.ctl("plain", &format!("allow 9/tcp --comment round{round} --wait"));
            times.push(measure(side, round));
        }
    }

    let [first, second] = times.map(middle);
    print_row(&format!("{name}, ms"), first, None);
    print_row(&format!("  {other}, ms"), second, None);
    print_row("  ratio", first / second, Some(target));
}

/// A protected host with many rules and a ban, whose node and `ctl` have the same version.
struct Side {
    node: Node,
    namespace: Arc<Namespace>,
    binary: PathBuf,
}

impl Side {
    fn start(host: &Host, binary: &Path) -> Side {
        let mut node = Node::prepare(host, "h1", &[]);
        node.set_binary(binary);
        node.run();

        let side = Side { node, namespace: Arc::clone(&host.namespace), binary: binary.to_owned() };
        let ports = Vec::from_iter((0..RULES).map(|number| format!("{}/tcp", 10_000 + 2 * number)));
        side.ctl("plain", "protect --label role=web --yes --ssh-port 22");
        side.ctl("plain", &format!("allow {} --from 192.0.2.0/24 --to role=web", ports.join(",")));
        side.ctl("plain", "block 203.0.113.1 --for 1h --by bench --wait");
        side
    }

    /// Copies the endpoint of this host, with other names and addresses.
    fn add_equal_hosts(&self, count: usize) {
        let own: Value = serde_json::from_str(&self.ctl("plain", "get hostendpoint protected-h1 -o json"))
            .expect("an endpoint");
        let copy = |number: usize| {
            let host = format!("h{number}");
            let mut endpoint = own.clone();
            endpoint["metadata"] =
                json!({"name": format!("protected-{host}"), "labels": own["metadata"]["labels"]});
            endpoint["metadata"]["labels"]["appliance/host"] = json!(host);
            endpoint["spec"]["node"] = json!(host);
            endpoint["spec"]["expectedIPs"] = json!([format!("10.1.0.{number}")]);
            endpoint.to_string()
        };
        self.node.create_many(&Vec::from_iter((2..2 + count).map(copy)).join("\n---\n"));
    }

    /// The time of a whole process, in milliseconds.
    fn time(&self, form: &str, line: &str) -> f64 {
        milliseconds(|| drop(self.ctl(form, line)))
    }

    fn ctl(&self, form: &str, line: &str) -> String {
        let mut command = Command::new(&self.binary);
        command.env("APPLIANCE_OUTPUT", form).args(["ctl", "--socket"]).arg(self.node.socket());
        self.namespace.inside(|| ctl::run(command.args(line.split(' ')), "")).success()
    }
}
