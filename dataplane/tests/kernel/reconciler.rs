//! Tests of the reconciler with the kernel: enforce, undo changes by other processes, restart, follow the interfaces.

use std::path::Path;
use std::time::Duration;

use appliance_dataplane::nft::actual::ActualSet;
use appliance_dataplane::nft::{Expr, Kernel, Nft, Operation, Rule};
use appliance_dataplane::trial::TrialChange;
use appliance_dataplane::{Input, Options, Report, reconciler};
use appliance_resources::{EndpointState, EnforcementState};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::golden_case::updates;
use crate::listing::{listing, listing_without_handles};
use crate::netns::{NFT, Namespace, eventually, inside};
use crate::rulesets::TABLE;

/// Two endpoints and a policy.
pub(crate) const POLICY: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: named, labels: {role: web}}
spec: {node: here, interfaceName: veth0}
---
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: by-address}
spec: {node: here, expectedIPs: [10.77.0.1]}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkSet
metadata: {name: clients, labels: {who: client}}
spec: {nets: [192.0.2.0/24, 198.51.100.7/32, '2001:db8::/32']}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: web}
spec:
  selector: role == 'web'
  order: 10
  ingress:
  - {action: Allow, protocol: TCP, source: {selector: who == 'client'}, destination: {ports: [80, 443]}}
  egress:
  - {action: Allow}
";

/// A running reconciler.
pub(crate) struct Running {
    inputs: mpsc::Sender<Input>,
    pub(crate) report: watch::Receiver<Report>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Running {
    pub(crate) fn start(state: Option<&Path>) -> Running {
        Running::start_with(Options { state_dir: state.map(Path::to_owned), ..Options::new("here") })
    }

    pub(crate) fn start_with(options: Options) -> Running {
        let (inputs, receiver) = mpsc::channel(16);
        let (sender, report) = watch::channel(Report::default());
        let (stop, stopped) = oneshot::channel();
        let shutdown = async move {
            let _ = stopped.await;
        };
        let task = tokio::spawn(async move {
            reconciler::run(options, receiver, sender, shutdown).await.expect("start");
        });
        Running { inputs, report, stop, task }
    }

    pub(crate) async fn send(&self, revision: u64, yaml: &str) {
        self.send_with_trials(revision, yaml, Vec::new()).await;
    }

    pub(crate) async fn send_with_trials(&self, revision: u64, yaml: &str, trials: Vec<TrialChange>) {
        let input = Input::Updates { revision, updates: updates(yaml), trials };
        self.inputs.send(input).await.expect("running");
    }

    /// Starts a reconciler and waits until `yaml` is enforced.
    pub(crate) async fn enforcing(yaml: &str, state: Option<&Path>) -> Running {
        let mut running = Running::start(state);
        running.enforce(yaml).await;
        running
    }

    /// Sends `yaml` as the whole store.
    pub(crate) async fn send_all(&self, yaml: &str) {
        self.send(1, yaml).await;
        self.inputs.send(Input::InSync { revision: 1 }).await.expect("running");
    }

    /// Sends `yaml` as the whole store, and waits until it is enforced.
    pub(crate) async fn enforce(&mut self, yaml: &str) {
        self.send_all(yaml).await;
        self.wait_report(|report| report.state == EnforcementState::Enforcing && report.revision == 1).await;
    }

    /// Waits for a report with the property `wanted`.
    pub(crate) async fn wait_report(&mut self, wanted: impl Fn(&Report) -> bool) -> Report {
        let report = self.report.clone();
        eventually(async || {
            let report = report.borrow().clone();
            if wanted(&report) { Ok(()) } else { Err(report) }
        })
        .await;
        self.report.borrow_and_update().clone()
    }

    fn state_of(report: &Report, name: &str) -> Option<(EndpointState, Vec<String>)> {
        let endpoint = report.endpoints.iter().find(|endpoint| endpoint.name == name)?;
        Some((endpoint.state, endpoint.interfaces.clone()))
    }

    pub(crate) async fn stop(self) {
        self.stop.send(()).expect("running");
        self.task.await.expect("it ends by itself");
    }

    /// Ends the reconciler like SIGKILL.
    pub(crate) async fn kill(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

pub(crate) fn veth(namespace: &Namespace) {
    namespace.run("ip link add veth0 type veth peer name veth1");
    namespace.run("ip link set veth0 up");
    namespace.run("ip link set veth1 up");
}

#[test]
fn policy_stays_in_force_after_the_reconciler_has_stopped() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let state = tempfile::tempdir().unwrap();
            let mut running = Running::enforcing(POLICY, Some(state.path())).await;
            let report = running.wait_report(|_| true).await;
            assert_eq!(
                Running::state_of(&report, "named"),
                Some((EndpointState::Up, vec!["veth0".to_owned()]))
            );
            assert_eq!(Running::state_of(&report, "by-address"), Some((EndpointState::Error, vec![])));
            let before = listing(namespace);
            assert!(before.contains("192.0.2.0/24") && before.contains("goto"), "{before}");
            running.stop().await;
            assert_eq!(listing(namespace), before, "stopping leaves the policy in force");

            // The saved ruleset can be loaded at boot, and then the next start changes nothing.
            let saved = state.path().join(appliance_dataplane::saved_ruleset::RULESET_FILE);
            namespace.nft(&format!("delete table inet {TABLE}"));
            namespace.run(&format!("nft -f {}", saved.display()));
            let loaded = listing(namespace);
            Running::enforcing(POLICY, None).await.kill().await;
            assert_eq!(listing(namespace), loaded, "the same rules by handle");
        });
    });
}

#[test]
fn restart_does_not_write_rules_again() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            Running::enforcing(POLICY, None).await.kill().await;
            let before = listing(namespace);
            let again = Running::enforcing(POLICY, None).await;
            assert_eq!(listing(namespace), before, "no rule has another handle");
            again.kill().await;
        });
    });
}

#[test]
fn flush_by_another_process_is_undone_within_a_second() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let mut running = Running::enforcing(POLICY, None).await;
            let wanted = listing_without_handles(namespace);
            for round in 1..=3 {
                namespace.nft("flush ruleset");
                let report = running.wait_report(|report| report.drift.repairs == round).await;
                assert_eq!(listing_without_handles(namespace), wanted);
                let change = &report.drift.last_change;
                assert!(change.contains("the table was deleted") && change.contains("nft (pid"), "{change}");
                assert!(report.drift.last_repair.is_some());
            }
            running.kill().await;
        });
    });
}

#[test]
fn large_ruleset_is_restored_after_an_interim_ruleset() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let many: Vec<String> =
                (0..20_000u32).map(|at| format!("10.{}.{}.0/25", at / 256, at % 256)).collect();
            let policy = POLICY.replace("192.0.2.0/24,", &format!("{},", many.join(", ")));
            let mut running = Running::enforcing(&policy, None).await;
            // nft lists objects in the order of their creation, which the interim ruleset changes.
            let sorted = || {
                let mut lines: Vec<String> =
                    listing_without_handles(namespace).lines().map(str::to_owned).collect();
                lines.sort_unstable();
                lines
            };
            let wanted = sorted();
            namespace.nft("flush ruleset");
            // The interim ruleset denies packets until the set is loaded.
            eventually(async || {
                let chains = namespace.nft("list chains");
                if chains.contains("hook input") { Ok(()) } else { Err(chains) }
            })
            .await;
            running.wait_report(|report| report.drift.repairs == 1).await;
            assert!(sorted() == wanted, "{}", listing_without_handles(namespace));
            running.kill().await;
        });
    });
}

#[test]
fn changes_of_every_kind_of_object_are_undone() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let mut running = Running::enforcing(POLICY, None).await;
            let listed = || listing_without_handles(namespace);
            let wanted = listed();
            let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
            let known = kernel.list().await.unwrap();
            let chain = known.chains.iter().find(|(_, chain)| !chain.rules.is_empty()).unwrap().0.clone();
            let has_members =
                |set: &ActualSet| matches!(set, ActualSet::Known(set) if !set.elements.is_empty());
            let set = known.sets.iter().find(|(_, set)| has_members(set)).unwrap().0.clone();
            let changes = [
                format!("add rule inet {TABLE} {chain} accept"),
                format!("insert rule inet {TABLE} {chain} accept"),
                format!("flush chain inet {TABLE} {chain}"),
                format!("flush set inet {TABLE} {set}"),
                format!(
                    "add chain inet {TABLE} foreign {{ type filter hook input priority 5; policy drop; }}"
                ),
                format!("add set inet {TABLE} foreign {{ type mark; }}"),
                format!("add counter inet {TABLE} foreign"),
                format!("delete table inet {TABLE}"),
            ];
            for (round, change) in (1..).zip(changes) {
                namespace.nft(&change);
                let report = running.wait_report(|report| report.drift.repairs == round).await;
                assert_eq!(listed(), wanted, "after {change}: {}", report.drift.last_change);
            }
            // An edited listing is loaded: the comments are unchanged, but a rule is not.
            let dump = listed().replacen("drop", "accept", 1);
            assert_ne!(dump, wanted);
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), format!("flush ruleset\n{dump}")).unwrap();
            namespace.run(&format!("nft -f {}", file.path().display()));
            eventually(async || {
                let current = listed();
                if current == wanted { Ok(()) } else { Err(current) }
            })
            .await;
            // Other tables are not changed.
            namespace.nft("add table ip other");
            assert!(namespace.nft("list tables").contains("other"));
            running.kill().await;
        });
    });
}

#[test]
fn endpoints_follow_interfaces_and_addresses() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let mut running = Running::enforcing(POLICY, None).await;
            let mut state =
                async |name: &'static str, wanted: EndpointState, interfaces: &'static [&'static str]| {
                    let is = |report: &Report| {
                        Running::state_of(report, name)
                            .is_some_and(|(state, on)| state == wanted && on == interfaces)
                    };
                    running.wait_report(is).await;
                };
            state("named", EndpointState::Error, &[]).await;
            veth(namespace);
            state("named", EndpointState::Up, &["veth0"]).await;
            namespace.run("ip link set veth1 down");
            state("named", EndpointState::Down, &["veth0"]).await;
            namespace.run("ip addr add 10.77.0.1/24 dev veth1");
            state("by-address", EndpointState::Down, &["veth1"]).await;
            assert!(listing(namespace).contains("\"veth1\" :"), "filtered by address");
            namespace.run("ip addr del 10.77.0.1/24 dev veth1");
            namespace.run("ip link add d0 type veth peer name d1");
            namespace.run("ip link set d1 up");
            namespace.run("ip link set d0 up");
            namespace.run("ip addr add 10.77.0.1/24 dev d0");
            state("by-address", EndpointState::Up, &["d0", "veth1"]).await;
            let moved = listing(namespace);
            assert!(moved.contains("\"d0\" :") && moved.contains("\"veth1\" :"), "{moved}");
            namespace.run("ip link del veth0");
            state("named", EndpointState::Error, &[]).await;
            running.kill().await;
        });
    });
}

#[test]
fn new_set_member_changes_no_rule() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let mut running = Running::enforcing(POLICY, None).await;
            let handles = listing(namespace);
            let more = POLICY.replace("192.0.2.0/24,", "192.0.2.0/24, 203.0.113.0/24,");
            running.send(2, &more).await;
            running.wait_report(|report| report.revision == 2).await;
            let after = listing(namespace);
            assert!(after.contains("203.0.113.0/24"));
            let rules = |text: &str| {
                text.lines().filter(|line| line.contains("comment")).map(str::to_owned).collect::<Vec<_>>()
            };
            assert_eq!(rules(&after), rules(&handles), "no rule was written");
            running.kill().await;
        });
    });
}

#[test]
fn objects_with_the_wrong_type_are_replaced() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
            let create = [
                Operation::AddTable,
                Operation::AddChain { name: "input".into(), hook: None },
                Operation::AddRule { chain: "input".into(), rule: Rule::new("", vec![Expr::drop()]) },
            ];
            kernel.run(&create).await.unwrap();
            namespace.nft(&format!("add map inet {TABLE} unknown {{ type ipv4_addr : mark; }}"));
            let running = Running::enforcing(POLICY, None).await;
            assert!(!listing(namespace).contains("unknown"));
            running.kill().await;
        });
    });
}

/// The host sends to an address that destination NAT changes, once for each address family.
#[test]
fn without_ipv6_support_only_ipv4_is_filtered_after_destination_nat() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let peer = Namespace::new();
            namespace.run(&format!("ip link add veth0 type veth peer name veth1 netns {}", peer.name));
            for (namespace, device, host) in [(namespace, "veth0", 1), (&peer, "veth1", 2)] {
                namespace.run(&format!("ip addr add 10.77.0.{host}/24 dev {device}"));
                namespace.run(&format!("ip addr add fd77::{host}/64 dev {device} nodad"));
                namespace.run(&format!("ip link set {device} up"));
            }
            namespace.run("ip route add default dev veth0");
            namespace.run("ip -6 route add default dev veth0");
            namespace.nft("add table inet nat");
            namespace.nft("add chain inet nat output { type nat hook output priority -100; }");
            namespace.nft("add rule inet nat output ip daddr 192.0.2.9 dnat ip to 10.77.0.2");
            namespace.nft("add rule inet nat output ip6 daddr 2001:db8::9 dnat ip6 to fd77::2");
            let receiver = |address: &'static str| {
                let open = || {
                    peer.enter();
                    std::net::UdpSocket::bind(address).expect("bind")
                };
                std::thread::scope(|scope| scope.spawn(open).join().expect("open a socket"))
            };
            let [ipv4, ipv6] = ["10.77.0.2:7001", "[fd77::2]:7001"].map(receiver);
            let arrives = |receiver: &std::net::UdpSocket, to: &str| {
                receiver.set_read_timeout(Some(Duration::from_millis(300))).expect("set the time limit");
                let any = if to.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
                let sent = std::net::UdpSocket::bind(any).expect("bind").send_to(b"x", to);
                sent.is_ok() && receiver.recv(&mut [0; 8]).is_ok()
            };
            // The link needs a moment.
            eventually(async || {
                let arrived = (arrives(&ipv4, "192.0.2.9:7001"), arrives(&ipv6, "[2001:db8::9]:7001"));
                if arrived == (true, true) { Ok(()) } else { Err(arrived) }
            })
            .await;

            let endpoint = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: bare}
spec: {node: here, interfaceName: veth0}
---
apiVersion: projectcalico.org/v3
kind: FelixConfiguration
metadata: {name: default}
spec: {ipv6Support: false}
";
            let running = Running::enforcing(endpoint, None).await;
            assert!(!arrives(&ipv4, "192.0.2.9:7001"), "IPv4 is denied");
            eventually(async || arrives(&ipv6, "[2001:db8::9]:7001").then_some(()).ok_or("IPv6 is filtered"))
                .await;
            running.kill().await;
        });
    });
}
