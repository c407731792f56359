//! `make bench`: the time of `import` for many rules and a large set, against a tenth of them.

use std::fs;
use std::net::Ipv4Addr;

use appliance_bench::targets::{milliseconds, print_heading, print_row};
use appliance_tests::cluster::{Cluster, Options};

const ROUNDS: u8 = 3;

fn main() {
    print_heading();
    let [small, large] =
        [1_000, 10_000].map(|rules| (0..ROUNDS).map(|_| import(rules)).sum::<f64>() / f64::from(ROUNDS));
    print_row("import of 1,000 rules and 10,000 addresses, ms", small, None);
    print_row("import of 10,000 rules and 100,000 addresses, ms", large, None);
    print_row("the second against the first", large / small, Some(12.0));
}

/// Each port has five rules, which are far apart in the file. Every tenth port has a denial between two permissions.
fn import(rules: u32) -> f64 {
    let cluster = Cluster::form_with(1, Options { enforce: true, ..Options::default() });
    cluster.wait_feature_level(11);
    let (node, ports) = (&cluster.nodes[0], rules / 5);
    let mut text =
        "*filter\n:INPUT DROP\n-A INPUT -p tcp --dport 443 -m set --match-set customers src -j ACCEPT\n"
            .to_owned();
    for number in 0..rules {
        let (port, round) = (number % ports, number / ports);
        let (source, length, target) = match (port % 10, round) {
            (0, 0) => (port << 8, 32, "ACCEPT"),
            (0, 1) => (port << 8, 28, "DROP"),
            (0, 2) => (port << 8, 24, "ACCEPT"),
            _ => (number << 8, 32, "ACCEPT"),
        };
        let source = Ipv4Addr::from_bits(0x0a00_0000 + source);
        text += &format!("-A INPUT -s {source}/{length} -p tcp --dport {} -j {target}\n", 10_000 + port);
    }
    let entries: String = (0..10 * rules)
        .map(|number| format!("add customers {}\n", Ipv4Addr::from_bits(0x6440_0000 + 3 * number)))
        .collect();
    let file = node.data_dir().with_file_name("rules.v4");
    fs::write(&file, text + "COMMIT\n").expect("write the rules");
    fs::write(file.with_file_name("ipsets"), format!("create customers hash:ip\n{entries}"))
        .expect("write the set");
    milliseconds(|| {
        drop(
            node.ctl_on_host(&["import", "-f", &file.to_string_lossy(), "--yes", "--now", "--wait"])
                .success(),
        )
    })
}
