//! Thousands of light replicas on three members.
//!
//! The replicas have real certificates and connections, but no store and no enforcement. All of them are on one host, as behind one
//! NAT address. `--replicas COUNT` sets their number (default 5000).

use std::thread;
use std::time::{Duration, Instant};

use appliance_bench::appliance_cluster::ApplianceCluster;
use appliance_bench::light_replicas::{LightReplicas, acknowledged, join};
use appliance_bench::targets::{print_heading, print_row};
use appliance_consensus::transport::Addresses;
use appliance_consensus::transport::light_replica::LightReplica;
use appliance_tests::api::Api;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::process;
use appliance_tests::sets::{self, SETS};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;

/// The default number of replicas.
const REPLICAS: usize = 5_000;

/// The number of policy changes.
const CHANGES: u32 = 10;

/// The time limit for each step.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The time between two policy changes while the CPU time is measured. It is enough for all reports.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// After this time without a change, the cluster is idle.
const SETTLE: Duration = Duration::from_secs(5);

/// The name of the set that each policy change replaces.
const SET: &str = "bench-replicas";

pub(crate) fn run(arguments: &[String]) {
    let count = match arguments {
        [] => Some(REPLICAS),
        [flag, count] if flag == "--replicas" => {
            count.parse().ok().filter(|count| (10..=15_000).contains(count))
        }
        _ => None,
    };
    let count = count.expect("the only argument is --replicas COUNT, from 10 to 15000");
    if let Err(error) = run_with(count) {
        panic!("{error}");
    }
}

fn run_with(count: usize) -> Result<(), String> {
    // Each replica needs a file descriptor here, and one on its member.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .map_err(|error| error.to_string())?;
    let lan = Lan::new();
    let hosts: Vec<Host> = (2..5).map(|number| lan.host(number)).collect();
    let clients = lan.host(9);
    let mut members = ApplianceCluster::form(&hosts.iter().collect::<Vec<_>>(), &[]);
    println!("{count} light replicas on three members\n");
    print_heading();
    clients.namespace.inside(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let _context = runtime.enter();
        measure(&mut members, &hosts, count)
    })
}

fn measure(members: &mut ApplianceCluster, hosts: &[Host], count: usize) -> Result<(), String> {
    let leader = members.leader();
    let api = Api::new(members.nodes[leader].socket()).with_timeout(TIMEOUT);
    let start = Instant::now();
    let token = members.nodes[leader].ctl(&["token", "create"]).success();
    let token = token.split_whitespace().find(|word| word.starts_with("at1.")).ok_or("no token")?;
    let joined = join(&api, token, count)?;
    print_row("all have joined, s", start.elapsed().as_secs_f64(), None);

    thread::sleep(SETTLE);
    let memory = |members: &ApplianceCluster| -> u64 {
        members.nodes.iter().filter_map(|node| node.pid()).map(process::rss).sum()
    };
    let before = memory(members);
    let status = status(&api)?;
    let (addresses, applied) = group(&status).ok_or("the status has no members")?;
    let mut replicas = LightReplicas::connect(joined, &addresses, applied);
    let time = replicas.wait("follow a member", TIMEOUT, |replica| replica.source().is_some())?;
    print_row("all are connected at once from one address, s", time.as_secs_f64(), None);
    wait_idle(&mut replicas)?;
    let each = memory(members).saturating_sub(before) as f64 / count as f64 / 1e3;
    print_row("memory of a member for each replica, kB", each, Some(40.0));

    let mut times = Vec::new();
    for change in 0..CHANGES {
        times.push(change_policy(&api, &mut replicas, change, count)?);
        thread::sleep(Duration::from_millis(200));
    }
    times.sort_unstable();
    let median = times[times.len() / 2].as_secs_f64() * 1e3;
    print_row("policy change: all have acknowledged it, median, ms", median, Some(1_000.0));
    let each = cpu_of_changes(members, &api, &mut replicas)?.as_secs_f64() * 1e6 / count as f64;
    print_row("policy change: CPU of all members for each replica, µs", each, Some(50.0));

    let term = status["term"].clone();
    let lost = (0..members.nodes.len()).find(|number| *number != leader).ok_or("there is no follower")?;
    let id = member_id(&status, lost).ok_or("the status does not name the follower")?;
    let of_lost = replicas.sources().get(&id).copied().unwrap_or(0);
    members.nodes[lost].kill();
    let time = wait_left(&mut replicas, id)?;
    print_row(
        &format!("killed member: its {of_lost} replicas follow another, s"),
        time.as_secs_f64(),
        Some(10.0),
    );
    change_policy(&api, &mut replicas, 2 * CHANGES, count)?;

    members.nodes[lost].spawn();
    wait_idle(&mut replicas)?;
    let other =
        (0..members.nodes.len()).find(|number| ![leader, lost].contains(number)).ok_or("no follower")?;
    let id = member_id(&status, other).ok_or("the status does not name the follower")?;
    let of_lost = replicas.sources().get(&id).copied().unwrap_or(0);
    hosts[other].namespace.ip(&["link", "set", "eth0", "down"]);
    let time = wait_left(&mut replicas, id)?;
    print_row(
        &format!("dropped packets: its {of_lost} replicas follow another, s"),
        time.as_secs_f64(),
        Some(30.0),
    );
    // The others may have elected a new leader.
    let leader = members.leader();
    let api = Api::new(members.nodes[leader].socket()).with_timeout(TIMEOUT);
    change_policy(&api, &mut replicas, 2 * CHANGES + 1, count)?;

    let elections = self::status(&api)?["term"].as_f64().unwrap_or(0.0) - term.as_f64().unwrap_or(0.0);
    print_row("elections after both failures", elections, Some(0.0));
    print_row("snapshots that replicas have received", replicas.snapshots() as f64, Some(0.0));
    Ok(())
}

/// Waits until the replicas of a lost member follow another one.
fn wait_left(replicas: &mut LightReplicas, lost: u64) -> Result<Duration, String> {
    let follows_another = |replica: &LightReplica| replica.source().is_some_and(|source| source != lost);
    replicas.wait("follow another member", TIMEOUT, follows_another)
}

/// Writes a set, and returns the time until the leader has the reports of all replicas about it.
fn change_policy(
    api: &Api,
    replicas: &mut LightReplicas,
    change: u32,
    count: usize,
) -> Result<Duration, String> {
    let start = Instant::now();
    let before = replicas.newest();
    write(api, change)?;
    replicas.wait("have the policy change", TIMEOUT, |replica| replica.applied() > before)?;
    let applied = before + 1;
    while acknowledged(api, applied) < count {
        replicas.process()?;
        if start.elapsed() > TIMEOUT {
            return Err(format!(
                "{} of {count} replicas have acknowledged {applied}",
                acknowledged(api, applied)
            ));
        }
    }
    Ok(start.elapsed())
}

/// Writes the set of a policy change.
fn write(api: &Api, change: u32) -> Result<(), String> {
    let set = sets::object(SET, None, change.into(), &[format!("10.1.{change}.0/24")]);
    let (method, path) =
        if change == 0 { ("POST", SETS.to_owned()) } else { ("PATCH", format!("{SETS}/{SET}")) };
    match api.ask(method, &path, Some(&set)) {
        Ok(answer) if answer.status < 300 => Ok(()),
        answer => Err(format!("policy change {change} failed: {answer:?}")),
    }
}

/// The CPU time that all members together use for one policy change, without what they use when idle.
fn cpu_of_changes(
    members: &ApplianceCluster,
    api: &Api,
    replicas: &mut LightReplicas,
) -> Result<Duration, String> {
    let cpu = || members.nodes.iter().filter_map(|node| node.pid()).map(process::cpu).sum::<Duration>();
    wait_idle(replicas)?;
    let start = cpu();
    replicas.process_for(CHANGE_INTERVAL * CHANGES)?;
    let idle = cpu() - start;
    for change in CHANGES..2 * CHANGES {
        write(api, change)?;
        replicas.process_for(CHANGE_INTERVAL)?;
    }
    Ok((cpu() - start).saturating_sub(idle * 2) / CHANGES)
}

/// Processes what arrives until nothing has arrived for some time.
fn wait_idle(replicas: &mut LightReplicas) -> Result<(), String> {
    let (mut newest, mut since) = (replicas.newest(), Instant::now());
    while since.elapsed() < SETTLE {
        replicas.process()?;
        if replicas.newest() != newest {
            (newest, since) = (replicas.newest(), Instant::now());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn status(api: &Api) -> Result<Value, String> {
    Ok(api.ask("GET", "/cluster/status", None).map_err(|error| error.to_string())?.body)
}

/// The addresses of the Raft group, and the last entry that the answering member has applied.
fn group(status: &Value) -> Option<(Addresses, u64)> {
    let members = status["members"].as_array()?;
    let own = members.iter().find(|member| member["id"] == status["node"])?;
    let addresses = members.iter().filter(|member| member["role"] != "replica").filter_map(|member| {
        let peers = member["peer"].as_array()?.iter().filter_map(|peer| peer.as_str().map(str::to_owned));
        Some((id(member)?, peers.collect()))
    });
    Some((addresses.collect(), own["applied"].as_u64()?))
}

/// The member id of a node.
fn member_id(status: &Value, node: usize) -> Option<u64> {
    let name = format!("h{}", node + 1);
    id(status["members"].as_array()?.iter().find(|member| member["name"] == name.as_str())?)
}

fn id(member: &Value) -> Option<u64> {
    u64::from_str_radix(member["id"].as_str()?, 16).ok()
}
