//! The host of the trial simulation: an nftables table in memory, whose transactions can fail or hang.
//!
//! The timer of a trial is a *timed set*, an nftables set whose elements expire. Packets meet the rules of the trial only while that set
//! has elements.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use appliance_dataplane::nft::actual::{ActualRule, ActualSet};
use appliance_dataplane::nft::{Actual, Elements, Generations, KernelEvent, Nft, NftError, Operation};
use tokio::time::{Instant, sleep};

use super::checker::Checker;

/// The name of the timed set, and the label of the rule that reads it.
const SWITCH: &str = "trial";

/// What happens to a transaction of the daemon.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Fails,
    /// It takes effect, but the daemon gets an error.
    Interrupted,
    HangsBefore(Duration),
    HangsAfter(Duration),
}

#[derive(Clone)]
pub(super) struct Host(Arc<Mutex<Kernel>>);

pub(super) struct Kernel {
    table: Actual,
    /// When the members of the timed set expire.
    expires: Instant,
    /// Announcements of changes by other processes.
    pub(super) events: Vec<KernelEvent>,
    /// A stack with one entry for each of the next transactions. `None` lets a transaction succeed.
    pub(super) faults: Vec<Option<Fault>>,
    /// The fault of the next transaction that sets the timer.
    pub(super) timer_fault: Option<Fault>,
    pub(super) checker: Checker,
}

impl Host {
    pub(super) fn new(checker: Checker) -> Host {
        let (table, expires) = (Actual::default(), Instant::now());
        Host(Arc::new(Mutex::new(Kernel {
            table,
            expires,
            events: Vec::new(),
            faults: Vec::new(),
            timer_fault: None,
            checker,
        })))
    }

    pub(super) fn kernel(&self) -> MutexGuard<'_, Kernel> {
        self.0.lock().expect("no panic")
    }

    async fn hang(&self, time: Duration) {
        self.kernel().checker.on_hang(time);
        sleep(time).await;
    }
}

impl Kernel {
    /// Applies a transaction, and tells the checker which trials the table enforces afterwards.
    pub(super) fn commit(&mut self, transaction: &[Operation]) -> Result<(), NftError> {
        if !self.table.table && transaction.first() != Some(&Operation::AddTable) {
            return Err(NftError::Stale("no table".to_owned()));
        }
        if let [Operation::FillTimedSet { name, timeout, .. }] = transaction {
            if !self.table.sets.contains_key(name) {
                return Err(NftError::Stale("no set".to_owned()));
            }
            self.expires = Instant::now() + *timeout;
        }
        self.table.replay(transaction);

        let tried = self.trial_in("trial/endpoints/input").filter(|_| self.is_switched());
        let stored = self.trial_in("endpoints/input");
        self.checker.on_commit(stored, tried, self.expires);
        Ok(())
    }

    /// The number of the trial whose interface is in a verdict map.
    fn trial_in(&self, map: &str) -> Option<usize> {
        self.table.maps.get(map)?.as_ref()?.keys().find_map(|name| name.strip_prefix("eth")?.parse().ok())
    }

    /// Whether packets go to the rules of a trial.
    fn is_switched(&self) -> bool {
        let is_switch =
            |rule: &ActualRule| matches!(rule, ActualRule::Committed { rule, .. } if rule.label() == SWITCH);
        Instant::now() < self.expires
            && matches!(self.table.sets.get(SWITCH), Some(ActualSet::Known(set)) if !set.elements.is_empty())
            && self.table.chains.get("input").is_some_and(|chain| chain.rules.iter().any(is_switch))
    }
}

impl Nft for Host {
    async fn run(&mut self, transaction: &[Operation]) -> Result<Generations, NftError> {
        let sets_timer = matches!(transaction, [Operation::FillTimedSet { .. }]);
        let fault = self.kernel().timer_fault.take_if(|_| sets_timer);
        let fault = fault.or_else(|| self.kernel().faults.pop().flatten());
        if fault.is_some() {
            self.kernel().checker.on_fault();
        }
        match fault {
            Some(Fault::Fails) => return Err(NftError::Unavailable("cannot run nft".to_owned())),
            Some(Fault::HangsBefore(time)) => self.hang(time).await,
            _ => {}
        }

        self.kernel().commit(transaction)?;
        match fault {
            Some(Fault::Interrupted) => return Err(NftError::Interrupted("nft was killed".to_owned())),
            Some(Fault::HangsAfter(time)) => self.hang(time).await,
            _ => {}
        }
        Ok(Generations { before: None, after: None })
    }

    async fn list(&mut self) -> Result<Actual, NftError> {
        let kernel = self.kernel();
        let mut table = kernel.table.clone();
        if let Some(ActualSet::Known(set)) = table.sets.get_mut(SWITCH)
            && kernel.expires <= Instant::now()
        {
            set.elements = Elements::new();
        }
        Ok(table)
    }

    /// Needs no waker, because the schedule polls the daemon after each step.
    async fn events(&mut self) -> Vec<KernelEvent> {
        std::future::poll_fn(|_| match self.drain() {
            events if events.is_empty() => std::task::Poll::Pending,
            events => events.into(),
        })
        .await
    }

    fn drain(&mut self) -> Vec<KernelEvent> {
        std::mem::take(&mut self.kernel().events)
    }

    async fn dormant(&mut self) -> Result<bool, NftError> {
        Ok(false)
    }

    async fn text(&mut self) -> Result<Option<String>, NftError> {
        Ok(None)
    }

    async fn load(&mut self, _script: String) -> Result<Generations, NftError> {
        unreachable!("the simulated host saves no ruleset")
    }

    async fn check(&mut self, _transaction: &[Operation]) -> Result<(), NftError> {
        Ok(())
    }

    fn generation(&mut self) -> Result<Option<u32>, NftError> {
        Ok(None)
    }

    fn handles(&mut self, _: &[&str]) -> Result<Option<BTreeMap<String, Vec<u64>>>, NftError> {
        Ok(None)
    }

    fn expires_in(&mut self, _set: &str) -> Result<Option<Duration>, NftError> {
        Ok(None)
    }
}
