//! Measures how long it takes to add one address to a set of 100,000, from the policy calculation to the kernel,
//! compared with `nft add element`.
//!
//! `make bench` runs it. It needs root and uses its own network namespace. It prints both medians and their ratio.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time and runs commands")]

use std::fs::File;
use std::os::fd::AsFd;
use std::process::Command;
use std::time::{Duration, Instant};

use appliance_dataplane::Update;
use appliance_dataplane::nft::plan::{LoadMode, plan};
use appliance_dataplane::nft::{Actual, Kernel, Nft, Ruleset};
use appliance_dataplane::policy::Calculator;
use appliance_dataplane::rule_renderer::{RenderOptions, refresh, render};
use appliance_host::interfaces::{Interface, Interfaces};
use appliance_resources::{AnyResource, manifest};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const MEMBERS: u32 = 100_000;
/// GlobalNetworkSets that the members are divided into. The benchmark changes a further one.
const SETS: u32 = 100;
const ROUNDS: usize = 11;

fn main() {
    let name = format!("bench-{}", std::process::id());
    run("ip", &["netns", "add", &name]);
    let outcome = std::thread::scope(|scope| {
        let run_in_namespace = || {
            let namespace = File::open(format!("/run/netns/{name}")).expect("open the namespace");
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).expect("enter it");
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(bench());
        };
        scope.spawn(run_in_namespace).join()
    });
    run("ip", &["netns", "del", &name]);
    outcome.expect("the benchmark");
}

async fn bench() {
    let mut node = Node::start().await;
    let mut netlink = Vec::new();
    let mut nft = Vec::new();
    for round in 0..ROUNDS {
        let nets: Vec<String> = (0..=round).map(|at| format!("203.0.{at}.0/24")).collect();
        let update = network_set("growing", &nets);
        let begin = Instant::now();
        node.update(update).await;
        netlink.push(begin.elapsed());
        let set = node.interval_set();
        let begin = Instant::now();
        run("nft", &["add", "element", "inet", "appliance", &set, &format!("{{ 198.18.{round}.0/24 }}")]);
        nft.push(begin.elapsed());
        // Deleted again, so that the next round starts with the known table.
        run("nft", &["delete", "element", "inet", "appliance", &set, &format!("{{ 198.18.{round}.0/24 }}")]);
    }
    let (netlink, nft) = (median(netlink), median(nft));
    println!("one element into {MEMBERS} CIDRs, from the calculation to the kernel: {netlink:?}");
    println!("nft add element into the same set:                                 {nft:?}");
    println!("ratio: {:.0} times faster", nft.as_secs_f64() / netlink.as_secs_f64());
}

/// The parts that an update passes, without the control loop.
struct Node {
    calc: Calculator,
    kernel: Kernel,
    known: Actual,
    ruleset: Ruleset,
}

impl Node {
    async fn start() -> Node {
        let mut calc = Calculator::new("here");
        let mut interfaces = Interfaces::new();
        interfaces.insert("lo".to_owned(), Interface { up: true, ..Interface::default() });
        calc.on_interfaces(&interfaces);
        for update in updates(POLICY) {
            calc.on_update(update);
        }
        for set in 0..SETS {
            let each = MEMBERS / SETS;
            let net = |at: u32| std::net::Ipv4Addr::from(0x0a00_0000 + ((set * each + at) << 8));
            let nets: Vec<String> = (0..each).map(|at| format!("{}/25", net(at))).collect();
            calc.on_update(network_set(&format!("set-{set}"), &nets));
        }
        calc.on_in_sync();
        let desired = calc.flush().expect("in sync");
        let ruleset = render(&desired, &RenderOptions::default());
        let kernel = Kernel::open("nft".as_ref(), "appliance");
        let mut node = Node { calc, kernel, known: Actual::default(), ruleset };
        node.program().await;
        node
    }

    async fn update(&mut self, update: Update) {
        self.calc.on_update(update);
        let desired = self.calc.flush().expect("a change");
        refresh(&mut self.ruleset, &desired, "", &mut Default::default());
        self.program().await;
    }

    async fn program(&mut self) {
        for transaction in plan(&self.known, &self.ruleset, LoadMode::Direct) {
            self.kernel.run(&transaction).await.expect("the kernel takes it");
            self.known.replay(&transaction);
        }
        self.known.share(&self.ruleset);
    }

    fn interval_set(&self) -> String {
        let large = self.ruleset.sets.iter().max_by_key(|(_, set)| set.elements.len());
        large.expect("a set").0.clone()
    }
}

const POLICY: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: here, labels: {role: web}}
spec: {node: here, interfaceName: lo}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: clients}
spec:
  selector: role == 'web'
  ingress:
  - {action: Allow, protocol: TCP, source: {selector: who == 'client'}, destination: {ports: [80]}}
";

fn network_set(name: &str, nets: &[String]) -> Update {
    let yaml = format!(
        "apiVersion: projectcalico.org/v3\nkind: GlobalNetworkSet\n\
         metadata: {{name: {name}, labels: {{who: client}}}}\nspec: {{nets: [{}]}}\n",
        nets.join(", ")
    );
    updates(&yaml).remove(0)
}

fn updates(yaml: &str) -> Vec<Update> {
    let documents = manifest::read(yaml, "bench").expect("a manifest");
    let defaulted = |mut resource: AnyResource| {
        resource.set_defaults();
        Update::Set(Box::new(resource))
    };
    documents.into_iter().map(|document| defaulted(document.resource)).collect()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

fn run(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status().expect(program);
    assert!(status.success(), "{program} {arguments:?}");
}
