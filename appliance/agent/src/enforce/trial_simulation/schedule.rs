//! The schedules of the trial simulation. A *schedule* is a random sequence of operator requests and faults, with a pause after each.
//! `random` builds a schedule from a seed, and `run` plays it against one simulated host.

use std::time::Duration;

use appliance_dataplane::nft::{KernelEvent, Operation};
use appliance_resources::TrialPhase;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::checker::{Checker, SUSPENDED};
use super::cluster::{Cluster, Link, Request};
use super::daemon;
use super::host::{Fault, Host};
use crate::rng::Rng;

/// The steps of a schedule after the beginning of its first trial.
const LATER_STEPS: usize = 5;

/// An action, and the time until the next one.
pub(super) type Step = (Action, Duration);

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Begin(Request),
    End(TrialPhase),
    /// Changes an endpoint that is part of no trial.
    WriteOther,
    Link(Link),
    /// The link returns, and the host receives a snapshot.
    Snapshot,
    Kill,
    /// The daemon stops until the next `Continue` or start.
    Hang,
    Continue,
    Restart,
    /// The host loses its table and the last revision, and starts with this link.
    Reboot(Link),
    Suspend(Duration),
    /// A fault after this number of transactions.
    Fault(usize, Fault),
    /// A fault in the next transaction that sets the timer of a trial.
    TimerFault(Fault),
    /// Another process deletes the nftables table.
    DeleteTable,
    /// Another process adds a chain to the table.
    AddChain,
}

/// The schedule of a seed: a random action, the beginning of a trial, and `LATER_STEPS` further actions.
pub(super) fn random(seed: u64) -> Vec<Step> {
    let rng = &mut Rng::new(seed);
    let mut actions = vec![action(rng), begin(rng)];
    actions.extend((0..LATER_STEPS).map(|_| action(rng)));
    let step = |action| {
        let limit = *rng.choose(&[10, 1_000, 6_000]);
        (action, Duration::from_millis(1 + rng.below(limit)))
    };
    actions.into_iter().map(step).collect()
}

fn begin(rng: &mut Rng) -> Action {
    let duration = Duration::from_secs(*rng.choose(&[5, 5, 8, 3_600]));
    Action::Begin(Request {
        name: rng.choose::<&str>(&["a", "b"]),
        duration,
        year: *rng.choose(&[1970, 2026, 2100]),
    })
}

/// A random action. The width of each range below is the weight of its actions.
fn action(rng: &mut Rng) -> Action {
    let time = Duration::from_millis(1_000 + rng.below(11_000));
    let faults = [Fault::Fails, Fault::Interrupted, Fault::HangsBefore(time), Fault::HangsAfter(time)];
    match rng.below(24) {
        0..3 => begin(rng),
        3..6 => Action::End(*rng.choose(&[TrialPhase::Confirmed, TrialPhase::Aborted, TrialPhase::Expired])),
        6..11 => Action::Link(*rng.choose(&[Link::Up, Link::Slow, Link::Cut, Link::Cut, Link::NoQuorum])),
        11..13 => Action::Snapshot,
        13..16 => *rng.choose(&[Action::Kill, Action::Hang, Action::Continue, Action::Restart]),
        16 => Action::Reboot(*rng.choose(&[Link::Up, Link::NoQuorum])),
        17 => Action::Suspend(time),
        18..20 => Action::TimerFault(*rng.choose(&faults)),
        20..22 => Action::Fault(*rng.choose(&[0, 1, 2]), *rng.choose(&faults)),
        _ => *rng.choose(&[Action::WriteOther, Action::DeleteTable, Action::DeleteTable, Action::AddChain]),
    }
}

/// Plays a schedule, and returns how many trials the host has enforced.
pub(super) async fn run(steps: &[Step]) -> usize {
    let (cluster, store) = watch::channel(Cluster::default());
    let host = Host::new(Checker::new(store.clone()));
    let start = || Some(Box::pin(daemon::run(host.clone(), store.clone())));
    let (mut daemon, mut hangs) = (start(), false);

    for &(action, time) in steps {
        match action {
            Action::Kill => daemon = None,
            Action::Hang => hangs = true,
            Action::Continue => hangs = false,
            Action::Restart | Action::Reboot(_) => (daemon, hangs) = (start(), false),
            _ => {}
        }
        change_host(&host, action);
        cluster.send_modify(|cluster| change_cluster(cluster, action));

        // Let the time until the next step pass.
        if let Some(daemon) = daemon.as_mut().filter(|_| !hangs) {
            cluster.send_modify(Cluster::deliver);
            timeout(time, daemon).await.expect_err("the daemon does not end");
            let informed = if store.borrow().link == Link::Up { time } else { Duration::ZERO };
            host.kernel().checker.check_daemon(informed);
        } else {
            host.kernel().checker.on_hang(time);
            sleep(time).await;
        }
    }
    host.kernel().checker.enforced.len()
}

fn change_host(host: &Host, action: Action) {
    let mut kernel = host.kernel();
    let operation = match action {
        Action::DeleteTable | Action::Reboot(_) => Operation::DeleteTable,
        Action::AddChain => Operation::AddChain { name: "foreign".to_owned(), hook: None },
        Action::Fault(after, fault) => {
            kernel.faults.push(Some(fault));
            return kernel.faults.extend(vec![None; after]);
        }
        Action::Suspend(time) => {
            SUSPENDED.set(SUSPENDED.get() + time);
            return kernel.checker.on_fault();
        }
        Action::TimerFault(fault) => {
            kernel.timer_fault = Some(fault);
            return;
        }
        Action::Restart => return kernel.checker.on_fault(),
        _ => return,
    };

    // The daemon learns of the foreign change through an event.
    if kernel.commit(&[operation]).is_ok() {
        kernel.events.push(KernelEvent::Overrun);
        kernel.checker.on_fault();
    }
}

fn change_cluster(cluster: &mut Cluster, action: Action) {
    match action {
        Action::Begin(request) => cluster.begin(request),
        Action::End(phase) => cluster.end(phase),
        Action::WriteOther => cluster.write_other(),
        Action::Link(link) => cluster.link = link,
        Action::Snapshot => (cluster.link, cluster.compacted) = (Link::Up, cluster.log.len()),
        Action::Reboot(link) => (cluster.link, cluster.applied) = (link, cluster.applied.saturating_sub(1)),
        _ => {}
    }
}
