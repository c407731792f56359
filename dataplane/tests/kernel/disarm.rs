//! Opens and closes a host with real packets, while a reconciler runs and after it was killed.

use std::time::Duration;

use appliance_dataplane::Report;
use appliance_dataplane::disarm::{DisarmError, Firewall};
use appliance_resources::EnforcementState;

use crate::listing::listing;
use crate::netns::{Namespace, arrives_over_loopback, eventually, inside};
use crate::reconciler::Running;
use crate::rulesets::TABLE;

/// Denies all packets over `lo`, also before connection tracking, so that there are more base chains.
const CLOSED: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: lo, labels: {role: lo}}
spec: {node: here, interfaceName: lo}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: raw}
spec: {selector: role == 'lo', doNotTrack: true, applyOnForward: true, ingress: [{action: Deny}], egress: [{action: Deny}]}
";

const ADDRESSES: [&str; 2] = ["127.0.0.1", "::1"];

/// Longer than each test.
const LONG: Duration = Duration::from_secs(600);

/// Whether packets over `lo` arrive, over both families.
fn is_open() -> bool {
    let arrives = ADDRESSES.map(arrives_over_loopback);
    assert_eq!(arrives[0], arrives[1], "both families are open or closed");
    arrives[0]
}

fn set(namespace: &Namespace) -> String {
    namespace.nft(&format!("list set inet {TABLE} disarmed"))
}

#[test]
fn kernel_closes_the_host_again_without_a_process() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            Running::enforcing(CLOSED, None).await.kill().await;
            let before = listing(namespace);
            let firewall = Firewall::open(TABLE).expect("enforcing");
            assert!(!is_open());
            firewall.disarm(LONG).expect("disarmed");
            assert!(is_open());

            firewall.disarm(Duration::from_secs(1)).expect("disarmed");
            // The time can end between the packets of the two families.
            eventually(async || match ADDRESSES.map(arrives_over_loopback) {
                [false, false] => Ok(()),
                open => Err(open),
            })
            .await;
            assert_eq!(listing(namespace), before, "only the members of the set have changed");
        });
    });
}

#[test]
fn second_disarm_replaces_the_time_and_arm_closes_the_host() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            Running::enforcing(CLOSED, None).await.kill().await;
            let firewall = Firewall::open(TABLE).expect("enforcing");
            assert!(!firewall.arm().expect("armed"), "the host was not disarmed");
            firewall.disarm(Duration::from_secs(3_600)).expect("disarmed");
            assert!(set(namespace).contains("timeout 1h"), "{}", set(namespace));
            firewall.disarm(LONG).expect("disarmed");
            assert!(set(namespace).contains("timeout 10m") && !set(namespace).contains("timeout 1h"));
            assert!(is_open());
            assert!(firewall.arm().expect("armed"));
            assert!(!is_open() && !set(namespace).contains("elements"));
        });
    });
}

#[test]
fn reconciler_keeps_a_disarmed_host_open_and_reports_it() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let mut running = Running::enforcing(CLOSED, None).await;
            let firewall = Firewall::open(TABLE).expect("enforcing");
            firewall.disarm(LONG).expect("disarmed");
            let report = running.wait_report(|report| report.state == EnforcementState::Disarmed).await;
            assert_eq!(report.drift.repairs, 0, "{report:?}");
            assert!(is_open());
            running.kill().await;
            let mut running = Running::start(None);
            running.send_all(CLOSED).await;
            let is_disarmed =
                |report: &Report| report.state == EnforcementState::Disarmed && report.revision == 1;
            let report = running.wait_report(is_disarmed).await;
            assert_eq!(report.drift.repairs, 0, "{report:?}");
            assert!(is_open(), "a restart keeps the host open");

            // A member without a timeout would open the host forever.
            let set = format!("inet {TABLE} disarmed");
            namespace.nft(&format!("flush set {set}; add element {set} {{ ipv4, ipv6 }}"));
            let report = running.wait_report(|report| report.drift.repairs == 1).await;
            assert!(report.drift.last_change.starts_with("set disarmed was changed"), "{report:?}");
            assert!(!is_open());
            running.wait_report(|report| report.state == EnforcementState::Enforcing).await;
        });
    });
}

#[test]
fn tables_that_drop_packets_are_named() {
    inside(|namespace, runtime| {
        assert!(matches!(Firewall::open(TABLE), Err(DisarmError::NotEnforcing(_))), "there is no table");
        runtime.block_on(async { Running::enforcing(CLOSED, None).await.kill().await });
        for (table, body) in [
            ("inet counts", "chain c { type filter hook input priority 0; counter accept; }"),
            ("ip drops", "chain c { type filter hook input priority 0; tcp dport 9 drop; }"),
            ("ip6 rejects", "chain c { type filter hook input priority 0; tcp dport 9 reject; }"),
            ("inet closed", "chain c { type filter hook forward priority 0; policy drop; }"),
        ] {
            namespace.nft(&format!("table {table} {{ {body}; }}"));
        }
        let firewall = Firewall::open(TABLE).expect("enforcing");
        let found = firewall.other_tables_that_drop().expect("listed");
        assert_eq!(found.into_iter().collect::<Vec<_>>(), ["inet closed", "ip drops", "ip6 rejects"]);

        namespace.nft(&format!("delete table inet {TABLE}; add table inet {TABLE}"));
        assert!(firewall.disarm(LONG).unwrap_err().to_string().contains("the table is incomplete"));
    });
}
