//! The files for the steps of `scaling` and `growth`.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use appliance_tests::testbed::object;

/// Writes all files. Each grows in proportion to `size`.
pub(super) fn write(directory: &Path, size: u32) {
    let rules = rules_file(5 * size);
    let files = [
        ("objects.yaml", objects(size, 1_000)),
        ("changed.yaml", objects(size, 11_000)),
        ("endpoints.yaml", (0..size).map(endpoint).collect()),
        ("tests.yaml", (0..size).map(policy_test).collect()),
        ("one.yaml", policy("one", "all()", 999)),
        ("list.txt", (0..50 * size).map(|number| format!("{}\n", address(0x3000_0000, number))).collect()),
        ("more.rules", format!("{rules}allow https --to all\n")),
        ("others.rules", rules_for_other_hosts(5 * size)),
        ("firewall.rules", rules),
        ("rules.v4", iptables(5 * size)),
        ("ipsets", ipset(50 * size)),
    ];
    for (name, text) in files {
        fs::write(directory.join(name), text).expect("write an input");
    }
}

/// Addresses that no shorter list of networks can replace.
pub(super) fn address(first: u32, number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(first + 3 * number)
}

/// Policies that each select a network set of their own.
fn objects(count: u32, first_port: u32) -> String {
    let mut text = String::new();
    for number in 0..count {
        let nets = format!("nets: [{}/32]", address(0x6440_0000, number));
        text += &object("GlobalNetworkSet", &format!("name: s{number}, labels: {{set: s{number}}}"), &nets);
        text += &policy(&format!("p{number}"), &format!("set == 's{number}'"), first_port + number);
    }
    text
}

fn policy(name: &str, source: &str, port: u32) -> String {
    let rule = format!(
        "{{action: Allow, protocol: TCP, source: {{selector: {source}}}, destination: {{ports: [{port}]}}}}"
    );
    let metadata = format!("name: {name}, labels: {{from: bench}}");
    object("GlobalNetworkPolicy", &metadata, &format!("selector: role == 'web', ingress: [{rule}]"))
}

fn endpoint(number: u32) -> String {
    let spec =
        format!("node: other{number}, interfaceName: eth0, expectedIPs: [{}]", address(0x0a00_0000, number));
    object("HostEndpoint", &format!("name: e{number}, labels: {{role: other}}"), &spec)
}

fn policy_test(number: u32) -> String {
    let (client, port) = (address(0x6440_0000, number), 1_000 + number);
    let case = format!(
        "{{from: {{nets: [{client}/32]}}, to: {{selector: role == 'web'}}, ports: [{port}], expect: Allow}}"
    );
    let test = object("PolicyTest", &format!("name: t{number}"), &format!("cases: [{case}]"));
    test.replace("projectcalico.org/v3", "appliance/v1")
}

pub(super) fn rules_file(lines: u32) -> String {
    let mut text = "protect --all --label role=web --ssh-port 22\n".to_owned();
    for number in 1..lines {
        let (port, client) = (10_000 + number, address(0x6440_0000, number));
        text += &match number % 10 {
            0 => format!("block {client}\n"),
            1 => format!("deny {port}/tcp --from {client} --to all\n"),
            _ => format!("allow {port}/tcp --from {client} --to role=web --comment 'ticket {number}'\n"),
        };
    }
    text
}

/// The same rules, but for hosts with another label. Blocks are for all hosts, so they are left out.
fn rules_for_other_hosts(lines: u32) -> String {
    let rules =
        rules_file(lines).replace("--to role=web", "--to role=db").replace("--to all", "--to role=db");

    rules.split_inclusive('\n').filter(|line| !line.starts_with("block")).collect()
}

/// Each port has five rules, which are far apart in the file. Every tenth port has a denial between two permissions.
pub(super) fn iptables(rules: u32) -> String {
    let ports = rules / 5;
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
    text + "COMMIT\n"
}

pub(super) fn ipset(entries: u32) -> String {
    let lines: String =
        (0..entries).map(|number| format!("add customers {}\n", address(0x6440_0000, number))).collect();
    format!("create customers hash:ip\n{lines}")
}
