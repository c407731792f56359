//! What a fleet costs its devices and its voters, beside the newest release in the same run.
//!
//! `bench cost PART…` runs only some of the parts `rejected`, `writes`, `idle`, `failover` and `restart`. The first three count
//! bytes, so they run at the same time. Together they take 40 minutes.

use std::path::Path;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use appliance_bench::fleet::Fleet;
use appliance_bench::targets::release;
use appliance_bench::targets::{median, middle, milliseconds, print_heading, print_ratio, print_row};
use appliance_tests::api::Api;
use appliance_tests::eventually::eventually;
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use appliance_tests::process::{traffic, written};
use serde_json::json;

use super::bans::{addresses, ctl, send};

/// After this time, a node has saved its ruleset and its store, and has written the bans that it has collected.
const SETTLE: Duration = Duration::from_secs(75);

const IDLE: Duration = Duration::from_secs(300);

/// The traffic of a rejected device counts from this time on.
const REJECTED_FOR: Duration = Duration::from_secs(10 * 60);

/// The longest pause of a rejected device, so that the measurement includes an attempt of each of its tasks.
const REJECTED_WINDOW: Duration = Duration::from_secs(30 * 60);

const BANS: u32 = 1_000;
const STORED_BANS: u32 = 200_000;
const RESTARTS: usize = 3;

/// One value of this version and of the release.
struct Row {
    name: &'static str,
    ours: f64,
    released: f64,
    target: Option<f64>,
}

type Part = fn(&[&Path; 2]) -> Vec<Row>;

const COUNTING: [(&str, Part); 3] = [("rejected", rejected), ("writes", writes), ("idle", idle)];
const TIMED: [(&str, Part); 2] = [("failover", failover), ("restart", restart)];

pub(crate) fn run(arguments: &[String]) {
    let (ours, released) = (prerequisites::appliance(), release());
    let binaries = [ours.as_path(), released.as_path()];
    let is_wanted =
        |(name, _): &&(&str, Part)| arguments.is_empty() || arguments.iter().any(|wanted| wanted == name);

    print_heading();
    scope(|threads| {
        for (_, part) in COUNTING.iter().filter(is_wanted) {
            threads.spawn(|| print(&part(&binaries)));
        }
    });
    TIMED.iter().filter(is_wanted).for_each(|(_, part)| print(&part(&binaries)));
}

fn print(rows: &[Row]) {
    let _in_one_piece = std::io::stdout().lock();

    for Row { name, ours, released, target } in rows {
        print_row(name, *ours, target.map(|target| (target * 100.0).round() / 100.0));
        print_ratio("the release", *released, *ours);
    }
}

/// Runs a measurement for both versions at the same time.
fn side_by_side<T: Send>(binaries: &[&Path; 2], measure: fn(&Path) -> T) -> [T; 2] {
    scope(|threads| {
        binaries
            .map(|binary| threads.spawn(move || measure(binary)))
            .map(|side| side.join().expect("a result"))
    })
}

/// Protected voters, and after them restricted devices with the settings `join` and `token`.
pub(super) fn start(binary: &Path, voters: u16, devices: u16) -> Fleet {
    let mut fleet = Fleet::prepare(voters + devices, &[]);
    fleet.nodes.iter_mut().for_each(|node| node.set_binary(binary));

    fleet.nodes.iter_mut().for_each(Node::keep_run_dir_in_memory);

    let mut others = fleet.nodes.split_off(voters.into());
    fleet.start(false, 1).expect("the voters have joined");
    for device in &mut others {
        let create = || fleet.nodes[0].ctl(&["token", "create", "--restricted"]);
        let printed = eventually("a token", create, |printed| printed.code == 0).out;
        let token = printed.split_whitespace().find(|word| word.starts_with("at1.")).expect("the token");

        device.set_argument("--join", &format!("{}:6443", fleet.hosts[0].ipv4));
        device.set_argument("--token", token);
        device.run();
    }
    fleet.nodes.extend(others);

    ctl(&fleet.nodes[0], "protect --all --yes --ssh-port 22 --wait");
    fleet
}

/// The traffic of each node in the next period, in MB a day.
fn daily_traffic(nodes: &[Node], period: Duration) -> Vec<f64> {
    let bytes = |node: &Node| traffic(node.pid().expect("a running node"));
    let before = Vec::from_iter(nodes.iter().map(bytes));
    sleep(period);

    let per_day = |(node, before): (&Node, (u64, u64))| {
        let after = bytes(node);
        (after.0 + after.1 - before.0 - before.1) as f64 / 1e6 * 86_400.0 / period.as_secs_f64()
    };
    nodes.iter().zip(before).map(per_day).collect()
}

fn rejected(binaries: &[&Path; 2]) -> Vec<Row> {
    let [(idle, ours), (released_idle, released)] = side_by_side(binaries, |binary| {
        let mut fleet = start(binary, 1, 1);
        sleep(SETTLE);
        let idle = daily_traffic(&fleet.nodes[1..], Duration::from_secs(120))[0];

        // A restore makes a new cluster, to which the device does not belong.
        let server = &mut fleet.nodes[0];
        let snapshot = server.run_dir().join("backup").display().to_string();
        ctl(server, &format!("snapshot save {snapshot}"));
        server.stop();
        ctl(server, &format!("snapshot restore {snapshot} --data-dir {}", server.data_dir().display()));
        server.run();

        sleep(REJECTED_FOR);
        (idle, daily_traffic(&fleet.nodes[1..], REJECTED_WINDOW)[0])
    });

    vec![
        Row {
            name: "traffic of an idle device, MB a day",
            ours: idle,
            released: released_idle,
            target: None,
        },
        Row { name: "traffic of a rejected device, MB a day", ours, released, target: Some(2.0 * idle) },
    ]
}

fn writes(binaries: &[&Path; 2]) -> Vec<Row> {
    let [ours, released] = side_by_side(binaries, |binary| {
        let fleet = start(binary, 1, 1);
        let bytes = || [0, 1].map(|number| written(fleet.nodes[number].pid().expect("a running node")));
        let api = Api::new(fleet.nodes[0].socket());
        sleep(SETTLE);

        let (before, first) = (bytes(), Instant::now());
        for number in 0..BANS {
            sleep((first + Duration::from_secs(number.into())).saturating_duration_since(Instant::now()));
            send(
                &api,
                json!({"block": {"addresses": addresses(number..number + 1), "by": "bench", "forSeconds": 86_400}}),
            );
        }
        sleep(SETTLE);

        let after = bytes();
        [0, 1].map(|number| (after[number] - before[number]) as f64 / 1e3 / f64::from(BANS))
    });

    vec![
        Row {
            name: "a voter writes for each of 1,000 bans, kB",
            ours: ours[0],
            released: released[0],
            target: None,
        },
        Row {
            name: "a replica writes for each, kB",
            ours: ours[1],
            released: released[1],
            target: Some(released[1] / 10.0),
        },
    ]
}

fn idle(binaries: &[&Path; 2]) -> Vec<Row> {
    let [ours, released] = side_by_side(binaries, |binary| {
        let fleet = start(binary, 3, 0);
        sleep(SETTLE);

        let traffic = daily_traffic(&fleet.nodes, IDLE);
        let leader = leader(&fleet, 0);
        [traffic[leader], traffic[(leader + 1) % 3]]
    });

    let row = |name, role: usize| Row {
        name,
        ours: ours[role],
        released: released[role],
        target: Some(released[role] / 2.0),
    };
    vec![
        row("idle traffic of the leader of three, MB a day", 0),
        row("idle traffic of another voter, MB a day", 1),
    ]
}

fn leader(fleet: &Fleet, observer: usize) -> usize {
    let leader = || fleet.roles(observer).ok()?.leader;

    eventually("a leader", leader, Option::is_some).expect("a leader")
}

fn failover(binaries: &[&Path; 2]) -> Vec<Row> {
    let [ours, released] = side_by_side(binaries, |binary| {
        let mut fleet = start(binary, 3, 0);

        median(|_| {
            sleep(Duration::from_secs(3));
            let lost = leader(&fleet, 0);
            fleet.nodes[lost].kill();

            let others = [1, 2].map(|offset| fleet.nodes[(lost + offset) % 3].api());
            let leads = |api: &Api| api.metric("appliance_raft_is_leader").ok().flatten() == Some(1.0);
            let time = milliseconds(|| {
                while !others.iter().any(leads) {
                    sleep(Duration::from_millis(10));
                }
            });
            fleet.nodes[lost].run();
            time
        })
    });

    vec![Row { name: "from the death of the leader to the next one, ms", ours, released, target: None }]
}

fn restart(binaries: &[&Path; 2]) -> Vec<Row> {
    let [ours, released] = binaries.map(|binary| {
        let mut fleet = start(binary, 1, 0);
        let node = &mut fleet.nodes[0];
        for first in (0..STORED_BANS).step_by(500) {
            let block =
                json!({"addresses": addresses(first..first + 500), "by": "bench", "forSeconds": 30 * 86_400});
            send(&Api::new(node.socket()), json!({"block": block}));
        }
        node.wait_enforced();

        let times = (0..RESTARTS).map(|round| {
            node.stop();
            node.run();
            milliseconds(|| drop(ctl(node, &format!("block 192.0.2.{round} --by bench --wait"))))
        });
        middle(times.collect())
    });

    vec![Row {
        name: "the first ban after a restart with 200,000 bans, ms",
        ours,
        released,
        target: Some(released / 4.0),
    }]
}
