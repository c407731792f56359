//! What a restricted device pays for the rest of its cluster, beside the newest release in the same run. The other hosts have objects and member
//! records, but no process.
//!
//! `bench device PART…` runs only some of the parts `write`, `hosts`, `drops` and `busy`. The word `small` divides the sizes by ten, and a
//! path names another binary for the comparison.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use appliance_bench::connections::Server;
use appliance_bench::fleet::Fleet;
use appliance_bench::light_replicas;
use appliance_bench::targets::{print_heading, print_ratio, print_row, release};
use appliance_tests::api::Api;
use appliance_tests::eventually::within;
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use appliance_tests::process::{cpu, own_data};
use appliance_tests::testbed::object;

use super::bans::ctl;
use super::cost;

const POLICIES: u32 = 10_000;
const NETWORKS: u32 = 200_000;
const HOSTS: u32 = 1_000;
const MEMBERS: [u32; 2] = [25, 250];
const QUERIES: u32 = 1_000;
const CHANGES: u32 = 300;

/// After this time, a node has returned its free memory.
const SETTLE: Duration = Duration::from_secs(20);

/// The pause between two changes. With a shorter one, a device would list its connections only after some of them.
const CHANGE_PAUSE: Duration = Duration::from_millis(300);

const TIMEOUT: Duration = Duration::from_secs(300);
const PORT: u16 = 443;

/// The name of a value, the value and its target.
type Row = (String, f64, Option<f64>);

/// A part gets the binary, and the divisor of the sizes.
type Part = fn(&Path, u32) -> Vec<Row>;

const PARTS: [(&str, Part); 4] =
    [("write", large_writes), ("hosts", other_hosts), ("drops", drops), ("busy", busy)];

pub(crate) fn run(arguments: &[String]) {
    let is_given = |word: &str| arguments.iter().any(|argument| argument == word);
    let baseline = arguments.iter().find(|argument| argument.contains('/'));
    let baseline = baseline.map_or_else(release, PathBuf::from);
    let divisor = if is_given("small") { 10 } else { 1 };
    let runs_all = !PARTS.iter().any(|(name, _)| is_given(name));

    print_heading();
    for (_, part) in PARTS.iter().filter(|(name, _)| runs_all || is_given(name)) {
        let ours = part(&prerequisites::appliance(), divisor);
        let released = part(&baseline, divisor);

        for ((name, ours, target), (_, released, _)) in ours.into_iter().zip(released) {
            print_row(&name, ours, target);
            print_ratio("the release", released, ours);
        }
    }
}

/// A value, the value with which it is compared, and their ratio.
fn compared(name: &str, value: f64, (other_name, other): (&str, f64), target: f64) -> Vec<Row> {
    vec![
        (name.to_owned(), value, None),
        (format!("  {other_name}"), other, None),
        ("  ratio".to_owned(), value / other, Some(target)),
    ]
}

fn large_writes(binary: &Path, divisor: u32) -> Vec<Row> {
    let mut site = Site::start(binary);
    let mut rows = Vec::new();
    let mut compare = |site: &mut Site, name: String| {
        let written = site.memory();
        site.restart_device();
        rows.extend(compared(&name, written, ("after a restart, MB", site.memory()), 1.5));
    };

    let count = POLICIES / divisor;
    let policies = String::from_iter((0..count).map(foreign_policy));
    site.leader().create_many(&policies);
    compare(&mut site, format!("own memory after a write of {count} policies, MB"));

    let _ = site.leader().ctl_with(&["delete", "--atomic", "-f", "-"], &policies).success();
    compare(&mut site, "own memory after their deletion, MB".to_owned());

    let count = NETWORKS / divisor;
    let network = |number| format!("{}/28\n", Ipv4Addr::from_bits(0x3000_0000 + 32 * number));
    let list = String::from_iter((0..count).map(network));
    let _ = site.leader().ctl_with(&["block", "-f", "-", "--list", "feed"], &list).success();
    compare(&mut site, format!("own memory after a list of {count} networks, MB"));

    rows
}

fn other_hosts(binary: &Path, divisor: u32) -> Vec<Row> {
    let mut site = Site::start(binary);
    let alone = ("without other hosts, MB", site.memory_after_status());

    // Hosts join one after the other.
    let count = HOSTS / divisor;
    for number in 0..count {
        site.leader().create_many(&foreign_host(number));
    }
    let mut rows = compared(&format!("own memory with {count} other hosts, MB"), site.memory(), alone, 2.0);

    rows.extend(compared("the same after status on the device, MB", site.memory_after_status(), alone, 2.0));

    site.restart_device();
    rows.extend(compared("the same after a restart, MB", site.memory(), alone, 2.0));
    rows
}

fn drops(binary: &Path, divisor: u32) -> Vec<Row> {
    let [few, many] = MEMBERS.map(|members| {
        let site = Site::start(binary);
        let token = ctl(site.leader(), "token create");
        let token = token.split_whitespace().find(|word| word.starts_with("at1.")).expect("the token");
        let api = Api::new(site.leader().socket()).with_timeout(TIMEOUT);

        light_replicas::join(&api, token, members as usize - 2).expect("the members have joined");
        site.leader().create_many(&String::from_iter((1..members - 1).map(foreign_host)));
        site.wait_for_device();

        // Only the device is asked, because the other members would never respond.
        let query = || drop(ctl(site.leader(), "drops h2 -o json"));
        query();
        sleep(SETTLE);
        site.work(QUERIES / divisor, |_| query())
    });

    let [few_members, many_members] = MEMBERS;
    let other = format!("with {few_members} members, ms");
    compared(&format!("a device's work for drops with {many_members} members, ms"), many, (&other, few), 1.3)
}

fn busy(binary: &Path, divisor: u32) -> Vec<Row> {
    let site = Site::start(binary);
    let count = CHANGES / divisor;
    let change = |number| {
        ctl(site.leader(), &format!("allow {}/tcp --to h1", 10_000 + number));
        sleep(CHANGE_PAUSE);
    };

    sleep(SETTLE);
    let quiet = site.work(count, change);
    let busy = site.work(count, |number| {
        site.connect();
        change(count + number);
    });

    compared("a busy device's work for another host's rule, ms", busy, ("a quiet one's, ms", quiet), 2.0)
}

fn foreign_policy(number: u32) -> String {
    let rule = format!(
        "action: Allow, protocol: TCP, source: {{nets: [10.1.0.0/24]}}, destination: {{ports: [{}]}}",
        1 + number
    );

    object(
        "GlobalNetworkPolicy",
        &format!("name: p{number}"),
        &format!("selector: role == 'web', ingress: [{{{rule}}}]"),
    )
}

/// The objects that a join and `protect` write. The name is that of a light replica.
fn foreign_host(number: u32) -> String {
    let name = format!("light-{number}");
    let address = Ipv4Addr::from_bits(0x0a64_0001 + number);
    let labels =
        format!("appliance/guests: filtered, appliance/host: {name}, appliance/protected: 'true', role: web");

    let endpoint = object(
        "HostEndpoint",
        &format!("name: protected-{name}, labels: {{{labels}}}, annotations: {{appliance/bridges: found}}"),
        &format!("node: {name}, interfaceName: '*', expectedIPs: [{address}]"),
    );
    let node = object(
        "Node",
        &format!("name: {name}, labels: {{role: web}}"),
        &format!("addresses: [{{address: {address}, type: InternalIP}}]"),
    );
    let settings = object(
        "FelixConfiguration",
        &format!("name: node.{name}, annotations: {{appliance/ssh-ports: '22'}}"),
        "failsafeInboundHostPorts: [{protocol: TCP, port: 22}], failsafeOutboundHostPorts: [{protocol: UDP, port: 53}]",
    );
    endpoint + &node + &settings
}

/// A leader and a protected device, whose server the leader's host may reach.
struct Site {
    server: Server,
    fleet: Fleet,
}

impl Site {
    fn start(binary: &Path) -> Site {
        let fleet = cost::start(binary, 1, 1);

        // With a selector in its rule, the device must follow the labels of all endpoints.
        ctl(&fleet.nodes[0], &format!("allow {PORT}/tcp --from h1 --to h2 --wait"));
        fleet.nodes[1].wait_for_addresses_of("h1");
        Site { server: Server::new(&fleet.hosts[1], PORT), fleet }
    }

    fn leader(&self) -> &Node {
        &self.fleet.nodes[0]
    }

    fn device(&self) -> &Node {
        &self.fleet.nodes[1]
    }

    fn device_pid(&self) -> u32 {
        self.device().pid().expect("a running node")
    }

    fn restart_device(&mut self) {
        self.fleet.nodes[1].stop();
        self.fleet.nodes[1].run();
    }

    fn wait_for_device(&self) {
        let wanted = Some(self.leader().revision());
        let enforced = || self.device().api().metric("appliance_enforced_revision").ok().flatten();

        within(TIMEOUT, "the device to enforce the last change", enforced, |revision| *revision >= wanted);
    }

    fn connect(&self) {
        self.fleet.hosts[0].namespace.inside(|| drop(self.server.connect()));
    }

    /// The device's own memory in MB. It has had a connection, so it has loaded the policy to find the rule for that.
    fn memory(&self) -> f64 {
        self.wait_for_device();
        self.connect();
        sleep(SETTLE);

        own_data(self.device_pid()) as f64 / 1e6
    }

    fn memory_after_status(&self) -> f64 {
        ctl(self.device(), "status");
        self.memory()
    }

    /// The device's processor time for each round, in milliseconds.
    fn work(&self, rounds: u32, round: impl FnMut(u32)) -> f64 {
        let before = cpu(self.device_pid());
        (0..rounds).for_each(round);

        cpu(self.device_pid()).saturating_sub(before).as_secs_f64() * 1e3 / f64::from(rounds)
    }
}
