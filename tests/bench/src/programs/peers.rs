//! Packets and new rules beside ufw and firewalld, and writes beside etcd. It draws the results into `target/peers.svg`.
//!
//! Arguments select sections: packets rules writes. Without arguments, all run.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use appliance_bench::appliance_cluster::ApplianceCluster;
use appliance_bench::cluster::BenchCluster;
use appliance_bench::datagrams::{self, CLIENT, OTHER_CLIENT, SERVER};
use appliance_bench::disk::{self, RECORD_BYTES};
use appliance_bench::etcd_cluster::Etcd;
use appliance_bench::load::{self, Round, Work};
use appliance_bench::plot::{self, OURS, Panel};
use appliance_bench::targets::{middle, milliseconds, print_at_least, print_heading, print_ratio, print_row};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;
use appliance_tests::other_firewalls::OtherFirewalls;
use appliance_tests::{ctl, prerequisites, tree};

const FIREWALLS: [&str; 3] = [OURS, "ufw", "firewalld"];

const OPEN_PORT: u16 = 443;
const CLOSED_PORT: u16 = 444;

const RULES: u32 = 1_000;
const NEW_RULES: u32 = 7;

const WRITE_ROUNDS: usize = 5;
const WRITE_ROUND: Duration = Duration::from_secs(2);
const CONNECTIONS: usize = 8;

pub(crate) fn run(arguments: &[String]) {
    let runs = |section: &str| arguments.is_empty() || arguments.iter().any(|word| word == section);
    let (lan, mut panels) = (Lan::new(), Vec::new());
    print_heading();
    if runs("packets") {
        panels.extend(packets(&[2, 3, 4].map(|number| lan.host(number))));
    }
    if runs("rules") {
        panels.push(new_rule(&[5, 6, 7].map(|number| lan.host(number))));
    }
    if runs("writes") {
        let hosts = [8, 9, 10, 11].map(|number| lan.host(number));
        panels.push(writes(&hosts[0], &[&hosts[1]]));
        panels.push(writes(&hosts[0], &[&hosts[1], &hosts[2], &hosts[3]]));
    }
    fs::write(tree::root().join("target/peers.svg"), plot::svg(&panels)).expect("write the plot");
}

/// Each firewall admits SSH and one port, and blocks one address. All other settings are its defaults.
fn packets(hosts: &[Host; 3]) -> Vec<Panel> {
    let clients = hosts.each_ref().map(|host| datagrams::client_of(&host.namespace));
    let node = Node::start(&hosts[0], "h1");
    ours(&node, &format!("protect --yes --ssh-port 22 --allow {OPEN_PORT}/udp"), "");
    ours(&node, &format!("block {OTHER_CLIENT} --wait"), "");
    let [ufw, firewalld] = [1, 2].map(|number| OtherFirewalls::install(&hosts[number].namespace, "nft"));
    let rules = format!(
        "ufw deny from {OTHER_CLIENT}; ufw allow 22/tcp; ufw allow {OPEN_PORT}/udp; ufw --force enable"
    );
    theirs(&ufw, &rules, "");
    let _daemon = firewalld.start_firewalld(&format!(
        r#"<zone><service name="ssh"/><port port="{OPEN_PORT}" protocol="udp"/>
           <rule family="ipv4"><source address="{OTHER_CLIENT}"/><drop/></rule></zone>"#
    ));

    let servers = hosts.each_ref().map(|host| listen(&host.namespace));
    for (client, server) in clients.iter().zip(&servers) {
        datagrams::socket(client, OTHER_CLIENT, OPEN_PORT).send(b"blocked").expect("a sent packet");
        assert!(server.recv(&mut [0; 16]).is_err(), "a firewall admits the blocked address");
    }
    let established =
        clients.iter().zip(&servers).map(|(client, server)| establish(client, server)).collect();
    let sockets =
        |source, port| clients.iter().map(|client| datagrams::socket(client, source, port)).collect();
    vec![
        compare_packets("a packet of an established connection", established, Some(1.03)),
        compare_packets("a packet to a closed port", sockets(CLIENT, CLOSED_PORT), Some(0.9)),
        compare_packets("a packet from a blocked address", sockets(OTHER_CLIENT, OPEN_PORT), None),
    ]
}

fn listen(server: &Namespace) -> UdpSocket {
    let socket = server.inside(|| UdpSocket::bind((SERVER, OPEN_PORT))).expect("a port");
    socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a time limit");
    socket
}

/// A socket of the client that has had a response.
fn establish(client: &Namespace, server: &UdpSocket) -> UdpSocket {
    let socket = datagrams::socket(client, CLIENT, OPEN_PORT);
    socket.send(b"request").expect("a sent request");
    let (_, address) = server.recv_from(&mut [0; 16]).expect("the firewall admits the port");
    server.send_to(b"response", address).expect("a sent response");
    socket
}

fn compare_packets(title: &str, sockets: Vec<UdpSocket>, of_ufw: Option<f64>) -> Panel {
    compare_times(title, "ns, less is better", &datagrams::nanoseconds(&sockets), of_ufw)
}

/// `times` has the order of [`FIREWALLS`].
fn compare_times(title: &str, unit: &'static str, times: &[f64], of_ufw: Option<f64>) -> Panel {
    print_row(&format!("{title}, {unit}"), times[0], of_ufw.map(|ratio| (ratio * times[1]).round()));
    print_ratio(FIREWALLS[1], times[1], times[0]);
    print_ratio(FIREWALLS[2], times[2], times[0]);
    Panel { title: title.to_owned(), unit, bars: FIREWALLS.into_iter().zip(times.iter().copied()).collect() }
}

/// The time of the commands after which one more rule is in force, and stays after a reboot.
fn new_rule(hosts: &[Host; 3]) -> Panel {
    let rule = |number: u32| (10_000 + number, Ipv4Addr::from_bits(0x6440_0000 + 3 * number));
    let all = |text: fn(u32, Ipv4Addr) -> String| -> String {
        (0..RULES).map(rule).map(|(port, client)| text(port, client)).collect()
    };

    let node = Node::start(&hosts[0], "h1");
    let lines = all(|port, client| format!("allow {port}/tcp --from {client} --to all\n"));
    ours(&node, "sync -f - --yes --wait", &format!("protect --all --ssh-port 22\n{lines}"));
    let [ufw, firewalld] = [1, 2].map(|number| OtherFirewalls::install(&hosts[number].namespace, "nft"));
    // A command for each rule would take minutes, so they go into the file of ufw.
    let tuples = all(|port, client| {
        format!(
            "### tuple ### allow tcp {port} 0.0.0.0/0 any {client} in\n-A ufw-user-input -p tcp --dport {port} -s {client} -j ACCEPT\n"
        )
    });
    theirs(
        &ufw,
        "cat >/run/rules; sed -i '/^### RULES/r /run/rules' /etc/ufw/user.rules; ufw --force enable",
        &tuples,
    );
    let rich_rules = all(|port, client| {
        format!(
            r#"<rule family="ipv4"><source address="{client}"/><port port="{port}" protocol="tcp"/><accept/></rule>"#
        )
    });
    let _daemon = firewalld.start_firewalld(&format!("<zone>{rich_rules}</zone>"));

    let mut times = [Vec::new(), Vec::new(), Vec::new()];
    for (port, client) in (RULES..RULES + NEW_RULES).map(rule) {
        let add = format!(
            "--add-rich-rule 'rule family=ipv4 source address={client} port port={port} protocol=tcp accept'"
        );
        times[0].push(ours(&node, &format!("allow {port}/tcp --from {client} --to all --wait"), ""));
        times[1].push(theirs(&ufw, &format!("ufw allow proto tcp from {client} to any port {port}"), ""));
        times[2].push(theirs(&firewalld, &format!("firewall-cmd {add}; firewall-cmd --permanent {add}"), ""));
    }
    for host in hosts {
        let listed = host
            .namespace
            .shell("nft list ruleset 2>/dev/null | grep 'saddr 100[.]64[.]' | grep -c 'dport 1[01]'");
        assert_eq!(
            listed.trim(),
            (RULES + NEW_RULES).to_string(),
            "the rules in the kernel of {}",
            host.ipv4
        );
    }
    compare_times("adding a rule to 1,000", "ms, less is better", &times.map(middle), None)
}

/// Runs `ctl`, and returns its time in milliseconds.
fn ours(node: &Node, line: &str, input: &str) -> f64 {
    milliseconds(|| drop(node.ctl_with(&line.split(' ').collect::<Vec<_>>(), input).success()))
}

/// Runs a script, and returns its time in milliseconds.
fn theirs(host: &OtherFirewalls, script: &str, input: &str) -> f64 {
    milliseconds(|| drop(ctl::run(&mut host.command(script), input).success()))
}

/// Durable writes at the leader, with TLS and authentication. The panel has the most clients.
fn writes(client: &Host, hosts: &[&Host]) -> Panel {
    let directory = tempfile::Builder::new().prefix("bench-").tempdir().expect("a directory");
    let places: Vec<_> = hosts.iter().map(|host| (Arc::clone(&host.namespace), host.ipv4)).collect();
    let etcd = Etcd::start(&prerequisites::tool("usr/bin/etcd"), &places, directory.path(), &[]);
    let cluster = ApplianceCluster::form(hosts, &[]);
    let members = if hosts.len() == 1 { "1 member".to_owned() } else { format!("{} members", hosts.len()) };
    print_row("syncs of the disk, in a second", disk::syncs_per_second(directory.path(), WRITE_ROUND), None);
    let [.., most] = [1, 16, 64].map(|clients| {
        let [ours, theirs] = client.namespace.inside(|| {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
            runtime.expect("a runtime").block_on(write_in_turns(clients, &cluster, &etcd))
        });
        assert_eq!((ours.failed, theirs.failed), (0, 0), "failed writes");
        let title = format!("writes of {clients} clients, {members}");
        // With one client, both programs mostly wait for the disk.
        let factor = if clients == 1 { 1.1 } else { 1.5 };
        print_at_least(&format!("{title}, in a second"), ours.rate, (factor * theirs.rate).round());
        print_ratio("etcd", theirs.rate, ours.rate);
        let [ours_p99, their_p99] = [ours.p99, theirs.p99].map(|time| time.as_secs_f64() * 1e3);
        print_row("  their 99th percentile, ms", ours_p99, Some((100.0 * their_p99).round() / 100.0));
        Panel {
            title,
            unit: "in a second, more is better",
            bars: vec![(OURS, ours.rate), ("etcd", theirs.rate)],
        }
    });
    most
}

async fn write_in_turns(clients: usize, cluster: &ApplianceCluster, etcd: &Etcd) -> [Round; 2] {
    let connections = CONNECTIONS.min(clients);
    let ours = cluster.clients(&[cluster.leader()], connections, RECORD_BYTES).await;
    let theirs = etcd.clients(&[etcd.leader()], connections, RECORD_BYTES).await;
    let numbers = Arc::new(AtomicU64::new(clients as u64 * 10_000_000));
    let (mut of_ours, mut of_etcd) = (Vec::new(), Vec::new());
    for _ in 0..WRITE_ROUNDS {
        of_ours.push(
            load::run(Arc::clone(&ours), Work::Write, clients, WRITE_ROUND, Arc::clone(&numbers)).await,
        );
        of_etcd.push(
            load::run(Arc::clone(&theirs), Work::Write, clients, WRITE_ROUND, Arc::clone(&numbers)).await,
        );
    }
    [load::median(of_ours), load::median(of_etcd)]
}
