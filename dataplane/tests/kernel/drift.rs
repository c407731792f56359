//! Changes the table as other processes can, while a reconciler runs. Each change must be undone without the periodic audit, which
//! comes later than the end of each wait, and reported with the process.

use appliance_dataplane::Report;
use appliance_dataplane::nft::{Actual, Kernel, Nft};

use crate::listing::{listing, listing_without_handles, sorted_blocks};
use crate::netns::{NFT, Namespace, arrives_over_loopback, eventually, inside, sh};
use crate::reconciler::{POLICY, Running, veth};
use crate::rulesets::TABLE;

/// Denies all packets over `lo`.
const LOOPBACK: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: lo}
spec: {node: here, interfaceName: lo}
";

#[test]
fn dormant_table_is_activated_and_not_written_again() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let mut running = Running::enforcing(LOOPBACK, None).await;
            let before = listing(namespace);
            assert!(!arrives_over_loopback("127.0.0.1"), "denied");
            let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
            for round in 1..=3 {
                let generation = kernel.generation().expect("ask").expect("known");
                namespace.nft(&format!("add table inet {TABLE} {{ flags dormant; }}"));
                // The reconciler runs on this thread, so the change is not undone yet.
                assert!(arrives_over_loopback("127.0.0.1"), "the table is dormant");
                assert!(kernel.dormant().await.expect("ask"));
                let report = running.wait_report(|report| report.drift.repairs == round).await;
                assert!(!arrives_over_loopback("127.0.0.1"), "denied again");
                let change = &report.drift.last_change;
                assert!(change.starts_with("the table was set dormant (by nft (pid "), "{change}");
                assert!(change.ends_with("): set the table dormant)"), "{change}");
                assert_eq!(listing(namespace), before, "no rule has another handle");
                let now = kernel.generation().expect("ask").expect("known");
                assert_eq!(now, generation.wrapping_add(2), "one commit of nft and one of the reconciler");
            }
            running.kill().await;
            namespace.nft(&format!("add table inet {TABLE} {{ flags dormant; }}"));
            let mut without = Kernel::without_netlink(NFT.as_ref(), TABLE);
            assert!(without.dormant().await.expect("ask"), "found without netlink");
            Running::enforcing(LOOPBACK, None).await.kill().await;
            assert!(!arrives_over_loopback("127.0.0.1"), "a start activates the table");
            assert_eq!(listing(namespace), before);
        });
    });
}

/// Names in the table that the changes need.
struct Names {
    chain: String,
    set: String,
    map: String,
    interface: String,
    target: String,
    dispatcher: String,
    handle: String,
}

impl Names {
    fn of(namespace: &Namespace, known: &Actual) -> Names {
        let text = listing_without_handles(namespace);
        let set = known.sets.iter().find(|(_, set)| format!("{set:?}").contains("192.0.2.0/24"));
        let (map, elements) = known
            .maps
            .iter()
            .find(|(name, elements)| {
                text.contains(&format!("vmap @{name}"))
                    && elements.as_ref().is_some_and(|elements| !elements.is_empty())
            })
            .expect("a map in use");
        let (interface, verdict) = elements.iter().flatten().next().expect("an interface");
        let target = verdict.target().expect("a chain").to_owned();
        let rules =
            sh(&["ip", "netns", "exec", &namespace.name, NFT, "-a", "list", "chain", "inet", TABLE, &target]);
        let handle = rules
            .lines()
            .filter(|line| line.contains("comment"))
            .find_map(|line| line.rsplit_once("handle "));
        Names {
            chain: known.chains.iter().find(|(_, chain)| chain.rules.len() > 1).expect("a chain").0.clone(),
            set: set.expect("a set of clients").0.clone(),
            map: map.clone(),
            interface: interface.clone(),
            dispatcher: known
                .chains
                .iter()
                .find(|(name, _)| text.contains(&format!("chain {name} {{\n\t\ttype filter hook input")))
                .expect("input")
                .0
                .clone(),
            handle: handle.expect("a rule").1.to_owned(),
            target,
        }
    }
}

/// The nft commands, and the text that the report must contain.
fn changes(names: &Names) -> Vec<(String, String)> {
    let Names { chain, set, map, interface, target, dispatcher, handle } = names;
    let t = format!("inet {TABLE}");
    let empty = format!("flush table {t}");
    let changed = |what: &str, name: &str| format!("{what} {name} was changed");
    let added = |what: &str, name: &str| format!("{what} {name} was added");
    let deleted = |what: &str, name: &str| format!("{what} {name} was deleted");
    vec![
        (format!("delete rule {t} {target} handle {handle}"), changed("chain", target)),
        (format!("flush chain {t} {chain}"), changed("chain", chain)),
        (format!("delete element {t} {set} {{ 192.0.2.0/24 }}"), changed("set", set)),
        (format!("add element {t} {set} {{ 203.0.113.0/24 }}"), changed("set", set)),
        (format!("add element {t} {set} {{ 203.0.113.0/24 comment \"x\" }}"), changed("set", set)),
        (format!("flush set {t} {set}"), changed("set", set)),
        (format!("delete element {t} {map} {{ \"{interface}\" }}"), changed("map", map)),
        (
            format!(
                "delete element {t} {map} {{ \"{interface}\" }}; add element {t} {map} {{ \"{interface}\" : accept }}"
            ),
            changed("map", map),
        ),
        (format!("add element {t} {map} {{ \"foreign\" : drop }}"), changed("map", map)),
        (empty.clone(), changed("chain", chain)),
        (format!("{empty}; delete set {t} {set}"), deleted("set", set)),
        (format!("{empty}; delete map {t} {map}"), deleted("map", map)),
        (
            format!("{empty}; delete map {t} {map}; add map {t} {map} {{ type ifname : verdict; size 5; }}"),
            changed("map", map),
        ),
        (format!("{empty}; flush map {t} {map}; delete chain {t} {target}"), deleted("chain", target)),
        (
            format!(
                "add chain {t} foreign {{ type filter hook input priority -500; policy accept; }}; add rule {t} foreign accept"
            ),
            added("chain", "foreign"),
        ),
        (
            format!("add chain {t} foreign {{ type filter hook output priority 500; policy drop; }}"),
            added("chain", "foreign"),
        ),
        (
            format!(
                "add chain {t} foreign; add rule {t} foreign accept; insert rule {t} {dispatcher} goto foreign"
            ),
            added("chain", "foreign"),
        ),
        (format!("insert rule {t} {dispatcher} jump {{ accept; }}"), changed("chain", dispatcher)),
        (
            format!("add chain {t} {dispatcher} {{ type filter hook input priority -5; policy drop; }}"),
            changed("chain", dispatcher),
        ),
        (
            format!(
                "{empty}; delete chain {t} {dispatcher}; add chain {t} {dispatcher} {{ type filter hook input priority 77; policy accept; }}"
            ),
            changed("chain", dispatcher),
        ),
        (
            format!("{empty}; delete chain {t} {dispatcher}; add chain {t} {dispatcher}"),
            changed("chain", dispatcher),
        ),
        (
            format!(
                "add quota {t} foreign {{ over 10 mbytes; }}; insert rule {t} {dispatcher} quota name \"foreign\" accept"
            ),
            added("quota", "foreign"),
        ),
        (format!("add limit {t} foreign {{ rate 10/second; }}"), added("limit", "foreign")),
        (
            format!("add ct helper {t} foreign {{ type \"ftp\" protocol tcp; }}"),
            added("ct helper", "foreign"),
        ),
        (
            format!(
                "add map {t} foreign {{ type ipv4_addr : verdict; elements = {{ 10.0.0.1 : goto {target} }}; }}; insert rule {t} {dispatcher} ip saddr vmap @foreign"
            ),
            added("map", "foreign"),
        ),
        (
            format!("add table {t} {{ flags dormant; }}; flush chain {t} {dispatcher}"),
            "the table was set dormant".to_owned(),
        ),
        (format!("delete table {t}"), "the table was deleted".to_owned()),
        ("flush ruleset".to_owned(), "the table was deleted".to_owned()),
        (format!("delete table {t}; add table {t}"), deleted("set", "fs_in")),
    ]
}

/// The sorted blocks of the table without handles.
fn blocks(namespace: &Namespace) -> Vec<String> {
    sorted_blocks(listing_without_handles(namespace).lines())
}

async fn undone(namespace: &Namespace, running: &mut Running, change: &str, words: &str) {
    let (wanted, repairs) = (blocks(namespace), running.report.borrow().drift.repairs);
    namespace.nft(change);
    assert_ne!(blocks_or_none(namespace), wanted, "{change} must change the table");
    let report = running.wait_report(|report| report.drift.repairs > repairs).await;
    assert_eq!(blocks(namespace), wanted, "after {change}");
    let reported = &report.drift.last_change;
    assert!(reported.contains(words) && reported.contains("(by nft (pid "), "after {change}: {reported}");
}

#[test]
fn every_change_by_another_process_is_undone_and_reported() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
            let mut running = Running::enforcing(POLICY, None).await;
            let count = changes(&Names::of(namespace, &kernel.list().await.expect("list"))).len();
            for at in 0..count {
                // Each repair changes handles.
                let names = Names::of(namespace, &kernel.list().await.expect("list"));
                let (change, words) = changes(&names).swap_remove(at);
                undone(namespace, &mut running, &change, &words).await;
            }
            let chains = kernel.list().await.expect("list").chains;
            for chain in chains.keys() {
                let change = format!("insert rule inet {TABLE} {chain} accept");
                undone(namespace, &mut running, &change, &format!("chain {chain} was changed")).await;
            }
            running.kill().await;
        });
    });
}

/// Another process flushes the ruleset without pause for three seconds.
#[test]
fn policy_is_restored_after_constant_flushes() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let mut running = Running::enforcing(POLICY, None).await;
            let wanted = blocks(namespace);
            let name = namespace.name.clone();
            let flood =
                "end=$(($(date +%s) + 3)); while [ $(date +%s) -lt $end ]; do nft flush ruleset; done";
            let flood =
                tokio::task::spawn_blocking(move || sh(&["ip", "netns", "exec", &name, "sh", "-c", flood]));
            flood.await.expect("it ends");
            eventually(async || {
                let listed = blocks_or_none(namespace);
                if listed == wanted { Ok(()) } else { Err(listed) }
            })
            .await;
            let report = running.wait_report(|report: &Report| report.drift.repairs > 0).await;
            println!("{} repairs in 3 s", report.drift.repairs);
            assert!(report.drift.repairs < 30, "too many repairs: {}", report.drift.repairs);
            // A repair can find the last flush before its event, so the report may not name the process.
            assert!(report.drift.last_change.contains("deleted"), "{}", report.drift.last_change);
            running.kill().await;
        });
    });
}

/// nft begins a listing again after each commit. Here it cannot list at all, so the result does not depend on its speed.
#[test]
fn table_is_listed_while_another_program_writes_its_own() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            Running::enforcing(POLICY, None).await.kill().await;
            let rules: String = (1..3_000).map(|port| format!("tcp dport {port} accept\n")).collect();
            namespace.nft(&format!("table inet {TABLE} {{\nchain long {{\n{rules}}}\n}}"));
            let mut kernel = Kernel::open("/bin/false".as_ref(), TABLE);
            let expected = kernel.list().await.expect("list");
            assert_eq!(expected.chains["long"].rules.len(), 2_999);

            namespace.nft("table inet other { set seen { type ipv4_addr; }; }");
            let name = namespace.name.clone();
            let writes = "for n in $(seq 250); do nft add element inet other seen { 198.18.0.$n }; done";
            let writer =
                tokio::task::spawn_blocking(move || sh(&["ip", "netns", "exec", &name, "sh", "-c", writes]));
            while !writer.is_finished() {
                assert!(kernel.list().await.expect("list") == expected);
            }
            writer.await.expect("all writes succeed");
        });
    });
}

/// The same for a table that may be missing.
fn blocks_or_none(namespace: &Namespace) -> Vec<String> {
    if namespace.nft("list tables").contains(TABLE) { blocks(namespace) } else { Vec::new() }
}

/// Causes more events than the socket's buffer can hold. One of them belongs to a change of our table.
#[test]
fn change_is_undone_if_its_event_was_lost() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            veth(namespace);
            let mut running = Running::enforcing(POLICY, None).await;
            let (before, wanted) = (listing(namespace), blocks(namespace));
            let dispatcher =
                Names::of(namespace, &Kernel::open(NFT.as_ref(), TABLE).list().await.expect("list"))
                    .dispatcher;
            let many: Vec<String> =
                (0..400_000u32).map(|at| std::net::Ipv4Addr::from(0x0a00_0000 + at).to_string()).collect();
            let file = tempfile::NamedTempFile::new().expect("a file");
            let script = format!(
                "table ip other {{ set s {{ type ipv4_addr; elements = {{ {} }}; }}; }}\ninsert rule inet {TABLE} {dispatcher} accept\n",
                many.join(", ")
            );
            std::fs::write(file.path(), script).expect("write");
            // The reconciler runs on this thread, so it cannot read the events during this command.
            namespace.run(&format!("nft -f {}", file.path().display()));
            assert_ne!(listing(namespace), before);
            let report = running.wait_report(|report| report.drift.repairs == 1).await;
            assert_eq!(
                report.drift.last_change,
                format!("chain {dispatcher} was changed"),
                "the process is not known"
            );
            assert_eq!(blocks(namespace), wanted);
            running.kill().await;
        });
    });
}
