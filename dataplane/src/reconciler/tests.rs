//! Tests of the control loop with a kernel in memory.

mod trials;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use appliance_host::interfaces::{Interface, Interfaces};
use appliance_resources::{EndpointState, EnforcementState};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::*;
use crate::nft::actual::Actual;
use crate::nft::fake::FakeNft;
use crate::nft::{Event, Generations, Nft, NftError, Operation, Ruleset};
use crate::policy::Calculator;
use crate::reconciler::control_loop::{RETRY_MAX, SAVE_DELAY, STOP_TIMEOUT};
use crate::rule_renderer::golden_case::updates;
use crate::rule_renderer::render;
use crate::saved_ruleset::{RulesetWriter, last_revision};

/// The fake kernel, shared with the test, which changes it as other processes would.
#[derive(Clone, Default)]
struct Shared {
    fake: Arc<Mutex<FakeNft>>,
    /// Wakes the reader of events after each access, which may have caused one.
    accessed: Arc<Notify>,
}

impl Shared {
    fn with<T>(&self, ask: impl FnOnce(&mut FakeNft) -> T) -> T {
        let result = ask(&mut self.fake.lock().unwrap_or_else(PoisonError::into_inner));

        self.accessed.notify_waiters();
        result
    }

    /// The futures of the fake are always ready.
    fn now<T>(&self, ask: impl AsyncFnOnce(&mut FakeNft) -> T) -> T {
        use futures_util::FutureExt;
        self.with(|fake| ask(fake).now_or_never().expect("the fake does not wait"))
    }

    fn transactions(&self) -> usize {
        self.with(|fake| fake.log.len())
    }
}

impl Nft for Shared {
    async fn dormant(&mut self) -> Result<bool, NftError> {
        self.now(async |fake| fake.dormant().await)
    }

    async fn list(&mut self) -> Result<Actual, NftError> {
        self.now(async |fake| fake.list().await)
    }

    async fn text(&mut self) -> Result<Option<String>, NftError> {
        self.now(async |fake| fake.text().await)
    }

    async fn run(&mut self, transaction: &[Operation]) -> Result<Generations, NftError> {
        self.now(async |fake| fake.run(transaction).await)
    }

    async fn load(&mut self, script: String) -> Result<Generations, NftError> {
        self.now(async |fake| fake.load(script).await)
    }

    async fn check(&mut self, transaction: &[Operation]) -> Result<(), NftError> {
        self.now(async |fake| fake.check(transaction).await)
    }

    fn generation(&mut self) -> Result<Option<u32>, NftError> {
        self.with(FakeNft::generation)
    }

    fn handles(&mut self, chains: &[&str]) -> Result<Option<BTreeMap<String, Vec<u64>>>, NftError> {
        self.with(|nft| nft.handles(chains))
    }

    fn expires_in(&mut self, set: &str) -> Result<Option<Duration>, NftError> {
        self.with(|fake| fake.expires_in(set))
    }

    async fn events(&mut self) -> Vec<Event> {
        loop {
            let events = self.drain();
            if !events.is_empty() {
                return events;
            }
            self.accessed.notified().await;
        }
    }

    fn drain(&mut self) -> Vec<Event> {
        self.with(FakeNft::drain)
    }
}

const ENDPOINTS: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: good, labels: {role: good}}
spec: {node: here, interfaceName: eth0}
---
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: bad, labels: {role: bad}}
spec: {node: here, interfaceName: eth1}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: fine}
spec: {selector: role == 'good', ingress: [{action: Allow}]}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: unsupported}
spec: {selector: role == 'bad', ingress: [{action: Allow}]}
";

fn input(revision: u64, yaml: &str) -> Input {
    Input::Updates { revision, updates: updates(yaml), trials: Vec::new() }
}

fn interfaces(names: &[&str]) -> Option<Interfaces> {
    Some(
        names
            .iter()
            .map(|name| ((*name).to_owned(), Interface { up: true, ..Interface::default() }))
            .collect(),
    )
}

struct Running {
    fake: Shared,
    inputs: mpsc::Sender<Input>,
    links: watch::Sender<Option<Interfaces>>,
    report: watch::Receiver<Report>,
    always_open: watch::Sender<AlwaysOpen>,
    _stop: oneshot::Sender<()>,
}

impl Running {
    fn start(fake: Shared) -> Running {
        Running::start_in(fake, None)
    }

    fn start_in(fake: Shared, state_dir: Option<&Path>) -> Running {
        Running::start_with(fake, state_dir, |_| {})
    }

    fn start_with(
        fake: Shared,
        state_dir: Option<&Path>,
        edit: impl FnOnce(&mut ControlLoop<Shared>),
    ) -> Running {
        let (inputs, receiver) = mpsc::channel(16);
        let (links, links_receiver) = watch::channel(None);
        let (sender, report) = watch::channel(Report::default());
        let (stop, stopped) = oneshot::channel::<()>();
        let shutdown = async move {
            let _ = stopped.await;
        };
        let (always_open, always_open_receiver) = watch::channel(RenderOptions::default().always_open);
        let state_dir = state_dir.map(Path::to_owned);
        let options = Options { always_open: always_open_receiver, state_dir, ..Options::new("here") };
        let mut enforcing = ControlLoop::new(options, fake.clone(), sender);
        edit(&mut enforcing);
        tokio::spawn(async move { enforcing.run(receiver, links_receiver, shutdown).await });
        Running { fake, inputs, links, report, always_open, _stop: stop }
    }

    async fn enforcing(fake: Shared) -> Running {
        Running::enforcing_in(fake, None).await
    }

    async fn enforcing_in(fake: Shared, state_dir: Option<&Path>) -> Running {
        let mut running = Running::start_in(fake, state_dir);
        running.sync().await;
        running
    }

    /// Sends [`ENDPOINTS`] as the whole store, and waits until it is enforced.
    async fn sync(&mut self) {
        self.inputs.send(input(1, ENDPOINTS)).await.unwrap();
        self.inputs.send(Input::InSync { revision: 1 }).await.unwrap();
        self.links.send_replace(interfaces(&["eth0", "eth1"]));
        self.until(|report| report.state == EnforcementState::Enforcing).await;
    }

    async fn until(&mut self, wanted: impl Fn(&Report) -> bool) -> Report {
        // Time is paused and jumps when all tasks wait, so this takes no real time.
        let waited = tokio::time::timeout(Duration::from_secs(600), self.report.wait_for(wanted)).await;
        let found = waited.map(|found| found.expect("the control loop runs").clone());
        found.unwrap_or_else(|_| panic!("still: {:#?}", *self.report.borrow()))
    }
}

#[tokio::test(start_paused = true)]
async fn kernel_is_not_changed_before_store_and_interfaces_are_known() {
    let mut running = Running::start(Shared::default());
    running.inputs.send(input(1, ENDPOINTS)).await.unwrap();
    running.inputs.send(Input::InSync { revision: 5 }).await.unwrap();
    tokio::time::sleep(Duration::from_secs(400)).await;
    assert_eq!(running.fake.transactions(), 0, "also not by audits");
    assert_eq!(running.report.borrow().state, EnforcementState::WaitingForSync);
    running.links.send_replace(interfaces(&["eth0"]));
    let report = running.until(|report| report.state == EnforcementState::Enforcing).await;
    assert_eq!(report.revision, 5);
    assert_eq!(running.fake.transactions(), 1, "no new interval set, so everything is one transaction");
}

#[tokio::test(start_paused = true)]
async fn thousand_writes_in_a_second_are_about_a_hundred_transactions() {
    let mut running = Running::enforcing(Shared::default()).await;
    for port in 2..1_002 {
        let policy = format!(
            "{{apiVersion: projectcalico.org/v3, kind: GlobalNetworkPolicy, metadata: {{name: p}}, \
                      spec: {{ingress: [{{action: Allow, protocol: TCP, destination: {{ports: [{port}]}}}}]}}}}"
        );
        running.inputs.send(input(port, &policy)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    running.until(|report| report.revision == 1_001).await;
    assert!((50..150).contains(&running.fake.transactions()), "{}", running.fake.transactions());
}

/// The ruleset that [`Running::enforcing`] enforces.
fn enforced() -> Ruleset {
    let mut calculator = Calculator::new("here");
    updates(ENDPOINTS).into_iter().for_each(|update| calculator.on_update(update));
    calculator.on_in_sync();
    calculator.on_interfaces(&interfaces(&["eth0", "eth1"]).unwrap());
    render(&calculator.flush().unwrap(), &RenderOptions::default())
}

#[tokio::test(start_paused = true)]
async fn last_ruleset_is_kept_until_the_store_is_known() {
    let (state, fake) = (tempfile::tempdir().unwrap(), Shared::default());
    let running = Running::enforcing_in(fake.clone(), Some(state.path())).await;
    tokio::time::sleep(2 * SAVE_DELAY).await;
    assert_eq!(last_revision(state.path()), Some(1));
    drop(running);
    fake.with(|fake| fake.scripts.push(enforced()));
    let (last, before) = (fake.with(|fake| fake.actual().clone()), fake.transactions());

    let mut running = Running::start_in(fake.clone(), Some(state.path()));
    running.links.send_replace(interfaces(&["eth0"]));
    running
        .inputs
        .send(input(1, "{apiVersion: projectcalico.org/v3, kind: Tier, metadata: {name: t}}"))
        .await
        .unwrap();
    tokio::time::sleep(Duration::from_secs(400)).await;
    assert_eq!(fake.transactions(), before, "the table stays as it is");
    for (round, operation) in
        (1..).zip([Operation::DeleteTable, Operation::FlushChain { name: "input".to_owned() }])
    {
        let foreign = [operation];
        fake.with(|fake| fake.commit_foreign(&foreign, "nft (pid 7)", "changed the table"));
        let report = running.until(|report| report.drift.repairs == round).await;
        assert_eq!((report.state, report.revision), (EnforcementState::WaitingForSync, 0));
        assert!(report.drift.last_change.ends_with("(by nft (pid 7): changed the table)"), "{report:?}");
        let restored = fake.with(|fake| fake.actual().clone());
        assert_eq!(last.differences(&restored), []);
    }
    let repaired = fake.transactions();
    tokio::time::sleep(Duration::from_secs(400)).await;
    assert_eq!(fake.transactions(), repaired, "the repair does not count as a change by another process");

    running.inputs.send(Input::InSync { revision: 9 }).await.unwrap();
    running.until(|report| report.state == EnforcementState::Enforcing && report.revision == 9).await;
    assert_ne!(
        last.differences(&fake.with(|fake| fake.actual().clone())),
        [],
        "the policy of the store is enforced"
    );
}

#[tokio::test(start_paused = true)]
async fn loading_the_saved_ruleset_is_retried() {
    let (state, fake) = (tempfile::tempdir().unwrap(), Shared::default());
    std::fs::write(
        state.path().join(crate::saved_ruleset::RULESET_FILE),
        crate::nft::script::boot(&enforced()),
    )
    .unwrap();
    // The table is missing at the start, and the kernel refuses the script at first.
    let mut running = Running::start_in(fake.clone(), Some(state.path()));
    tokio::time::sleep(3 * RETRY_MAX).await;
    assert_eq!(fake.transactions(), 0);
    fake.with(|fake| fake.scripts.push(enforced()));
    let report = running.until(|report| report.drift.repairs == 1).await;
    assert_eq!(report.drift.last_change, "the table was missing");
    assert!(fake.with(|fake| fake.actual().table));
}

/// A kernel and a state directory after a reconciler has ended. The saved ruleset is the one in the kernel.
async fn after_stop() -> (tempfile::TempDir, Shared) {
    let (state, fake) = (tempfile::tempdir().unwrap(), Shared::default());
    let running = Running::enforcing_in(fake.clone(), Some(state.path())).await;
    tokio::time::sleep(2 * SAVE_DELAY).await;
    drop(running);
    // The loop ends when it wakes up.
    tokio::time::sleep(STOP_TIMEOUT).await;
    fake.with(|fake| fake.scripts.push(enforced()));
    (state, fake)
}

/// Another process changes the table while no reconciler runs.
fn change_while_stopped(fake: &Shared, operations: Vec<Operation>) {
    fake.with(|fake| {
        fake.commit_foreign(&operations, "nft (pid 7)", "changed the table");
        fake.drain();
    });
}

#[tokio::test(start_paused = true)]
async fn changes_while_the_program_was_stopped_are_undone() {
    let flush_all = |fake: &Shared| {
        let chains: Vec<String> = fake.with(|fake| fake.actual().chains.keys().cloned().collect());
        chains.into_iter().map(|name| Operation::FlushChain { name }).collect::<Vec<_>>()
    };
    let one_rule = Operation::FlushChain { name: "hep/good/input".to_owned() };
    for emptied in [true, false] {
        let (state, fake) = after_stop().await;
        let last = fake.with(|fake| fake.actual().clone());
        let operations = if emptied { flush_all(&fake) } else { vec![one_rule.clone()] };
        change_while_stopped(&fake, operations);
        let mut running = Running::start_in(fake.clone(), Some(state.path()));
        let report = running.until(|report| report.drift.repairs == 1).await;
        assert!(report.drift.last_change.contains("chain hep/good/input was changed"), "{report:?}");
        assert_eq!(last.differences(&fake.with(|fake| fake.actual().clone())), []);
        let repaired = fake.transactions();
        tokio::time::sleep(Duration::from_secs(400)).await;
        assert_eq!(fake.transactions(), repaired, "it is repaired once");
    }
}

#[tokio::test(start_paused = true)]
async fn listing_of_the_first_loop_is_used_unless_the_table_has_changed() {
    for is_changed in [false, true] {
        let (state, fake) = after_stop().await;
        let last = fake.with(|fake| fake.actual().clone());

        let options = Options { state_dir: Some(state.path().to_owned()), ..Options::new("") };
        let mut first = ControlLoop::new(options, fake.clone(), watch::Sender::default());
        first.keep_last_ruleset().await;
        if is_changed {
            change_while_stopped(&fake, vec![Operation::FlushChain { name: "hep/good/input".to_owned() }]);
        }

        let listings = fake.with(|fake| fake.listings);
        let mut running = Running::start_with(fake.clone(), Some(state.path()), |second| {
            second.earlier_listing = first.into_listing();
        });
        running.sync().await;

        assert_eq!(fake.with(|fake| fake.listings) > listings, is_changed);
        assert_eq!(last.differences(&fake.with(|fake| fake.actual().clone())), []);
    }
}

#[tokio::test(start_paused = true)]
async fn table_newer_than_the_saved_ruleset_is_replaced_only_if_it_is_empty() {
    for operation in [
        Operation::FlushChain { name: "hep/good/input".to_owned() },
        Operation::DeleteMapElement { map: "endpoints/input".to_owned(), interface: "eth0".to_owned() },
    ] {
        let (state, fake) = after_stop().await;
        RulesetWriter::new(state.path()).record_revision(2).await;
        change_while_stopped(&fake, vec![operation]);
        let running = Running::start_in(fake.clone(), Some(state.path()));
        tokio::time::sleep(Duration::from_secs(400)).await;
        assert_eq!(running.report.borrow().drift.repairs, 0, "it may be the last change of this program");
    }
    let (state, fake) = after_stop().await;
    RulesetWriter::new(state.path()).record_revision(2).await;
    let elements = fake.with(|fake| fake.actual().maps.clone());
    let delete = |(map, elements): (String, Option<BTreeMap<String, _>>)| {
        let interfaces = elements.unwrap_or_default().into_keys().collect::<Vec<_>>();
        interfaces
            .into_iter()
            .map(move |interface| Operation::DeleteMapElement { map: map.clone(), interface })
    };
    change_while_stopped(&fake, elements.into_iter().flat_map(delete).collect());
    let mut running = Running::start_in(fake.clone(), Some(state.path()));
    running.until(|report| report.drift.repairs == 1).await;
}

#[tokio::test(start_paused = true)]
async fn change_between_load_and_listing_is_undone() {
    let (state, fake) = after_stop().await;
    let last = fake.with(|fake| fake.actual().clone());
    change_while_stopped(&fake, vec![Operation::DeleteTable]);
    let quick = vec![Operation::FlushChain { name: "hep/good/input".to_owned() }];
    fake.with(|fake| fake.after_load = Some(quick));
    let mut running = Running::start_in(fake.clone(), Some(state.path()));
    let report = running.until(|report| report.drift.repairs == 1).await;
    assert!(report.drift.last_change.contains("chain hep/good/input was changed"), "{report:?}");
    assert_eq!(last.differences(&fake.with(|fake| fake.actual().clone())), []);
}

#[tokio::test(start_paused = true)]
async fn previous_ruleset_is_loaded_if_nft_refuses_the_last_one() {
    let (state, fake) = after_stop().await;
    let newer = Ruleset { sets: BTreeMap::new(), ..Ruleset::new("appliance") };
    let writer = RulesetWriter::new(state.path());
    writer.save(&newer, crate::saved_ruleset::Notes::default());
    writer.finish().await;
    change_while_stopped(&fake, vec![Operation::DeleteTable]);
    let mut running = Running::start_in(fake.clone(), Some(state.path()));
    running.until(|report| report.drift.repairs == 1).await;
    assert!(fake.with(|fake| fake.actual().chains.contains_key("hep/good/input")));
}

#[tokio::test(start_paused = true)]
async fn revision_without_changes_for_this_node_needs_no_transaction() {
    let mut running = Running::enforcing(Shared::default()).await;
    let before = running.fake.transactions();
    let nothing = Input::Updates { revision: 99, updates: Vec::new(), trials: Vec::new() };
    running.inputs.send(nothing).await.unwrap();
    running.until(|report| report.revision == 99).await;
    assert_eq!(running.fake.transactions(), before);
}

#[tokio::test(start_paused = true)]
async fn connections_to_a_new_member_are_allowed() {
    let running = Running::enforcing(Shared::default()).await;
    let before = running.fake.transactions();
    let members = AlwaysOpen::for_node([].into(), ["10.0.0.2:2380".parse().unwrap()].into());
    running.always_open.send_replace(members.clone());
    let opened = async {
        while running.fake.transactions() == before {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(600), opened).await.expect("programmed");
    let after = running.fake.transactions();
    running.always_open.send_replace(members);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(running.fake.transactions(), after, "the same members again change nothing");
}

#[tokio::test(start_paused = true)]
async fn failure_is_reported_and_retried() {
    let fake = Shared::default();
    fake.with(|fake| fake.unavailable = 4);
    let mut running = Running::start(fake);
    running.links.send_replace(interfaces(&["eth0"]));
    running.inputs.send(input(1, ENDPOINTS)).await.unwrap();
    running.inputs.send(Input::InSync { revision: 1 }).await.unwrap();
    let report = running.until(|report| report.message.contains("cannot run")).await;
    assert_ne!(report.state, EnforcementState::Enforcing);
    let report = running.until(|report| report.state == EnforcementState::Enforcing).await;
    assert_eq!(report.message, "");
    running.fake.with(|fake| fake.unavailable = 1);
    running
        .inputs
        .send(input(1, &ENDPOINTS.replace("interfaceName: eth1", "interfaceName: eth2")))
        .await
        .unwrap();
    running.until(|report| report.state == EnforcementState::Failed).await;
    running.until(|report| report.state == EnforcementState::Enforcing).await;
}

#[tokio::test(start_paused = true)]
async fn refused_policy_denies_only_its_endpoint() {
    let fake = Shared::default();
    fake.with(|fake| fake.refused_label = Some("unsupported".to_owned()));
    let mut running = Running::enforcing(fake).await;
    let report = running.until(|report| !report.refusals.is_empty()).await;
    let state = |name: &str| report.endpoints.iter().find(|endpoint| endpoint.name == name).unwrap().state;
    assert_eq!((state("good"), state("bad")), (EndpointState::Up, EndpointState::Error));
    let refused: Vec<_> =
        report.refusals.iter().map(|refusal| (&refusal.name[..], &refusal.reason[..])).collect();
    assert!(
        matches!(refused[..], [("bad", reason)] if reason.contains("Operation not supported")),
        "{refused:?}"
    );
    let filtered = |fake: &mut FakeNft| {
        fake.actual().maps["endpoints/input"].clone().unwrap().into_keys().collect::<Vec<_>>()
    };
    assert_eq!(running.fake.with(filtered), ["eth0", "eth1"], "both interfaces are filtered");
    let first = running.fake.with(|fake| format!("{:?}", fake.log[0]));
    assert!(
        first.contains("hep/good ingress: a policy cannot be enforced"),
        "closed during the search: {first}"
    );

    running.fake.with(|fake| fake.refused_label = None);
    running.inputs.send(input(1, &ENDPOINTS.replace("[{action: Allow}]", "[{action: Deny}]"))).await.unwrap();
    running.until(|report| report.refusals.is_empty() && report.state == EnforcementState::Enforcing).await;
}

#[tokio::test(start_paused = true)]
async fn disarmed_host_is_reported_until_it_is_armed() {
    let mut running = Running::enforcing(Shared::default()).await;
    running.fake.with(|fake| fake.disarmed = Some(Duration::from_secs(600)));
    let report = running.until(|report| report.state == EnforcementState::Disarmed).await;
    assert!(report.message.starts_with("disarmed by an operator until 2"), "{report:?}");
    running.fake.with(|fake| fake.disarmed = None);
    let report = running.until(|report| report.state == EnforcementState::Enforcing).await;
    assert_eq!(report.message, "");
}

#[tokio::test(start_paused = true)]
async fn change_by_another_process_is_undone_within_a_second_and_reported() {
    let mut running = Running::enforcing(Shared::default()).await;
    let wanted = running.fake.with(|fake| fake.actual().clone());
    let foreign = [Operation::DeleteTable];
    running.fake.with(|fake| fake.commit_foreign(&foreign, "nft (pid 7)", "deleted the table"));

    tokio::time::sleep(Duration::from_secs(1)).await;
    let restored = running.fake.with(|fake| fake.actual().clone());
    assert_eq!(wanted.differences(&restored), []);

    let report = running.until(|report| report.drift.repairs == 1).await;
    assert_eq!(report.drift.last_change, "the table was deleted (by nft (pid 7): deleted the table)");
}

#[tokio::test(start_paused = true)]
async fn change_without_an_event_is_found_by_its_generation() {
    let mut running = Running::enforcing(Shared::default()).await;
    let foreign = [Operation::FlushChain { name: "input".to_owned() }];
    running.fake.with(|fake| {
        fake.commit_foreign(&foreign, "nft (pid 7)", "deleted rule from chain input");
        fake.drain();
    });
    let report = running.until(|report| report.drift.repairs == 1).await;
    assert_eq!(report.drift.last_change, "chain input was changed");
}

#[tokio::test(start_paused = true)]
async fn dormant_table_is_activated() {
    let mut running = Running::enforcing(Shared::default()).await;
    let before = running.fake.transactions();
    running.fake.with(|fake| {
        fake.dormant = true;
        fake.commit_foreign(&[], "nft (pid 7)", "set the table dormant");
    });
    let report = running.until(|report| report.drift.repairs == 1).await;
    let change = "the table was set dormant (by nft (pid 7): set the table dormant)";
    assert_eq!(report.drift.last_change, change);
    let committed = running.fake.with(|fake| fake.log.split_off(before + 1));
    assert_eq!(committed.concat(), [Operation::AddTable]);
}

#[tokio::test(start_paused = true)]
async fn changes_of_other_tables_are_ignored() {
    let running = Running::enforcing(Shared::default()).await;
    let before = running.fake.transactions();
    running.fake.with(|fake| fake.commit_foreign(&[], "nft (pid 7)", ""));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(running.fake.transactions(), before + 1, "only the one of the other process");
    assert_eq!(running.report.borrow().drift.repairs, 0);
}

#[tokio::test(start_paused = true)]
async fn repeated_changes_are_undone_with_pauses() {
    let mut running = Running::enforcing(Shared::default()).await;
    let start = Instant::now();
    for round in 1..=20 {
        let foreign = [Operation::DeleteTable];
        running.fake.with(|fake| fake.commit_foreign(&foreign, "other (pid 8)", "deleted the table"));
        running.until(|report| report.drift.repairs == round).await;
    }
    let virtual_time = start.elapsed();
    assert!(
        virtual_time > Duration::from_secs(5) && virtual_time < Duration::from_secs(20),
        "{virtual_time:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn table_is_compared_at_the_configured_interval() {
    let configuration = |name: &str, interval: &str| {
        let kind = "apiVersion: projectcalico.org/v3\nkind: FelixConfiguration";
        format!("{kind}\nmetadata: {{name: {name}}}\nspec: {{nftablesRefreshInterval: {interval}}}\n")
    };
    let running = Running::enforcing(Shared::default()).await;
    for (configuration, expected) in [
        (configuration("default", "20s"), 10),
        (configuration("node.here", "100s"), 2),
        (configuration("node.here", "'0'"), 0),
    ] {
        running.inputs.send(input(1, &configuration)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = running.fake.with(|fake| fake.listings);
        tokio::time::sleep(Duration::from_secs(205)).await;
        assert_eq!(running.fake.with(|fake| fake.listings) - before, expected, "{configuration}");
    }
}

/// Real time, because paused time does not pass while a thread waits for the disk.
#[tokio::test]
async fn hanging_disk_does_not_stop_enforcement() {
    let state = tempfile::tempdir().unwrap();
    let pipe = state.path().join("ruleset.nft.new");
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
    let mut running = Running::enforcing_in(Shared::default(), Some(state.path())).await;
    // Now the first ruleset is being saved, which hangs.
    tokio::time::sleep(SAVE_DELAY + Duration::from_millis(500)).await;
    let changed = ENDPOINTS.replace("{action: Allow}", "{action: Deny}");
    running.inputs.send(input(2, &changed)).await.unwrap();
    let enforced = running.report.wait_for(|report| report.revision == 2);
    let result = tokio::time::timeout(Duration::from_secs(60), enforced).await.map(drop);
    // The disk answers again, so that the test can end.
    let _pipe = std::fs::File::options().read(true).write(true).open(&pipe);
    std::fs::remove_file(pipe).unwrap();
    result.expect("revision 2 is in force");
}
