//! Measures a cluster of hundreds of hosts, and prints each value with its target.
//!
//! All hosts share the cores and the disk of this machine. `--nodes COUNT` sets the number of hosts (default 250),
//! `--no-enforce` starts them without enforcement, and `--restricted` makes the replicas restricted hosts. With `--one-by-one`, they
//! join one after the other, and nothing else is measured. `--protect` measures only `protect --all` and `drops`.
//!
//! `--prefer-group` gives the Raft group a higher priority, as if it had machines of its own. That shows which elections come only from
//! the shared cores.
//!
//! The last part compares `protect --all` on all hosts with that on a tenth of them, beside the newest release or the binary of
//! `--baseline PATH`. `--growth` runs only this part. With `--no-report-addresses`, the command makes a single revision, which shows what
//! the revisions of the hosts cost.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use appliance_bench::fleet::{Fleet, JOINS_MAX, Roles, Usage};
use appliance_bench::targets::{self, median, print_heading, print_ratio, print_row, release};
use appliance_tests::api::Api;
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use appliance_tests::sets::{self, SETS};
use serde_json::{Value, json};

/// The default number of hosts.
const NODES: u16 = 250;

/// Upper limit for the time of `protect --all` with ten times the hosts.
const PROTECT_GROWTH_MAX: f64 = 12.0;

/// The hosts save their rulesets within this time after a change, which can starve the voters too.
const SAVE_TIME: Duration = Duration::from_secs(10);

/// The store counts as idle after this time without a new revision.
const QUIET: Duration = Duration::from_secs(3);

/// The time limit for the store to become idle.
const QUIET_TIMEOUT: Duration = Duration::from_secs(120);

/// After the last join, connections and certificates change for some time.
const SETTLE: Duration = Duration::from_secs(15);

/// The duration of the idle measurement.
const IDLE: Duration = Duration::from_secs(30);

/// The number of policy changes.
const CHANGES: u64 = 100;

/// The time between two policy changes.
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);

/// The time limit for a policy change to reach all nodes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time limit for replicas to follow another member.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the set that each policy change replaces.
const SET: &str = "bench-fleet";

/// Different warnings to print.
const WARNINGS: usize = 10;

/// A node has received a policy change.
struct Received {
    change: u64,
    at: Instant,
}

/// What one `protect --all --wait` has cost.
struct Protection {
    seconds: f64,
    /// The average CPU time of a node until the command has ended.
    host_milliseconds: f64,
    revisions: f64,
    elections: f64,
}

struct Options {
    nodes: u16,
    enforces: bool,
    restricted: bool,
    /// The nodes that join at the same time.
    at_once: usize,
    only_protect: bool,
    only_growth: bool,
    prefers_group: bool,
    reports_addresses: bool,
    baseline: Option<PathBuf>,
}

pub(crate) fn run(arguments: &[String]) {
    if let Err(error) = options(arguments).and_then(|options| run_with(&options)) {
        panic!("{error}");
    }
}

fn options(arguments: &[String]) -> Result<Options, String> {
    let mut options = Options {
        nodes: NODES,
        enforces: true,
        restricted: false,
        at_once: JOINS_MAX,
        only_protect: false,
        only_growth: false,
        prefers_group: false,
        reports_addresses: true,
        baseline: None,
    };
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--nodes" => {
                let count = words.next().and_then(|count| count.parse().ok());
                options.nodes =
                    count.filter(|count| (10..=1_000).contains(count)).ok_or("--nodes needs 10 to 1000")?;
            }
            "--restricted" => options.restricted = true,
            "--one-by-one" => options.at_once = 1,
            "--protect" => options.only_protect = true,
            "--growth" => options.only_growth = true,
            "--baseline" => options.baseline = Some(words.next().ok_or("--baseline needs a path")?.into()),
            "--no-report-addresses" => options.reports_addresses = false,
            "--prefer-group" => options.prefers_group = true,
            "--no-enforce" => options.enforces = false,
            _ => {
                return Err(format!(
                    "unknown argument {word}; known are --baseline PATH, --growth, --nodes COUNT, --no-enforce, --no-report-addresses, \
                     --one-by-one, --prefer-group, --protect and --restricted"
                ));
            }
        }
    }
    Ok(options)
}

fn run_with(options: &Options) -> Result<(), String> {
    if !options.only_growth {
        one_fleet(options)?;
    }

    let is_whole_run = options.enforces && options.at_once > 1 && !options.only_protect;
    if options.only_growth || is_whole_run { protect_growth(options) } else { Ok(()) }
}

fn prepare(size: u16, options: &Options) -> Fleet {
    let flags = [("--no-enforce", options.enforces), ("--no-report-addresses", options.reports_addresses)];

    Fleet::prepare(size, &Vec::from_iter(flags.iter().filter(|(_, is_on)| !is_on).map(|(flag, _)| *flag)))
}

fn one_fleet(options: &Options) -> Result<(), String> {
    let start = Instant::now();
    let mut fleet = prepare(options.nodes, options);
    println!("created {} hosts in {:.0?}\n", options.nodes, start.elapsed());
    print_heading();
    let result = measure(&mut fleet, options);
    print_warnings(&fleet);
    result
}

fn measure(
    fleet: &mut Fleet,
    &Options { enforces, restricted, at_once, only_protect, prefers_group, .. }: &Options,
) -> Result<(), String> {
    let start = Instant::now();
    fleet.start(restricted, at_once)?;
    print_row("all nodes have joined, s", start.elapsed().as_secs_f64(), Some(60.0));
    if at_once == 1 {
        return Ok(());
    }
    wait_quiet(fleet);
    thread::sleep(SETTLE);
    let roles = fleet.roles(0)?;
    if prefers_group {
        roles.group.iter().for_each(|number| fleet.prefer(*number));
    }
    if only_protect {
        drops(fleet);
        return Ok(());
    }
    println!("{} hosts are in the Raft group, {} are replicas", roles.group.len(), roles.replicas.len());
    let idle = idle(fleet, &roles);
    memory(fleet, &roles);
    policy_changes(fleet, &roles, idle)?;
    // An older commit may lack the command.
    if enforces && fleet.nodes[0].ctl(&["drops", "--help"]).code == 0 {
        drops(fleet);
    }

    wait_quiet(fleet);
    lost_member(fleet, restricted)
}

/// Each host has denied packets to ten ports.
fn drops(fleet: &Fleet) {
    let (node, client) = (&fleet.nodes[0], fleet.lan.host(2_000));
    let socket = client.namespace.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    let ask = || node.ctl(&["drops", "-o", "json"]);
    let silent = |answer: &str| {
        let answer: Value = serde_json::from_str(answer).expect("JSON");
        fleet.nodes.len() as f64 - answer["hosts"].as_f64().unwrap_or(0.0)
    };
    let term = || fleet.revision_and_term().1;
    let (term_before, start) = (term(), Instant::now());
    let _ = node.ctl(&["protect", "--all", "--yes", "--ssh-port", "22", "--wait"]).success();
    print_row("protect --all --wait, s", start.elapsed().as_secs_f64(), None);
    for (host, port) in fleet.hosts.iter().flat_map(|host| (9_000..9_010).map(move |port| (host, port))) {
        socket.send_to(b"x", (host.ipv4, port)).expect("a sent packet");
    }
    // For its first answer, each host reads the policy. All do that at once, on the cores of one machine.
    loop {
        let answer = ask();
        if answer.code == 0 && silent(&answer.out) == 0.0 {
            break;
        }
        assert!(start.elapsed() < QUIET_TIMEOUT, "not all hosts answer: {}", answer.err);
    }
    print_row("from protect --all until all hosts answer, s", start.elapsed().as_secs_f64(), None);
    wait_quiet(fleet);
    print_row("elections in that time", term() - term_before, Some(0.0));
    let mut most = 0.0;
    let time = median(|_| targets::milliseconds(|| most = silent(&ask().out).max(most)));
    print_row("ctl drops of all hosts, ms", time, Some(2_000.0));
    print_row("hosts without an answer, in the worst round", most, Some(0.0));
}

/// Compares `protect --all` on two sizes of fleets, for this version and for the baseline.
fn protect_growth(options: &Options) -> Result<(), String> {
    let ours = prerequisites::appliance();
    let released = options.baseline.clone().unwrap_or_else(release);
    let row = |name: &str, ours: f64, released: f64, target| {
        print_row(name, ours, target);
        print_ratio("the release", released, ours);
    };

    println!();
    print_heading();
    let mut seconds = Vec::new();
    for size in [options.nodes / 10, options.nodes] {
        let new = protect_all(&ours, size, options)?;
        let old = protect_all(&released, size, options)?;

        row(&format!("protect --all --wait on {size} hosts, s"), new.seconds, old.seconds, None);
        row("CPU of each host meanwhile, ms", new.host_milliseconds, old.host_milliseconds, None);
        row("revisions", new.revisions, old.revisions, None);
        row("elections", new.elections, old.elections, Some(0.0));
        seconds.push((new.seconds, old.seconds));
    }

    let (few, many) = (seconds[0], seconds[1]);
    row(
        "protect --all on ten times the hosts, ratio",
        many.0 / few.0,
        many.1 / few.1,
        Some(PROTECT_GROWTH_MAX),
    );
    Ok(())
}

/// Starts a fleet with this binary, and protects all its hosts.
fn protect_all(binary: &Path, size: u16, options: &Options) -> Result<Protection, String> {
    let mut fleet = prepare(size, options);
    fleet.nodes.iter_mut().for_each(|node| node.set_binary(binary));
    fleet.start(options.restricted, options.at_once)?;
    wait_quiet(&fleet);
    thread::sleep(SETTLE);
    if options.prefers_group {
        fleet.roles(0)?.group.iter().for_each(|number| fleet.prefer(*number));
    }

    let cpu = || (0..fleet.nodes.len()).map(|number| fleet.usage(number).cpu).sum::<Duration>();
    let (revision_before, term_before) = fleet.revision_and_term();
    let cpu_before = cpu();

    let start = Instant::now();
    let command = ["protect", "--all", "--yes", "--ssh-port", "22", "--wait", "--timeout", "5m"];
    let output = fleet.nodes[0].ctl_of(binary, &command, "");
    let seconds = start.elapsed().as_secs_f64();
    let host_milliseconds = milliseconds(cpu().saturating_sub(cpu_before)) / f64::from(size);
    if output.code != 0 {
        return Err(format!(
            "protect --all on {size} hosts with {} failed: {}",
            binary.display(),
            output.err
        ));
    }

    thread::sleep(SAVE_TIME);
    wait_quiet(&fleet);
    let (revision, term) = fleet.revision_and_term();
    Ok(Protection {
        seconds,
        host_milliseconds,
        revisions: revision - revision_before,
        elections: term - term_before,
    })
}

/// Measures the idle cluster. Returns the CPU time that the Raft group uses in one second.
fn idle(fleet: &Fleet, roles: &Roles) -> Duration {
    let usage =
        |numbers: &[usize]| -> Vec<Usage> { numbers.iter().map(|number| fleet.usage(*number)).collect() };
    let (start, group, replicas) = (Instant::now(), usage(&roles.group), usage(&roles.replicas));
    thread::sleep(IDLE);
    let since = |before: Vec<Usage>, numbers: &[usize]| -> Vec<Usage> {
        usage(numbers).into_iter().zip(before).map(|(after, before)| after - before).collect()
    };
    let (group, replicas) = (since(group, &roles.group), since(replicas, &roles.replicas));
    let seconds = start.elapsed().as_secs_f64();
    let cpu = |usages: &[Usage]| usages.iter().map(|usage| usage.cpu).sum::<Duration>().div_f64(seconds);
    let (of_group, of_replicas) = (cpu(&group), cpu(&replicas));
    print_row(
        "idle: CPU of all nodes, % of a core",
        (of_group + of_replicas).as_secs_f64() * 100.0,
        Some(25.0),
    );
    print_row("idle: CPU of the Raft group, % of a core", of_group.as_secs_f64() * 100.0, None);

    let mut traffic: Vec<u64> = replicas.iter().map(|usage| usage.received + usage.sent).collect();
    traffic.sort_unstable();
    let (median, highest) = (traffic[traffic.len() / 2], traffic[traffic.len() - 1]);
    print_row("idle: traffic of a replica, median, bytes/s", median as f64 / seconds, Some(100.0));
    print_row("idle: traffic of a replica, highest, bytes/s", highest as f64 / seconds, Some(100.0));
    // What replicas send, members receive. The rest of what members receive is from other members.
    let received: u64 = group.iter().map(|usage| usage.received).sum();
    let sent: u64 = replicas.iter().map(|usage| usage.sent).sum();
    let within_group = received.saturating_sub(sent) as f64 / seconds;
    print_row("idle: traffic within the Raft group, kB/s", within_group / 1e3, Some(45.0));
    of_group
}

/// Members and replicas have the same data. So the difference is the memory for Raft and for the connected replicas.
fn memory(fleet: &Fleet, roles: &Roles) {
    let average = |numbers: &[usize]| {
        let sum: u64 = numbers.iter().map(|number| fleet.memory(*number)).sum();
        sum as f64 / numbers.len().max(1) as f64
    };
    let (member, replica) = (average(&roles.group), average(&roles.replicas));
    print_row("memory of a replica, MB", replica / 1e6, None);
    print_row("memory of a member, MB", member / 1e6, None);
}

/// Changes a set through one replica, while all nodes watch it.
fn policy_changes(fleet: &Fleet, roles: &Roles, idle: Duration) -> Result<(), String> {
    // A restricted replica cannot write.
    let follower = roles.group.iter().find(|number| Some(**number) != roles.leader);
    let writer = Api::new(fleet.nodes[*follower.ok_or("no follower")?].socket());
    write(&writer, "POST", SETS, 0)?;
    let (events, received) = mpsc::channel();
    for node in &fleet.nodes {
        let (node, events) = (Api::new(node.socket()).with_timeout(CHANGE_TIMEOUT), events.clone());
        thread::spawn(move || watch(&node, &events));
    }
    wait_received(&received, 0, fleet.nodes.len())?;
    wait_quiet(fleet);

    let cpu = || roles.group.iter().map(|number| fleet.usage(*number).cpu).sum::<Duration>();
    let (start, before) = (Instant::now(), cpu());
    let mut times = Vec::new();
    for change in 1..=CHANGES {
        let sent = Instant::now();
        write(&writer, "PATCH", &format!("{SETS}/{SET}"), change)?;
        times.push(wait_received(&received, change, fleet.nodes.len())? - sent);
        thread::sleep(CHANGE_INTERVAL.saturating_sub(sent.elapsed()));
    }
    let cpu = cpu().saturating_sub(before + idle.mul_f64(start.elapsed().as_secs_f64()));
    times.sort_unstable();
    print_row(
        "policy change: median until all nodes have it, ms",
        milliseconds(times[times.len() / 2]),
        None,
    );
    print_row("policy change: longest time, ms", milliseconds(times[times.len() - 1]), None);
    let each = cpu.as_secs_f64() * 1e6 / CHANGES as f64 / roles.replicas.len() as f64;
    print_row("policy change: CPU of the Raft group for each replica, µs", each, Some(50.0));
    Ok(())
}

fn write(api: &Api, method: &str, path: &str, change: u64) -> Result<(), String> {
    let set = sets::object(SET, None, change, &[format!("10.1.{change}.0/24")]);
    match api.ask(method, path, Some(&set)) {
        Ok(answer) if answer.status < 300 => Ok(()),
        answer => Err(format!("policy change {change} failed: {answer:?}")),
    }
}

/// Reports each change that this node receives, until the last one.
fn watch(node: &Api, events: &Sender<Received>) {
    let mut changes = match node.watch(&format!("{SETS}?watch=1")) {
        Ok(changes) => changes,
        Err(error) => return println!("a node does not start a watch: {error}"),
    };
    while let Some(event) = changes.next_event() {
        let at = Instant::now();
        let content = event["object"]["metadata"]["annotations"]["content"].as_str();
        let Some(change) = content.and_then(|content| content.parse().ok()) else { continue };
        if events.send(Received { change, at }).is_err() || change == CHANGES {
            return;
        }
    }
}

/// Waits until all nodes have received a change. Returns the time at which the last one received it.
fn wait_received(received: &Receiver<Received>, change: u64, nodes: usize) -> Result<Instant, String> {
    let mut last = None;
    for count in 0..nodes {
        let missing = |_| format!("only {count} of {nodes} nodes have received policy change {change}");
        let next = received.recv_timeout(CHANGE_TIMEOUT).map_err(missing)?;
        last = last.max((next.change == change).then_some(next.at));
    }
    last.ok_or_else(|| "there are no nodes".to_owned())
}

/// Kills a follower that has replicas, and sends a request through each of them.
fn lost_member(fleet: &mut Fleet, restricted: bool) -> Result<(), String> {
    let roles = fleet.roles(0)?;
    let mut followers: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for replica in &roles.replicas {
        if let Some(source) = fleet.source(*replica) {
            followers.entry(source).or_default().push(*replica);
        }
    }
    for (id, replicas) in &followers {
        let memory = roles.numbers.get(id).map_or(0, |number| fleet.memory(*number));
        println!("member {id} has {} replicas and uses {:.1} MB", replicas.len(), memory as f64 / 1e6);
    }
    let is_leader = |id: &String| roles.numbers.get(id).copied() == roles.leader;
    let lost =
        followers.into_iter().filter(|(id, _)| !is_leader(id)).max_by_key(|(_, replicas)| replicas.len());
    let (lost, replicas) = lost.ok_or("no follower has replicas")?;
    let number = *roles.numbers.get(&lost).ok_or("a replica follows an unknown member")?;

    fleet.nodes[number].kill();
    let start = Instant::now();
    let writes: Vec<_> = replicas
        .iter()
        .map(|replica| request_through(&fleet.nodes[*replica], *replica, restricted))
        .collect();
    let follows = |replica: &usize| fleet.source(*replica).is_some_and(|source| source != lost);
    while !replicas.iter().all(follows) {
        if start.elapsed() >= FOLLOW_TIMEOUT {
            return Err(format!("not all {} replicas of a lost member follow another one", replicas.len()));
        }
        thread::sleep(Duration::from_millis(50));
    }
    print_row("lost member: its replicas follow another one, s", start.elapsed().as_secs_f64(), Some(10.0));
    let answers: Vec<_> = writes.into_iter().filter_map(|write| write.join().ok()).collect();
    let failed: Vec<&String> = answers.iter().filter_map(|(answer, _)| answer.as_ref().err()).collect();
    print_row("lost member: failed requests through its replicas", failed.len() as f64, Some(0.0));
    let longest = answers.iter().map(|(_, time)| *time).max().unwrap_or_default();
    print_row("lost member: longest request, s", longest.as_secs_f64(), None);
    if let Some(reason) = failed.first() {
        println!("a failed request: {reason}");
    }
    Ok(())
}

/// Writes a set through a node, and returns the time that it took. A restricted node reads instead, which needs the leader too.
fn request_through(
    node: &Node,
    number: usize,
    restricted: bool,
) -> thread::JoinHandle<(Result<(), String>, Duration)> {
    let api = Api::new(node.socket());
    let set = json!({
        "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet",
        "metadata": {"name": format!("lost-member-{number}")}
    });
    thread::spawn(move || {
        let start = Instant::now();
        let answer = if restricted { api.ask("GET", SETS, None) } else { api.ask("POST", SETS, Some(&set)) };
        let result = match answer {
            Ok(answer) if answer.status < 300 => Ok(()),
            answer => Err(format!("through h{}: {answer:?}", number + 1)),
        };
        (result, start.elapsed())
    })
}

/// Waits until the store has no new revisions.
fn wait_quiet(fleet: &Fleet) {
    let api = Api::new(fleet.nodes[0].socket());
    let revision = || api.metric("appliance_store_revision").ok().flatten();
    let (start, mut last, mut since) = (Instant::now(), revision(), Instant::now());
    while since.elapsed() < QUIET {
        if start.elapsed() >= QUIET_TIMEOUT {
            println!("the nodes still write after {QUIET_TIMEOUT:?} without a policy change");
            return;
        }
        thread::sleep(Duration::from_millis(250));
        let now = revision();
        if now != last {
            (last, since) = (now, Instant::now());
        }
    }
}

/// Prints the most frequent warnings and errors in the logs of all nodes.
fn print_warnings(fleet: &Fleet) {
    let mut warnings: BTreeMap<String, (usize, String)> = BTreeMap::new();
    for log in fleet.nodes.iter().map(Node::log) {
        for line in log.lines().filter(|line| line.contains(" WARN ") || line.contains("ERROR ")) {
            // Lines that differ only in words with digits, such as times, addresses and ids, are the same warning.
            let words = line.split_whitespace().filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
            let words: Vec<&str> = words.collect();
            warnings.entry(words.join(" ")).or_insert_with(|| (0, line.to_owned())).0 += 1;
        }
    }
    let mut warnings: Vec<(usize, String)> = warnings.into_values().collect();
    warnings.sort_unstable_by(|a, b| b.cmp(a));
    println!("\nwarnings and errors in the logs: {}", warnings.iter().map(|(count, _)| count).sum::<usize>());
    for (count, line) in warnings.iter().take(WARNINGS) {
        println!("{count:>6} × {line}");
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
