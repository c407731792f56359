//! Rules by DNS name. First packets, the time of a lookup, and the memory for many names.

use std::net::IpAddr;

use appliance_bench::targets::{median, milliseconds, print_heading, print_row};
use appliance_tests::dns::{Internet, ask};
use appliance_tests::process;

const FIRST_PACKETS: usize = 10_000;

/// The lookups in each round of a median.
const LOOKUPS: usize = 100;

/// The different names before each measurement of the memory.
const NAMES: usize = 100_000;

const NAME: &str = "www.0.example.org";

pub(crate) fn run(_arguments: &[String]) {
    print_heading();
    first_packets_and_memory();
    lookups();
}

fn first_packets_and_memory() {
    let internet = with_patterns(1);
    let server = IpAddr::from(internet.dns.ipv4);
    let megabytes = || process::rss(internet.node.pid().expect("a process")) as f64 / 1e6;
    let before = megabytes();
    for round in 0..2 {
        internet.h1.namespace.inside(|| {
            for number in round * NAMES..(round + 1) * NAMES {
                ask(server, &format!("host-{number}.0.example.org"), number % 2 == 0).expect("an address");
            }
        });
        print_row(
            &format!("more memory after {} names, MB", (round + 1) * NAMES),
            megabytes() - before,
            Some(10.0),
        );
    }
    let is_lost =
        |number: &usize| !Internet::sends(ask(server, NAME, number.is_multiple_of(2)).expect("an address"));
    let lost = internet.h1.namespace.inside(|| (0..FIRST_PACKETS).filter(is_lost).count());
    print_row(&format!("first packets lost in {FIRST_PACKETS} lookups"), lost as f64, Some(0.0));
}

/// The hosts take turns, so that a change of the machine's speed affects all of them.
fn lookups() {
    let mut without_rules = Internet::prepare();
    without_rules.start();
    without_rules.change("protect --yes --now --ssh-port 22");
    let hosts = [("1 pattern", with_patterns(1)), ("1,000 patterns", with_patterns(1_000))];
    for (client, time) in [("one query", of_query as fn(&Internet) -> f64), ("getaddrinfo", of_library)] {
        print_row(&format!("{client} without rules by name, µs"), median(|_| time(&without_rules)), None);
        for (patterns, host) in &hosts {
            print_row(
                &format!("  with {patterns}, against that"),
                median(|_| time(host) / time(&without_rules)),
                Some(1.5),
            );
        }
    }
}

/// The microseconds for a bare query and its response.
fn of_query(internet: &Internet) -> f64 {
    let server = internet.dns.ipv4.into();
    let all = || (0..LOOKUPS).for_each(|_| assert!(ask(server, NAME, false).is_some()));
    internet.h1.namespace.inside(|| milliseconds(all)) * 1e3 / LOOKUPS as f64
}

/// The same for a lookup of both families by the C library.
fn of_library(internet: &Internet) -> f64 {
    let lookup = format!("socket.getaddrinfo('{NAME}', 443, type=socket.SOCK_STREAM)");
    let script =
        format!("import socket, timeit; {lookup}; print(timeit.timeit(lambda: {lookup}, number={LOOKUPS}))");
    let output = internet
        .files
        .command(&internet.h1.namespace, "python3")
        .args(["-c", &script])
        .output()
        .expect("python3");
    String::from_utf8_lossy(&output.stdout).trim().parse::<f64>().expect("seconds") * 1e6 / LOOKUPS as f64
}

/// Each pattern has a rule of its own, which is the most expensive form.
fn with_patterns(count: usize) -> Internet {
    let internet = Internet::closed();
    let rules: String = (0..count)
        .map(|number| format!("allow 443 --out --from h1 --to '*.{number}.example.org'\n"))
        .collect();
    let _ = internet.ctl_with("sync -f - --yes --now --wait", &rules).success();
    assert!(internet.learns(NAME));
    internet
}
