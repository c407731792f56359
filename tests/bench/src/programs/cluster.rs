//! Compares a cluster of three members with an etcd cluster of the same size.
//!
//! Both run on the same hosts, with TLS, authentication, fsync and default timers. Arguments select sections: writes
//! reads watch failover objects slow-disk. Without arguments, all run.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use appliance_bench::appliance_cluster::ApplianceCluster;
use appliance_bench::cluster::BenchCluster;
use appliance_bench::etcd_cluster::Etcd;
use appliance_bench::load::{self, READ, Round, Target, Work};
use appliance_bench::targets::middle;
use appliance_bench::watching::{self, WatchLatency};
use appliance_bench::{disk, failover};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::prerequisites;
use tempfile::TempDir;

/// Rounds for each cluster. The median counts.
const ROUNDS: usize = 3;

/// The duration of a round.
const ROUND: Duration = Duration::from_secs(4);

/// The number of connections that the clients share.
const CONNECTIONS: usize = 9;

/// The number of killed leaders for each cluster.
const FAILOVERS: usize = 5;

/// The number of objects for the measurement of memory, disk space and start time.
const OBJECTS: u64 = 100_000;

/// The size of an object in bytes.
const OBJECT: usize = 1_024;

/// The time after writing the objects, in which a started export ends and the log is compacted.
const SETTLE: Duration = Duration::from_secs(30);

/// The number of clients that write the objects.
const LOADERS: usize = 64;

/// The wrapper that simulates a slow disk: each sync takes 5 ms longer.
const SLOW_DISK: [&str; 9] = [
    "strace",
    "-f",
    "--seccomp-bpf",
    "-qq",
    "-o/dev/null",
    "-e",
    "trace=fsync,fdatasync",
    "-e",
    "inject=fsync,fdatasync:delay_exit=5000",
];

/// The hosts and files that both clusters use.
struct Bench {
    _lan: Lan,
    hosts: Vec<Host>,
    client: Host,
    directory: TempDir,
    numbers: Arc<AtomicU64>,
}

pub(crate) fn run(arguments: &[String]) {
    let runs = |section: &str| arguments.is_empty() || arguments.iter().any(|word| word == section);
    let lan = Lan::new();
    let bench = Bench {
        hosts: (2..5).map(|number| lan.host(number)).collect(),
        client: lan.host(9),
        directory: tempfile::Builder::new().prefix("bench-").tempdir().expect("a directory"),
        numbers: Arc::new(AtomicU64::new(READ)),
        _lan: lan,
    };
    if ["writes", "reads", "watch", "failover"].into_iter().any(runs) {
        let (mut ours, mut etcd) = bench.clusters(3, &[]);
        println!("three members each, TLS and authentication, medians of {ROUNDS} rounds of {ROUND:?}");
        bench.run(async |bench| {
            bench.first_records(&ours, &etcd).await;
            if runs("writes") {
                bench.writes(&ours, &etcd, &[1, 16, 64]).await;
            }
            if runs("reads") {
                bench.reads(&ours, &etcd).await;
            }
            if runs("watch") {
                bench.watches(&ours, &etcd).await;
            }
            if runs("failover") {
                bench.failovers(&mut ours, &mut etcd).await;
            }
        });
    }
    if runs("objects") {
        // Start new clusters, because the old ones have the data of the other sections.
        let (mut ours, mut etcd) = bench.clusters(3, &[]);
        bench.run(async |bench| {
            // A restarted member is tested with one of these records.
            bench.first_records(&ours, &etcd).await;
            let of_ours = bench.objects(&mut ours).await;
            let of_etcd = bench.objects(&mut etcd).await;
            of_ours.print_ratios(&of_etcd);
        });
    }
    if runs("slow-disk") {
        for members in [1, 3] {
            let (ours, etcd) = bench.clusters(members, &SLOW_DISK);
            println!("\na disk whose syncs take 5 ms longer, {members} member(s) each");
            bench.run(async |bench| {
                bench.first_records(&ours, &etcd).await;
                bench.writes(&ours, &etcd, &[1, 16, 64]).await;
            });
        }
    }
}

impl Bench {
    fn clusters(&self, members: usize, wrapper: &[&str]) -> (ApplianceCluster, Etcd) {
        let hosts: Vec<&Host> = self.hosts.iter().take(members).collect();
        let places: Vec<(Arc<Namespace>, Ipv4Addr)> =
            hosts.iter().map(|host| (Arc::clone(&host.namespace), host.ipv4)).collect();
        // Each pair has its own directory, so that an etcd does not find the files of the last one.
        let directory = tempfile::Builder::new().prefix("etcd-").tempdir_in(self.directory.path());
        let directory = directory.expect("a directory").keep();
        let etcd = Etcd::start(&prerequisites::tool("usr/bin/etcd"), &places, &directory, wrapper);
        (ApplianceCluster::form(&hosts, wrapper), etcd)
    }

    /// Runs the clients on their own host.
    fn run(&self, work: impl AsyncFnOnce(&Bench) + Send) {
        self.client.namespace.inside(|| {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
            runtime.expect("a runtime").block_on(work(self));
        });
    }

    /// Writes the records for the read benchmark.
    async fn first_records(&self, ours: &ApplianceCluster, etcd: &Etcd) {
        let (ours, etcd) = (
            ours.clients(&[0], 1, disk::RECORD_BYTES).await,
            etcd.clients(&[0], 1, disk::RECORD_BYTES).await,
        );
        for number in 0..READ {
            assert!(ours.write(0, number).await && etcd.write(0, number).await, "record {number}");
        }
    }

    /// The clients use all members. `peers` measures writes at the leader.
    async fn writes(&self, ours: &ApplianceCluster, etcd: &Etcd, clients: &[usize]) {
        println!(
            "\nwrites of {} bytes      ours/s   etcd/s  ratio   ours p50/p99 ms   etcd p50/p99 ms  p99 ratio",
            disk::RECORD_BYTES
        );
        for clients in clients {
            self.compare(Work::Write, *clients, None, ours, etcd).await;
        }
    }

    async fn reads(&self, ours: &ApplianceCluster, etcd: &Etcd) {
        println!(
            "\nlinearizable reads        ours/s   etcd/s  ratio   ours p50/p99 ms   etcd p50/p99 ms  p99 ratio"
        );
        for clients in [1, 64] {
            self.compare(Work::Read, clients, Some((ours.leader(), etcd.leader())), ours, etcd).await;
            self.compare(Work::Read, clients, None, ours, etcd).await;
        }
    }

    /// Prints a line of a table, for clients that use the leaders or all members.
    async fn compare(
        &self,
        work: Work,
        clients: usize,
        at: Option<(usize, usize)>,
        ours: &ApplianceCluster,
        etcd: &Etcd,
    ) {
        let all: Vec<usize> = (0..ours.size()).collect();
        let (of_ours, of_etcd) = at.map_or((all.clone(), all), |(ours, etcd)| (vec![ours], vec![etcd]));
        let connections = CONNECTIONS.min(clients);
        let of_ours = ours.clients(&of_ours, connections, disk::RECORD_BYTES).await;
        let of_etcd = etcd.clients(&of_etcd, connections, disk::RECORD_BYTES).await;
        let (mut our_rounds, mut etcd_rounds) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let numbers = &self.numbers;
            our_rounds.push(load::run(Arc::clone(&of_ours), work, clients, ROUND, Arc::clone(numbers)).await);
            etcd_rounds
                .push(load::run(Arc::clone(&of_etcd), work, clients, ROUND, Arc::clone(numbers)).await);
        }
        let place = if at.is_some() { "at the leader" } else { "at all" };
        print_line(clients, place, &load::median(our_rounds), &load::median(etcd_rounds));
    }

    async fn watches(&self, ours: &ApplianceCluster, etcd: &Etcd) {
        println!(
            "\nfrom write to watcher: watchers   ours p50/p99 ms   etcd p50/p99 ms   p50 ratio  p99 ratio"
        );
        for watchers in [1, 200] {
            let (of_ours, of_etcd) =
                (self.watch_latency(ours, watchers).await, self.watch_latency(etcd, watchers).await);
            println!(
                "{watchers:>32} {:>17} {:>17} {:11.2} {:10.2}",
                both(of_ours.p50, of_ours.p99),
                both(of_etcd.p50, of_etcd.p99),
                ratio(of_ours.p50, of_etcd.p50),
                ratio(of_ours.p99, of_etcd.p99)
            );
            if of_ours.missed + of_etcd.missed > 0 {
                println!("events that did not come: ours {}, etcd {}", of_ours.missed, of_etcd.missed);
            }
        }
    }

    async fn watch_latency<S: BenchCluster>(&self, cluster: &S, watchers: usize) -> WatchLatency {
        let all: Vec<usize> = (0..cluster.size()).collect();
        let clients = cluster.clients(&all, CONNECTIONS, disk::RECORD_BYTES).await;
        let writes = 200;
        let first = self.numbers.fetch_add(writes + 1, Ordering::Relaxed);
        watching::round(&clients, watchers, first, writes).await
    }

    async fn failovers(&self, ours: &mut ApplianceCluster, etcd: &mut Etcd) {
        println!("\nfrom the leader's death to the next acknowledged write, {FAILOVERS} times, ms");
        let (mut of_ours, mut of_etcd) = (Vec::new(), Vec::new());
        for _ in 0..FAILOVERS {
            of_ours.push(failover::measure(ours, &self.numbers).await);
            of_etcd.push(failover::measure(etcd, &self.numbers).await);
            // Continue only after the killed member has returned.
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
        let (our_median, etcd_median) = (middle(of_ours.clone()), middle(of_etcd.clone()));
        println!(
            "ours {}, etcd {}, ratio of medians {:.2} (aim: under 2000 ms)",
            list(&of_ours),
            list(&of_etcd),
            ratio(our_median, etcd_median)
        );
    }

    /// Measures memory, disk space and start time with many objects.
    async fn objects<S: BenchCluster>(&self, cluster: &mut S) -> Footprint {
        let objects =
            std::env::var("BENCH_OBJECTS").ok().and_then(|text| text.parse().ok()).unwrap_or(OBJECTS);
        let begun = Instant::now();
        self.load(cluster, objects).await;
        let members = 0..cluster.size();
        let rss: Vec<u64> = members.clone().map(|number| cluster.rss(number)).collect();
        let disk = || members.clone().map(|number| cluster.disk(number)).collect::<Vec<u64>>();
        println!("\n{}: {objects} objects of {OBJECT} bytes loaded in {:.0?}", S::NAME, begun.elapsed());
        println!("  RSS {} MB, disk {} MB", megabytes(&rss), megabytes(&disk()));
        // The work after a load, such as exports and compaction, must not count for the start.
        tokio::time::sleep(SETTLE).await;
        let disk = disk();
        println!("  disk after {SETTLE:?}: {} MB", megabytes(&disk));
        let follower = members.clone().find(|number| *number != cluster.leader()).unwrap_or(0);
        cluster.kill(follower);
        let begun = Instant::now();
        cluster.start(follower);
        while !cluster.answers(follower).await {
            assert!(begun.elapsed() < Duration::from_secs(120), "the member does not come back");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let took = begun.elapsed();
        tokio::time::sleep(Duration::from_secs(5)).await;
        println!(
            "  a member started again answers after {} ms (aim: under 500); RSS then {:.0} MB",
            took.as_millis(),
            cluster.rss(follower) as f64 / 1e6
        );
        Footprint { rss: middle(rss), disk: middle(disk), start: took }
    }

    async fn load<S: BenchCluster>(&self, cluster: &S, objects: u64) {
        let clients = cluster.clients(&[cluster.leader()], CONNECTIONS, OBJECT).await;
        let left = Arc::new(AtomicU64::new(objects));
        let loaders: Vec<_> = (0..LOADERS)
            .map(|client| {
                let (clients, numbers, left) =
                    (Arc::clone(&clients), Arc::clone(&self.numbers), Arc::clone(&left));
                tokio::spawn(async move {
                    while left
                        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
                        .is_ok()
                    {
                        let number = numbers.fetch_add(1, Ordering::Relaxed);
                        assert!(clients.write(client, number).await, "object {number}");
                    }
                })
            })
            .collect();
        for loader in loaders {
            loader.await.expect("a loader");
        }
    }
}

/// The results with many objects. Memory and disk space are those of the median member.
struct Footprint {
    rss: u64,
    disk: u64,
    start: Duration,
}

impl Footprint {
    fn print_ratios(&self, etcd: &Footprint) {
        println!(
            "\nours/etcd with as many objects: RSS {:.2}, disk {:.2}, start {:.2}",
            self.rss as f64 / etcd.rss.max(1) as f64,
            self.disk as f64 / etcd.disk.max(1) as f64,
            ratio(self.start, etcd.start)
        );
    }
}

fn megabytes(values: &[u64]) -> String {
    let each: Vec<String> = values.iter().map(|bytes| format!("{:.0}", *bytes as f64 / 1e6)).collect();
    each.join(" ")
}

fn print_line(clients: usize, place: &str, ours: &Round, etcd: &Round) {
    println!(
        "{clients:>4} {place:<18} {:8.0} {:8.0} {:6.2} {:>17} {:>17} {:10.2}",
        ours.rate,
        etcd.rate,
        ours.rate / etcd.rate,
        both(ours.p50, ours.p99),
        both(etcd.p50, etcd.p99),
        ratio(ours.p99, etcd.p99)
    );
    if ours.failed + etcd.failed > 0 {
        println!("     failed: ours {}, etcd {}", ours.failed, etcd.failed);
    }
}

fn both(p50: Duration, p99: Duration) -> String {
    format!("{:.2}/{:.2}", p50.as_secs_f64() * 1e3, p99.as_secs_f64() * 1e3)
}

fn ratio(ours: Duration, etcd: Duration) -> f64 {
    ours.as_secs_f64() / etcd.as_secs_f64().max(1e-9)
}

fn list(times: &[Duration]) -> String {
    let times: Vec<String> = times.iter().map(|time| time.as_millis().to_string()).collect();
    times.join("/")
}
