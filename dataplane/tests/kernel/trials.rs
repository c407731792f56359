//! Trials with real packets: to this host and forwarded, over IPv4 and IPv6.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use appliance_dataplane::Update;
use appliance_dataplane::nft::{Kernel, Nft};
use appliance_dataplane::trial::{Trial, TrialChange};
use appliance_resources::kinds::trial::RETURN_DELAY;
use appliance_resources::{Kind, ResourceKey, TrialState};
use tokio::sync::Mutex;

use crate::golden_case::updates;
use crate::leak::counted;
use crate::listing::listing_without_handles;
use crate::netns::{NFT, Namespace, eventually, inside};
use crate::reconciler::{Running, veth};
use crate::rulesets::TABLE;

const ENDPOINT: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: outside, labels: {role: web}}
spec: {node: here, interfaceName: veth0}
";

/// The addresses of this host, and of the host behind it.
const DESTINATIONS: [&str; 4] = ["10.77.0.1", "fd77::1", "10.78.0.2", "fd78::2"];
const PORTS: [u16; 2] = [7001, 7002];
/// A port that neither the stored policy nor a trial allows.
const DENIED: u16 = 7003;
/// How long a probe waits for its packet.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(100);
/// How often a trial is confirmed while packets arrive. More trials follow until [`PACKETS_MIN`] packets have arrived.
const CONFIRMED_TRIALS: u64 = 15;
const CONFIRMED_TRIALS_MAX: u64 = 1_000;
const PACKETS_MIN: u64 = 10_000;
/// No trial of this duration ends while a test sends its packets. The test then moves the clock.
const DURATION: Duration = Duration::from_secs(120);

/// Allows packets to one port of this host, and of the hosts behind it.
fn policy(port: u16) -> String {
    format!(
        "
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {{name: web}}
spec:
  selector: role == 'web'
  applyOnForward: true
  ingress: [{{action: Allow, protocol: UDP, destination: {{ports: [{port}]}}}}]
"
    )
}

fn stored(port: u16) -> String {
    format!("{ENDPOINT}---{}", policy(port))
}

fn start(put: &str, delete: Vec<ResourceKey>) -> TrialChange {
    start_for(DURATION, put, delete)
}

fn start_for(duration: Duration, put: &str, delete: Vec<ResourceKey>) -> TrialChange {
    let resources = updates(put).into_iter().filter_map(|update| match update {
        Update::Set(resource) => Some(*resource),
        _ => None,
    });
    let name = "t".to_owned();
    TrialChange::Started(Box::new(Trial { name, revision: 1, put: resources.collect(), delete, duration }))
}

/// A sender outside, this host, and a host behind it.
struct Network {
    senders: [UdpSocket; 2],
    receivers: Vec<(SocketAddr, UdpSocket)>,
    _others: [Namespace; 2],
}

impl Network {
    fn new(here: &Namespace) -> Network {
        let (outside, behind) = (Namespace::new(), Namespace::new());
        for (other, device, peer, net) in [(&outside, "veth0", "veth1", 77), (&behind, "veth2", "veth3", 78)]
        {
            here.run(&format!("ip link add {device} type veth peer name {peer} netns {}", other.name));
            for (namespace, device, host) in [(here, device, 1), (other, peer, 2)] {
                namespace.run(&format!("ip addr add 10.{net}.0.{host}/24 dev {device}"));
                namespace.run(&format!("ip addr add fd{net}::{host}/64 dev {device} nodad"));
                namespace.run(&format!("ip link set {device} up"));
            }
            other.run(&format!("ip route add default via 10.{net}.0.1"));
            other.run(&format!("ip -6 route add default via fd{net}::1"));
        }
        for setting in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
            // The kernel uses the namespace of the calling thread.
            std::fs::write(format!("/proc/sys/net/{setting}"), "1").expect("forward packets");
        }
        let receiver = |(address, port)| {
            let address: SocketAddr = SocketAddr::new(str::parse(address).expect("an address"), port);
            let is_here = address.ip().to_string().contains("77");
            let socket =
                if is_here { UdpSocket::bind(address).expect("bind") } else { bind(&behind, address) };
            socket.set_read_timeout(Some(ARRIVAL_TIMEOUT)).expect("set the time limit");
            (address, socket)
        };
        let destinations = DESTINATIONS.into_iter().flat_map(|address| PORTS.map(|port| (address, port)));
        let receivers = destinations.map(receiver).collect();
        let senders = ["0.0.0.0:0", "[::]:0"].map(|any| bind(&outside, any.parse().expect("an address")));
        Network { senders, receivers, _others: [outside, behind] }
    }

    /// The destinations that packets reach.
    fn reachable(&self) -> BTreeSet<SocketAddr> {
        let arrives = |(address, receiver): &&(SocketAddr, UdpSocket)| {
            let sender = &self.senders[usize::from(address.is_ipv6())];
            sender.send_to(b"x", address).is_ok() && receiver.recv(&mut [0; 8]).is_ok()
        };
        self.receivers.iter().filter(arrives).map(|(address, _)| *address).collect()
    }

    /// Sends packets to a port of this host until `stop` is set, except while `pause` is locked.
    fn flood(&self, port: u16, pause: &Mutex<()>, stop: &AtomicBool) {
        let addresses = ["10.77.0.1", "fd77::1"].map(|address| (address.parse().expect("an address"), port));
        let addresses: [(IpAddr, u16); 2] = addresses;
        loop {
            let _sending = pause.blocking_lock();
            if stop.load(Ordering::Relaxed) {
                return;
            }
            for _ in 0..32 {
                for (sender, address) in self.senders.iter().zip(addresses) {
                    // Full queues do not matter.
                    let _ = sender.send_to(b"x", address);
                }
            }
        }
    }

    /// Waits until packets reach exactly these ports, on all hosts and over both protocols.
    async fn until_open(&self, ports: &[u16]) {
        let all = self.receivers.iter().map(|(address, _)| *address);
        let wanted: BTreeSet<SocketAddr> = all.filter(|address| ports.contains(&address.port())).collect();
        eventually(async || {
            let reachable = self.reachable();
            if reachable == wanted { Ok(()) } else { Err(reachable) }
        })
        .await;
    }
}

/// Ends [`Network::flood`], also if the test fails.
struct StopFlood<'a>(&'a AtomicBool);

impl Drop for StopFlood<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Opens a socket in another namespace.
fn bind(namespace: &Namespace, address: SocketAddr) -> UdpSocket {
    let open = || {
        namespace.enter();
        UdpSocket::bind(address).expect("bind")
    };
    std::thread::scope(|scope| scope.spawn(open).join().expect("open a socket"))
}

async fn until(running: &mut Running, state: TrialState) {
    running.wait_report(|report| report.trial.as_ref().is_some_and(|trial| trial.state == state)).await;
}

/// Moves the clock of the reconciler to the end of the trial.
async fn skip_to_end_in_reconciler() {
    tokio::time::pause();
    tokio::time::advance(DURATION + RETURN_DELAY).await;
    tokio::time::resume();
}

/// Checks that the kernel would end the trial in time, and then leaves only its last second.
fn skip_to_end_in_kernel(here: &Namespace) {
    let set = format!("inet {TABLE} trial");
    let listed = here.nft(&format!("list set {set}"));
    assert_eq!(listed.matches("expires").count(), 2, "{listed}");

    let left = Kernel::open(NFT.as_ref(), TABLE).expires_in("trial").expect("netlink");
    assert!(left.is_some_and(|left| left <= DURATION + RETURN_DELAY), "{listed}");

    here.nft(&format!("flush set {set}; add element {set} {{ ipv4 timeout 1s, ipv6 timeout 1s }}"));
}

/// Enforces `stored`, tries a change, and expects the stored policy again after the time is over. The arguments are the
/// open ports.
#[track_caller]
fn check(stored: &str, open: &[u16], put: &str, delete: Vec<ResourceKey>, open_in_trial: &[u16]) {
    inside(|here, runtime| {
        runtime.block_on(async {
            let network = Network::new(here);
            let mut running = Running::enforcing(stored, None).await;
            network.until_open(open).await;
            let before = listing_without_handles(here);
            running.send_with_trials(2, "", vec![start(put, delete)]).await;
            until(&mut running, TrialState::InForce).await;
            network.until_open(open_in_trial).await;

            skip_to_end_in_reconciler().await;
            until(&mut running, TrialState::Returned).await;
            network.until_open(open).await;
            let report = running.wait_report(|_| true).await;
            assert_eq!(report.drift.repairs, 0, "{}", report.drift.last_change);
            assert_eq!(listing_without_handles(here), before, "nothing of the trial is left");
            running.kill().await;
        });
    });
}

#[test]
fn trial_opens_and_closes_ports_and_returns_by_itself() {
    check(&stored(7001), &[7001], &policy(7002), Vec::new(), &[7002]);
}

/// In real time, the timers of the kernel and of the reconciler end together.
#[test]
fn end_of_a_trial_in_the_kernel_causes_no_repair() {
    inside(|here, runtime| {
        runtime.block_on(async {
            veth(here);
            let mut running = Running::enforcing(&stored(7001), None).await;
            let before = listing_without_handles(here);

            let trial = start_for(Duration::from_secs(1), &policy(7002), Vec::new());
            running.send_with_trials(2, "", vec![trial]).await;
            until(&mut running, TrialState::Returned).await;

            assert_eq!(running.report.borrow().drift.repairs, 0);
            assert_eq!(listing_without_handles(here), before, "nothing of the trial is left");
            running.kill().await;
        });
    });
}

#[test]
fn trial_with_the_first_endpoint_of_a_host_returns() {
    check(&policy(7001), &PORTS, ENDPOINT, Vec::new(), &[7001]);
}

#[test]
fn trial_without_the_last_endpoint_of_a_host_returns() {
    let endpoint = ResourceKey::global(Kind::HostEndpoint, "outside");
    check(&stored(7001), &[7001], "", vec![endpoint], &PORTS);
}

#[test]
fn trial_of_settings_returns() {
    let configuration = "
apiVersion: projectcalico.org/v3
kind: FelixConfiguration
metadata: {name: default}
spec: {failsafeInboundHostPorts: [{protocol: UDP, port: 7002}], nftablesMarkMask: 0xff00}
";
    // Failsafe ports do not apply to forwarded packets, so the policy allows them there.
    let both = policy(7001).replace("7001", "7001, 7002");
    let closed = format!("{ENDPOINT}---{}", policy(7001));
    check(&closed, &[7001], &format!("{both}---{configuration}"), Vec::new(), &PORTS);
}

#[test]
fn trial_before_connection_tracking_and_nat_returns() {
    // These stages exist only during the trial, and later ones accept what they have accepted.
    for class in ["doNotTrack: true", "preDNAT: true"] {
        let early = policy(7002)
            .replace("name: web", "name: early")
            .replace("applyOnForward: true", &format!("applyOnForward: true\n  {class}"));
        check(&stored(7001), &[7001], &early, Vec::new(), &PORTS);
    }
}

#[test]
fn kernel_returns_after_the_process_is_killed() {
    inside(|here, runtime| {
        runtime.block_on(async {
            let (network, state) = (Network::new(here), tempfile::tempdir().expect("a directory"));
            Running::enforcing(&stored(7001), Some(state.path())).await.stop().await;
            let before = listing_without_handles(here);
            let mut running = Running::enforcing(&stored(7001), Some(state.path())).await;
            running.send_with_trials(2, "", vec![start(&policy(7002), Vec::new())]).await;
            until(&mut running, TrialState::InForce).await;
            running.kill().await;
            network.until_open(&[7002]).await;
            skip_to_end_in_kernel(here);

            // A new process keeps the table as it is until it knows the store.
            let mut restarted = Running::start(Some(state.path()));
            network.until_open(&[7001]).await;
            assert_ne!(listing_without_handles(here), before, "the rules of the trial are still there");
            restarted.enforce(&stored(7001)).await;
            assert_eq!(listing_without_handles(here), before);
            let report = restarted.wait_report(|_| true).await;
            assert_eq!((report.drift.repairs, report.trial), (0, None), "{}", report.drift.last_change);
            restarted.kill().await;
        });
    });
}

#[test]
fn other_processes_cannot_prolong_a_trial() {
    inside(|here, runtime| {
        runtime.block_on(async {
            let network = Network::new(here);
            let mut running = Running::enforcing(&stored(7001), None).await;
            running.send_with_trials(2, "", vec![start(&policy(7002), Vec::new())]).await;
            until(&mut running, TrialState::InForce).await;
            here.nft(&format!(
                "flush set inet {TABLE} trial; add element inet {TABLE} trial {{ ipv4, ipv6 }}"
            ));
            let report = running.wait_report(|report| report.drift.repairs == 1).await;
            assert!(report.drift.last_change.contains("set trial was changed"), "{report:?}");
            running.kill().await;
            skip_to_end_in_kernel(here);
            network.until_open(&[7001]).await;
        });
    });
}

#[test]
fn ended_trial_returns_at_once() {
    inside(|here, runtime| {
        runtime.block_on(async {
            let network = Network::new(here);
            let mut running = Running::enforcing(&stored(7001), None).await;
            running.send_with_trials(2, "", vec![start(&policy(7002), Vec::new())]).await;
            network.until_open(&[7002]).await;
            running.send_with_trials(3, "", vec![TrialChange::Ended { name: "t".to_owned() }]).await;
            until(&mut running, TrialState::Ended).await;
            network.until_open(&[7001]).await;
            running.kill().await;
        });
    });
}

#[test]
fn confirmed_trial_drops_no_packet() {
    inside(|here, runtime| {
        let network = Network::new(here);
        here.nft("add table inet measurement");
        here.nft("add chain inet measurement before { type filter hook prerouting priority -400; }");
        here.nft("add chain inet measurement behind { type filter hook input priority 400; }");
        here.nft("add rule inet measurement before udp dport 7002 counter comment \"arrived\"");
        here.nft("add rule inet measurement behind udp dport 7002 counter comment \"passed\"");
        for (chain, comment) in [("before", "denied"), ("behind", "leaked")] {
            let rule = format!("udp dport {DENIED} counter comment \"{comment}\"");
            here.nft(&format!("add rule inet measurement {chain} {rule}"));
        }
        // While the lock is held, no packets are sent.
        let (pause, stop) = (Mutex::new(()), AtomicBool::new(false));
        std::thread::scope(|scope| {
            runtime.block_on(async {
                let mut paused = pause.lock().await;
                let _stop = StopFlood(&stop);
                let mut running = Running::enforcing(&stored(7001), None).await;
                scope.spawn(|| network.flood(7002, &pause, &stop));
                scope.spawn(|| network.flood(DENIED, &Mutex::new(()), &stop));
                for round in 1..=CONFIRMED_TRIALS_MAX {
                    running.send_with_trials(3 * round, "", vec![start(&policy(7002), Vec::new())]).await;
                    until(&mut running, TrialState::InForce).await;
                    drop(paused);
                    let confirmed = vec![TrialChange::Confirmed { name: "t".to_owned() }];
                    running.send_with_trials(3 * round + 1, &policy(7002), confirmed).await;
                    until(&mut running, TrialState::Confirmed).await;
                    paused = pause.lock().await;
                    running.send(3 * round + 2, &policy(7001)).await;
                    running.wait_report(|report| report.revision == 3 * round + 2).await;

                    let has_enough = |comment| counted(here, comment) > PACKETS_MIN;
                    if round >= CONFIRMED_TRIALS && has_enough("arrived") && has_enough("denied") {
                        break;
                    }
                }
                running.kill().await;
            });
        });
        let (arrived, passed) = (counted(here, "arrived"), counted(here, "passed"));
        println!("{arrived} packets during the confirmed trials, {passed} passed");
        assert!(arrived > PACKETS_MIN, "too few packets for this test: {arrived}");
        assert_eq!(passed, arrived);
        let (denied, leaked) = (counted(here, "denied"), counted(here, "leaked"));
        assert!(
            denied > PACKETS_MIN && leaked == 0,
            "{leaked} of {denied} packets passed, and no policy allows them"
        );
    });
}
