//! An implementation of `Nft` that keeps the table in memory, for tests that run without a kernel.
//!
//! Like the kernel, the fake accepts a transaction completely or not at all, and refuses missing objects, objects in use, and overlapping
//! members. It can also simulate changes by other processes. `tests/kernel/cases.rs` runs the same tests on the fake and on the kernel.
//! That test crate includes this file by its path, so the imports begin with `appliance_dataplane` instead of `crate`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ipnet::IpNet;

use appliance_dataplane::nft::actual::{
    Actual, ActualChain, ActualRule, ActualSet, LONG_SET_MEMBERS, Outline,
};
use appliance_dataplane::nft::elements::{Element, Elements};
use appliance_dataplane::nft::fingerprint::Fingerprint;
use appliance_dataplane::nft::netlink::events::{Commit, KernelEvent};
use appliance_dataplane::nft::plan::{LoadMode, plan};
use appliance_dataplane::nft::ruleset::{Expr, Rule, Ruleset, Set};
use appliance_dataplane::nft::transaction::{Operation, Transaction};
use appliance_dataplane::nft::{Generations, Nft, NftError, script};

/// A kernel with one table in it.
#[derive(Debug, Default)]
pub(crate) struct FakeNft {
    actual: Actual,
    /// The handle of each rule of each chain, in order.
    handles: BTreeMap<String, Vec<u64>>,
    next_handle: u64,
    generation: u32,
    events: Vec<KernelEvent>,
    /// Every committed transaction.
    pub(crate) log: Vec<Transaction>,
    /// How often the table was listed.
    pub(crate) listings: usize,
    /// How often the members of long sets were read.
    pub(crate) long_reads: usize,
    /// Rules with this text in their label are refused, as if the kernel did not support them.
    pub(crate) refused_label: Option<String>,
    /// How many of the next transactions fail as if nft could not run.
    pub(crate) unavailable: usize,
    /// How long the host is still disarmed.
    pub(crate) disarmed: Option<Duration>,
    /// Whether the table is dormant.
    pub(crate) dormant: bool,
    /// The rulesets that `load` accepts as a script, because the fake has no parser for nft's syntax.
    pub(crate) scripts: Vec<Ruleset>,
    /// Another process commits this directly after the next script is loaded.
    pub(crate) after_load: Option<Transaction>,
}

impl FakeNft {
    /// The table.
    pub(crate) fn actual(&self) -> &Actual {
        &self.actual
    }

    /// Commits a transaction of another process.
    pub(crate) fn commit_foreign(&mut self, transaction: &[Operation], process: &str, changes: &str) {
        if let Ok(next) = self.table_after(transaction) {
            self.commit(next, transaction);
            self.announce(transaction, process, changes);
        }
    }

    fn announce(&mut self, transaction: &[Operation], process: &str, changes: &str) {
        let set = |operation: &Operation| match operation {
            Operation::AddSet { name, .. }
            | Operation::ChangeSet { name, .. }
            | Operation::RefillSet { name, .. } => Some(name.clone()),
            _ => None,
        };

        self.events.push(KernelEvent::Commit(Commit {
            generation: self.generation,
            changes: changes.to_owned(),
            sets: transaction.iter().filter_map(set).collect(),
            process: process.to_owned(),
        }));
    }

    fn table_after(&self, transaction: &[Operation]) -> Result<Actual, NftError> {
        let mut next = self.actual.clone();
        for operation in transaction {
            self.check_operation(&next, operation)?;
            next.replay(std::slice::from_ref(operation));
        }
        Ok(next)
    }

    fn commit(&mut self, next: Actual, transaction: &[Operation]) {
        for operation in transaction {
            match operation {
                Operation::AddTable => self.dormant = false,
                Operation::DeleteTable => self.handles.clear(),
                Operation::FlushChain { name } | Operation::DeleteChain { name } => {
                    self.handles.remove(name);
                }
                Operation::AddRule { chain, .. } => {
                    self.next_handle += 1;
                    self.handles.entry(chain.clone()).or_default().push(self.next_handle);
                }
                _ => {}
            }
        }

        self.actual = next;
        self.generation += 1;
        self.log.push(transaction.to_vec());
    }

    /// Returns the error of the kernel if it would refuse `operation` on `table`.
    fn check_operation(&self, table: &Actual, operation: &Operation) -> Result<(), NftError> {
        let stale = |what: &str, name: &str| Err(NftError::Stale(format!("{what} {name}")));
        match operation {
            Operation::AddTable => Ok(()),
            _ if !table.table => stale("no table for", "anything"),
            Operation::DeleteSet { name } if !table.sets.contains_key(name) => stale("no set", name),
            Operation::DeleteSet { name } if used_names(table).contains(&name[..]) => stale("busy set", name),
            Operation::DeleteMap { name } if !table.maps.contains_key(name) => stale("no map", name),
            Operation::DeleteMap { name } if used_names(table).contains(&name[..]) => stale("busy map", name),
            Operation::DeleteChain { name } if !table.chains.contains_key(name) => stale("no chain", name),
            Operation::DeleteChain { name } if used_names(table).contains(&name[..]) => {
                stale("busy chain", name)
            }
            Operation::FlushChain { name } if !table.chains.contains_key(name) => stale("no chain", name),
            Operation::ChangeSet { name, delta, .. } => match table.sets.get(name) {
                Some(ActualSet::Known(set))
                    if delta.removed.iter().any(|gone| !set.elements.contains(gone)) =>
                {
                    stale("no such member in", name)
                }
                Some(ActualSet::Known(set)) => {
                    let mut elements = set.elements.clone();
                    delta.apply(&mut elements);
                    disjoint(&elements)
                }
                _ => stale("no set", name),
            },
            Operation::AddSet { set, .. } | Operation::RefillSet { set, .. } => disjoint(&set.elements),
            Operation::FillTimedSet { name, .. } => match table.sets.get(name) {
                Some(ActualSet::Known(set)) if set.timed => Ok(()),
                _ => stale("no timed set", name),
            },
            Operation::AddMapElement { map, verdict, .. } => {
                let known = table.maps.contains_key(map)
                    && verdict.target().is_none_or(|chain| table.chains.contains_key(chain));
                if known { Ok(()) } else { stale("no map or chain for", map) }
            }
            Operation::DeleteMapElement { map, interface } => match table.maps.get(map) {
                Some(Some(elements)) if elements.contains_key(interface) => Ok(()),
                _ => stale("no element in", map),
            },
            Operation::AddRule { chain, rule } => self.check_rule(table, chain, rule),
            _ => Ok(()),
        }
    }

    fn check_rule(&self, table: &Actual, chain: &str, rule: &Rule) -> Result<(), NftError> {
        if self.refused_label.as_ref().is_some_and(|refused| rule.label().contains(refused)) {
            return Err(NftError::Refused(
                "Error: Could not process rule: Operation not supported".to_owned(),
            ));
        }
        let missing = references(rule).into_iter().find(|name| {
            !table.sets.contains_key(*name)
                && !table.maps.contains_key(*name)
                && !table.chains.contains_key(*name)
        });
        match missing {
            Some(missing) => Err(NftError::Stale(format!("no {missing} for a rule of {chain}"))),
            None if table.chains.contains_key(chain) => Ok(()),
            None => Err(NftError::Stale(format!("no chain {chain}"))),
        }
    }

    /// The table as a listing shows it: each rule has only its fingerprint and its handle.
    fn listed(&self) -> Actual {
        let mut listed = self.actual.clone();
        for (name, chain) in &mut listed.chains {
            let handles = self.handles.get(name).map(Vec::as_slice).unwrap_or_default();
            *chain = ActualChain {
                hook: chain.hook,
                rules: chain.rules.iter().zip(handles).map(listed_rule).collect(),
            };
        }
        listed
    }
}

fn listed_rule((rule, handle): (&ActualRule, &u64)) -> ActualRule {
    match rule {
        ActualRule::Committed { rule, .. } => {
            ActualRule::Listed { fingerprint: Fingerprint::of(rule), handle: *handle }
        }
        other => other.clone(),
    }
}

/// The sets, maps and chains that a rule uses.
fn references(rule: &Rule) -> Vec<&str> {
    rule.exprs.iter().filter_map(reference).collect()
}

fn reference(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Dispatch { map, .. } => Some(map),
        Expr::Verdict(verdict) => verdict.target(),
        other => other.set(),
    }
}

/// The sets, maps and chains that any rule or map element uses.
fn used_names(table: &Actual) -> BTreeSet<&str> {
    let rules = table.chains.values().flat_map(|chain| &chain.rules).filter_map(|rule| match rule {
        ActualRule::Committed { rule, .. } => Some(rule),
        ActualRule::Listed { .. } | ActualRule::Unknown => None,
    });
    let elements =
        table.maps.values().flatten().flat_map(BTreeMap::values).filter_map(|verdict| verdict.target());
    rules.flat_map(references).chain(elements).collect()
}

/// Refuses overlaps. Members are sorted, so a prefix is directly before the prefixes that it contains.
fn disjoint(elements: &Elements) -> Result<(), NftError> {
    let mut last: Option<IpNet> = None;
    for element in elements.iter() {
        let Element::Net(net) = element else { continue };
        if last.is_some_and(|last| last.contains(net)) {
            return Err(NftError::Refused(format!("{net} overlaps")));
        }
        last = Some(*net);
    }
    Ok(())
}

impl Nft for FakeNft {
    async fn dormant(&mut self) -> Result<bool, NftError> {
        Ok(self.dormant)
    }

    async fn list(&mut self) -> Result<Actual, NftError> {
        self.listings += 1;
        Ok(self.listed())
    }

    async fn outline(&mut self) -> Result<Outline, NftError> {
        let mut outline = Outline { table: self.list().await?, unread: Vec::new() };

        for (name, listed) in &mut outline.table.sets {
            if let ActualSet::Known(set) = listed
                && set.elements.len() > LONG_SET_MEMBERS
            {
                *listed = ActualSet::Unreadable(Set::new(set.kind, Elements::new()));
                outline.unread.push(name.clone());
            }
        }
        Ok(outline)
    }

    fn read_members(&mut self, mut part: Actual) -> BoxFuture<'static, Result<Actual, NftError>> {
        self.long_reads += 1;

        for (name, set) in &mut part.sets {
            *set = self.actual.sets.get(name).cloned().unwrap_or(ActualSet::Unknown);
        }
        Box::pin(std::future::ready(Ok(part)))
    }

    async fn text(&mut self) -> Result<Option<String>, NftError> {
        Ok(None)
    }

    async fn run(&mut self, transaction: &[Operation]) -> Result<Generations, NftError> {
        if self.unavailable > 0 {
            self.unavailable -= 1;
            return Err(NftError::Unavailable("cannot run fake nft".to_owned()));
        }
        let next = self.table_after(transaction)?;
        self.commit(next, transaction);
        self.announce(transaction, "appliance", "changed");
        Ok(Generations { before: Some(self.generation - 1), after: Some(self.generation) })
    }

    async fn load(&mut self, script: String) -> Result<Generations, NftError> {
        let known = self.scripts.iter().find(|ruleset| script::boot(ruleset) == script);
        let known = known.ok_or_else(|| NftError::Refused("syntax error".to_owned()))?;
        let delete = self.actual.table.then_some(Operation::DeleteTable).into_iter();
        let create = plan(&Actual::default(), known, LoadMode::Direct).into_iter().flatten();
        let mut committed = self.run(&delete.chain(create).collect::<Transaction>()).await?;
        if let Some(foreign) = self.after_load.take() {
            self.commit_foreign(&foreign, "nft (pid 9)", "changed the table");
            committed.after = Some(self.generation);
        }
        Ok(committed)
    }

    async fn check(&mut self, transaction: &[Operation]) -> Result<(), NftError> {
        self.table_after(transaction).map(drop)
    }

    fn generation(&mut self) -> Result<Option<u32>, NftError> {
        Ok(Some(self.generation))
    }

    fn handles(&mut self, _: &[&str]) -> Result<Option<BTreeMap<String, Vec<u64>>>, NftError> {
        Ok(Some(self.handles.clone()))
    }

    fn expires_in(&mut self, _set: &str) -> Result<Option<Duration>, NftError> {
        Ok(self.disarmed)
    }

    async fn events(&mut self) -> Vec<KernelEvent> {
        if self.events.is_empty() {
            return std::future::pending().await;
        }
        std::mem::take(&mut self.events)
    }

    fn drain(&mut self) -> Vec<KernelEvent> {
        std::mem::take(&mut self.events)
    }
}
