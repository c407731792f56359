//! `make bench`: the time of `sync` and `export` for 10,000 lines, against 1,000.

use std::net::Ipv4Addr;

use appliance_bench::targets::{milliseconds, print_heading, print_row};
use appliance_tests::cluster::{Cluster, Options};

const ROUNDS: usize = 3;

/// In the order in which they run.
const STEPS: [&str; 4] =
    ["sync into a cluster without rules", "sync --check", "sync with one new line", "export"];

fn main() {
    print_heading();
    let [small, large] = [1_000, 10_000].map(|lines| (0..ROUNDS).map(|_| measure(lines)).collect::<Vec<_>>());
    for (index, step) in STEPS.iter().enumerate() {
        let [small, large] = [&small, &large].map(|rounds| {
            let mut times: Vec<f64> = rounds.iter().map(|times| times[index]).collect();
            times.sort_by(f64::total_cmp);
            times[ROUNDS / 2]
        });
        print_row(&format!("{step}, 1,000 lines, ms"), small, None);
        print_row("the same with 10,000 lines, against that", large / small, Some(12.0));
    }
}

fn measure(lines: u32) -> [f64; STEPS.len()] {
    let cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    cluster.wait_feature_level(11);
    let (node, mut file) = (&cluster.nodes[0], "protect --all --label role=web --ssh-port 22\n".to_owned());
    for number in 1..lines {
        let (port, client) = (10_000 + number, Ipv4Addr::from_bits(0x6440_0000 + 3 * number));
        file += &match number % 10 {
            0 => format!("block {client}\n"),
            1 => format!("deny {port}/tcp --from {client} --to all\n"),
            _ => format!("allow {port}/tcp --from {client} --to role=web --comment 'ticket {number}'\n"),
        };
    }
    let time = |line: &str, input: &str| {
        let time =
            milliseconds(|| drop(node.ctl_with(&line.split(' ').collect::<Vec<_>>(), input).success()));
        node.wait_enforced();
        time
    };
    [
        time("sync -f - --yes --wait", &file),
        time("sync -f - --check", &file),
        time("sync -f - --yes --wait", &format!("{file}allow https --to all\n")),
        time("export", ""),
    ]
}
