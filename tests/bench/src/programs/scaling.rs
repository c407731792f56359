//! Each everyday command and each kind of write, at a usual size and at ten times that. It flags time or memory above twelve times.
//!
//! Arguments select scenarios: objects endpoints rules others bans import repeated sync. Without arguments, all run. `sync` compares a large
//! `sync` with the newest release. After it, a number is the size of its file, and a path is another binary for the comparison.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use appliance_bench::targets::{middle, milliseconds, print_heading, print_ratio, print_row, release};
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::node::Node;
use appliance_tests::process::{cpu, own_data, peak_rss, rss};
use appliance_tests::{ctl, prerequisites};

use super::scaling_inputs::{self, address};

/// The policies, endpoints or bans of the usual size. A rules file has five times as many lines, and a list fifty times.
const USUAL: u32 = 200;
const FACTOR: u32 = 10;
const RATIO_MAX: f64 = 12.0;
const ENFORCEMENT_TIME_MAX: Duration = Duration::from_secs(300);

/// In a step, this word stands for the revision after the first step.
const FIRST_REVISION: &str = "FIRST-REVISION";
/// A step with this word runs for as many addresses as the size says, one command after the other.
const EACH_ADDRESS: &str = "EACH-ADDRESS";

/// A step with this flag lasts until the kernel enforces. `ctl` runs without it, because it could wait up to a second longer for the
/// report of the node, which would hide the ratio.
const WAIT: &str = " --wait";

const PROTECT: &str = "protect --yes --now --ssh-port 22 --label role=web --wait";

/// Commands on a full store. They leave its policy as it was.
const EVERYDAY: &[&str] = &[
    "status",
    "allow 8080/tcp --from 192.0.2.1 --wait",
    "allow 8080/tcp --from 192.0.2.1 --remove --wait",
    "deny 8081/tcp --impact",
    "deny 8081/tcp --confirm 5m --detach",
    "trial status",
    "trial confirm --at-console",
    "undo --now --wait",
    "block 203.0.113.7 --for 1h --wait",
    "unblock 203.0.113.7 --wait",
    "apply -f one.yaml --wait",
    "label gnp one team=a",
    "describe gnp one",
    "blame gnp one",
    "delete gnp one --wait",
    "trace --from 192.0.2.1 --to h1:22",
    "drops",
    "flows",
    "suggest",
    "unused",
    "report",
    "export",
    "get gnp",
    "get gnp -o yaml",
    "history --since 1h --commands",
    "cluster status",
    "snapshot save --force snapshot",
    "unprotect --wait",
    PROTECT,
];

/// The scenario `repeated` runs these in turn, beside rules for other hosts.
const REPEATED: [&str; 3] = ["status", "allow 8080/tcp --from 192.0.2.1 --wait", "undo --now --wait"];
const REPETITIONS: usize = 15;
const REPEATED_RATIO_MAX: f64 = 2.0;

const SYNCED_RULES: u32 = 10_000;
const SYNC_ROUNDS: usize = 3;
const SYNC_RATIO_MAX: f64 = 0.5;

/// Each scenario begins with a new node, and has parts that are lists of commands.
const SCENARIOS: &[(&str, &[&[&str]])] = &[
    (
        "objects",
        &[
            &[
                PROTECT,
                "apply -f objects.yaml --wait",
                "apply -f objects.yaml --dry-run",
                "diff -f objects.yaml",
                "replace -f changed.yaml --wait",
                "apply -f objects.yaml --atomic --wait",
            ],
            EVERYDAY,
            &[
                "apply -f tests.yaml --atomic",
                "test",
                "allow 8082/tcp --wait",
                "delete -f tests.yaml --atomic",
                "delete -f objects.yaml --wait",
                "create -f objects.yaml --wait",
                "apply -f one.yaml --prune -l from=bench --wait",
                "rollback FIRST-REVISION --now --wait",
            ],
        ],
    ),
    (
        "endpoints",
        &[&[PROTECT, "apply -f endpoints.yaml --wait"], EVERYDAY, &["delete -f endpoints.yaml --wait"]],
    ),
    (
        "rules",
        &[
            &[
                "sync -f firewall.rules --yes --wait",
                "sync -f firewall.rules --check",
                "sync -f more.rules --yes --wait",
            ],
            EVERYDAY,
        ],
    ),
    ("others", &[&["sync -f others.rules --yes --wait"], EVERYDAY]),
    (
        "bans",
        &[
            &[PROTECT, "block -f list.txt --list feed --wait", "block EACH-ADDRESS --by bench --for 1h"],
            EVERYDAY,
            &["unblock EACH-ADDRESS --by bench", "unblock --list feed --wait"],
        ],
    ),
    ("import", &[&["import -f rules.v4 --yes --now --wait"]]),
];

/// What a step has needed.
struct Cost {
    milliseconds: f64,
    /// The highest memory of the node, without its code.
    node_bytes: u64,
    /// The highest resident memory of `ctl`.
    ctl_bytes: u64,
}

pub(crate) fn run(arguments: &[String]) {
    let runs = |name: &str| arguments.is_empty() || arguments.iter().any(|word| word == name);
    if runs("repeated") {
        repeated_commands();
    }
    if runs("sync") {
        large_sync(arguments);
    }

    let mut flagged = 0;
    for (name, parts) in SCENARIOS {
        if !runs(name) {
            continue;
        }
        let steps = parts.concat();
        let [usual, large] = [USUAL, FACTOR * USUAL].map(|size| measure(&steps, size));
        println!(
            "\n{name:<60} {:>9} {:>9} {:>7} {:>12} {:>11}",
            "usual, ms", "10x, ms", "ratio", "node memory", "ctl memory"
        );
        for ((step, usual), large) in steps.iter().zip(usual).zip(large) {
            flagged += usize::from(print_step(step, &usual, &large));
        }
    }
    println!("\nsteps with a ratio above {RATIO_MAX}: {flagged}");
}

/// Compares medians, because the first commands after a large change also pay for the caches that the node fills.
fn repeated_commands() {
    let steps = [vec!["sync -f others.rules --yes --wait"], REPEATED.repeat(REPETITIONS)].concat();
    let sizes = [USUAL, FACTOR * USUAL].map(|size| measure(&steps, size));

    print_heading();
    for step in REPEATED {
        let [usual, large] = sizes.each_ref().map(|costs| {
            let of_step = steps.iter().zip(costs).filter(|(other, _)| **other == step);
            middle(of_step.map(|(_, cost)| cost.milliseconds).collect())
        });

        print_row(&format!("{step}, ms"), usual, None);
        print_row("  with ten times the rules, times", large / usual, Some(REPEATED_RATIO_MAX));
    }
}

fn large_sync(arguments: &[String]) {
    let rules = arguments.iter().find_map(|word| word.parse().ok()).unwrap_or(SYNCED_RULES);
    let other = arguments.iter().find(|word| word.contains('/'));
    let baseline = other.map_or_else(release, PathBuf::from);

    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..SYNC_ROUNDS {
        times[0].push(sync_seconds(&prerequisites::appliance(), rules));
        times[1].push(sync_seconds(&baseline, rules));
    }

    let [ours, released] = times.map(middle);
    print_heading();
    print_row(&format!("sync of {rules} rules, processor time of node and ctl, s"), ours, None);
    print_ratio("the release", released, ours);
    print_row("  against the release, times", ours / released, Some(SYNC_RATIO_MAX));
}

/// The processor time until a new node enforces a file with this many rules.
fn sync_seconds(binary: &Path, rules: u32) -> f64 {
    let options = Options { enforce: true, binary: Some(binary.to_owned()), ..Options::default() };
    let cluster = Cluster::form_with(1, options);
    cluster.wait_feature_level(12);
    let node = &cluster.nodes[0];
    let file = scaling_inputs::rules_file(rules);

    // The time of this process includes that of `ctl`, its ended child.
    let used = || cpu(node.pid().expect("a running node")) + cpu(std::process::id());
    let before = used();
    let _ = node.ctl_of(binary, &["sync", "-", "--yes", "--wait", "--timeout", "5m"], &file).success();
    (used() - before).as_secs_f64()
}

/// Returns whether a ratio is too high.
fn print_step(step: &str, usual: &Cost, large: &Cost) -> bool {
    let time = large.milliseconds / usual.milliseconds;
    let node = large.node_bytes as f64 / usual.node_bytes as f64;
    let ctl = large.ctl_bytes as f64 / usual.ctl_bytes as f64;
    let is_missed = time.max(node).max(ctl) > RATIO_MAX;
    println!(
        "{step:<60} {:>9.0} {:>9.0} {time:>7.1} {node:>12.1} {ctl:>11.1}{}",
        usual.milliseconds,
        large.milliseconds,
        if is_missed { "  missed" } else { "" }
    );
    is_missed
}

fn measure(steps: &[&str], size: u32) -> Vec<Cost> {
    let directory = tempfile::Builder::new().prefix("bench-").tempdir().expect("a directory");
    scaling_inputs::write(directory.path(), size);
    let cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    cluster.wait_feature_level(12);
    let node = &cluster.nodes[0];
    let pid = node.pid().expect("a running node");
    let (mut costs, mut first_revision) = (Vec::new(), 0.0);
    for step in steps {
        let step = step.replace(FIRST_REVISION, &first_revision.to_string());
        let repeats = if step.contains(EACH_ADDRESS) { size } else { 1 };
        // From now on, the kernel records the highest memory anew.
        fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("reset the highest memory");
        let mut ctl_bytes = 0;
        let milliseconds = milliseconds(|| {
            for number in 0..repeats {
                let line = step.replace(EACH_ADDRESS, &address(0x2000_0000, number).to_string());
                ctl_bytes = ctl_bytes.max(run_ctl(&cluster, directory.path(), &line.replace(WAIT, "")));
            }
            if step.contains(WAIT) {
                wait_for_kernel(node);
            }
        });
        let code = rss(pid).saturating_sub(own_data(pid));
        costs.push(Cost { milliseconds, node_bytes: peak_rss(pid).saturating_sub(code), ctl_bytes });
        // The work of this step must not count for the next.
        node.wait_enforced();
        if costs.len() == 1 {
            first_revision = node.revision();
        }
    }
    costs
}

/// [`Node::wait_enforced`] asks too rarely for a measurement.
fn wait_for_kernel(node: &Node) {
    let (revision, start) = (node.revision(), Instant::now());
    while node.api().metric("appliance_enforced_revision").expect("the metrics") < Some(revision) {
        assert!(start.elapsed() < ENFORCEMENT_TIME_MAX, "the node does not enforce revision {revision}");
        thread::sleep((start.elapsed() / 20).max(Duration::from_millis(2)));
    }
}

/// Returns the highest resident memory of the process in bytes.
fn run_ctl(cluster: &Cluster, directory: &Path, line: &str) -> u64 {
    let mut command = Command::new("time");
    command
        .args(["--format=%M", "--output=memory"])
        .arg(prerequisites::appliance())
        .arg("ctl")
        .args(line.split(' '));
    command.env("APPLIANCE_SOCKET", cluster.nodes[0].socket()).current_dir(directory);
    let output = cluster.hosts[0].namespace.inside(|| ctl::run(&mut command, ""));
    assert_eq!(output.code, 0, "{line}: {}{}", output.err, output.out);
    let kilobytes = fs::read_to_string(directory.join("memory")).expect("the output of time");
    1_024 * kilobytes.trim().parse::<u64>().expect("a number")
}
