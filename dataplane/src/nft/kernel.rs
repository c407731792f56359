//! Implements `Nft` for the kernel: the `nft` program for changes of the structure, netlink for set members, listings and events.
//!
//! The *generation* is the kernel's count of commits to any table. A *terse* listing has no members of sets and maps.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tracing::{debug, warn};

use crate::nft::actual::{Actual, ActualSet, LONG_SET_MEMBERS, Outline};
use crate::nft::command::NftCommand;
use crate::nft::netlink::events::{Events, KernelEvent};
use crate::nft::netlink::{Netlink, NetlinkError, SetChange};
use crate::nft::transaction::{Operation, changes_only_members};
use crate::nft::{
    Feature, Generations, Nft, NftError, Rule, Set, feature_probe, fingerprint, listing, script,
};

/// Upper limit for the members in a change that runs on the async thread, where it takes some milliseconds. A larger change gets its
/// own thread.
const INLINE_MEMBERS: usize = 1_000;
/// A batch fails if another process commits between reading the generation and sending. After this many attempts, nft
/// sends the batch, because it retries without limit.
const STALE_ATTEMPTS: usize = 8;
/// Upper limit for the members of a table that nft lists by its name. nft reads all members for that, and needs about 40 MB for this
/// number.
const LISTED_MEMBERS_MAX: usize = 25_000;

/// The table in one network namespace.
pub struct Kernel {
    command: NftCommand,
    netlink: Option<Arc<Netlink>>,
    events: Option<Events>,
    table: String,
    /// An upper bound for the members that this process or packets have put into the sets. `None` before the first listing.
    members: Option<usize>,
}

impl Kernel {
    /// Opens `table` in the network namespace of the calling thread. Some containers may not use netlink. Then nft
    /// changes the members of sets, which is slower, and only audits find changes by other processes.
    pub fn open(nft: &Path, table: &str) -> Kernel {
        let warn = |effect: &str, error: &std::io::Error| warn!("cannot use netlink, {effect}: {error}");
        let netlink = Netlink::open().inspect_err(|error| warn("so changes of sets are slower", error));
        let events = Events::listen(table)
            .inspect_err(|error| warn("so only audits find changes by other processes", error));
        Kernel {
            netlink: netlink.ok().map(Arc::new),
            events: events.ok(),
            ..Kernel::without_netlink(nft, table)
        }
    }

    /// The same without netlink.
    pub fn without_netlink(nft: &Path, table: &str) -> Kernel {
        Kernel {
            command: NftCommand::new(nft),
            netlink: None,
            events: None,
            table: table.to_owned(),
            members: None,
        }
    }

    /// Commits a transaction that only changes members, by netlink. Returns the new generation.
    async fn change_members(
        &self,
        netlink: &Arc<Netlink>,
        transaction: &[Operation],
    ) -> Result<u32, NetlinkError> {
        for _ in 0..STALE_ATTEMPTS {
            let generation = netlink.tables().generation()?;
            let changed = if changed_members(transaction) <= INLINE_MEMBERS {
                send(netlink, &self.table, transaction, generation)
            } else {
                let (netlink, table, transaction) =
                    (netlink.clone(), self.table.clone(), transaction.to_vec());
                on_thread(move || send(&netlink, &table, &transaction, generation)).await?
            };
            match changed {
                Err(NetlinkError::Stale) => {}
                other => return other.map(|()| generation.wrapping_add(1)),
            }
        }
        Err(NetlinkError::Stale)
    }

    /// Whether the table may have more than [`LISTED_MEMBERS_MAX`] members. The result is false if netlink cannot tell.
    async fn may_be_large(&self) -> bool {
        let Some(netlink) = self.netlink.clone() else { return false };
        if let Some(members) = self.members {
            return members > LISTED_MEMBERS_MAX;
        }

        let table = self.table.clone();
        let result = on_thread(move || netlink.may_have_more_members(&table, LISTED_MEMBERS_MAX)).await;
        matches!(result, Ok(Ok(true)))
    }

    async fn list_by_netlink(&self, netlink: Arc<Netlink>, limit: usize) -> Result<Outline, NftError> {
        let (reader, table) = (netlink.clone(), self.table.clone());
        let structure = on_thread(move || reader.structure(&table)).await.map_err(unavailable)?;
        let terse = match structure.map_err(unavailable)? {
            Some(terse) => terse,
            None => self.parse(self.command.list_terse_json(&self.table).await?)?,
        };
        let table = self.table.clone();
        let listed = on_thread(move || netlink.with_members(&table, terse, limit)).await;
        listed.flatten().map_err(unavailable)
    }

    /// Parses nft's listing, which is `None` if the table does not exist.
    fn parse(&self, listing: Option<String>) -> Result<Actual, NftError> {
        let Some(text) = listing else { return Ok(Actual::default()) };
        let mut actual =
            listing::parse(&self.table, &text).map_err(|error| NftError::Unavailable(error.to_string()))?;
        if let Some(netlink) = &self.netlink {
            let chains: Vec<&str> = actual.chains.keys().map(String::as_str).collect();
            let handles = netlink.handles(&self.table, &chains);
            actual.set_listed_handles(&handles.map_err(|error| NftError::Unavailable(error.to_string()))?);
        }
        Ok(actual)
    }

    /// Lists the table by netlink, without the members of sets that have more than `limit`. Netlink fails, for example, if another
    /// process deletes a set during the listing. Then nft lists the whole table.
    async fn list_table(&mut self, limit: usize) -> Result<Outline, NftError> {
        let by_netlink = match self.netlink.clone() {
            Some(netlink) => {
                self.list_by_netlink(netlink, limit).await.inspect_err(|error| debug!("{error}")).ok()
            }
            None => None,
        };
        let outline = match by_netlink {
            Some(outline) => outline,
            None => Outline { table: self.parse(self.command.list(&self.table).await?)?, unread: Vec::new() },
        };

        let members = |set: &ActualSet| if let ActualSet::Known(set) = set { members_max(set) } else { 0 };
        let read: usize = outline.table.sets.values().map(members).sum();
        self.members = Some(if outline.unread.is_empty() { read } else { usize::MAX });
        Ok(outline)
    }

    /// The transactions that fill a large set cause more events than the buffer holds, and lost events cause an audit.
    fn make_room_for_events(&mut self) {
        if let Some(events) = &mut self.events {
            events.empty_buffer();
        }
    }

    async fn run_nft(&mut self, transaction: &[Operation]) -> Result<Generations, NftError> {
        let before = self.generation()?;
        let result = self.command.run(&self.table, transaction).await;
        self.with_missing_feature(result, transaction).await?;
        Ok(Generations { before, after: self.generation()? })
    }

    /// Adds the rule that queues DNS responses, which only netlink can write (`netlink::queue_rule`).
    fn add_hold(&mut self, chain: &str, rule: &Rule) -> Result<Generations, NftError> {
        let netlink =
            self.netlink.clone().ok_or_else(|| NftError::Refused("a queue needs netlink".to_owned()))?;
        let before = self.generation()?;
        match netlink.add_queue_rule(&self.table, chain, &fingerprint::comment(rule)) {
            Ok(()) => Ok(Generations { before, after: self.generation()? }),
            Err(NetlinkError::Missing(_) | NetlinkError::Stale) => {
                Err(NftError::Stale(format!("chain {chain} is missing")))
            }
            Err(NetlinkError::Refused { error, .. } | NetlinkError::Io(error)) => {
                Err(NftError::Refused(format!("chain {chain}: {error}")))
            }
        }
    }

    /// Replaces the error by the name of a missing kernel module, if the transaction needs one. The kernel reports the same error for a
    /// missing module as for a chain that another process has deleted.
    async fn with_missing_feature(
        &self,
        result: Result<(), NftError>,
        transaction: &[Operation],
    ) -> Result<(), NftError> {
        let Err(error @ NftError::Stale(_)) = result else { return result };
        let (nft, commands) = (self.command.path().to_owned(), script::transaction(&self.table, transaction));
        let missing = on_thread(move || feature_probe::missing_for(&nft, &commands)).await.ok().flatten();
        Err(missing.map_or(error, NftError::Refused))
    }
}

/// Runs blocking work on a new thread, which other blocking work of the process cannot delay.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> std::io::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::spawn(move || drop(done.send(work())));
    result.await.map_err(std::io::Error::other)
}

fn unavailable(error: std::io::Error) -> NftError {
    NftError::Unavailable(format!("cannot list the table: {error}"))
}

/// The block of `table` in a text listing of several.
fn block<'a>(listing: &'a str, table: &str) -> Option<&'a str> {
    let from_start = &listing[listing.find(&format!("table inet {table} {{\n"))?..];
    from_start.split_inclusive("\n}\n").next()
}

fn send(
    netlink: &Netlink,
    table: &str,
    transaction: &[Operation],
    generation: u32,
) -> Result<(), NetlinkError> {
    let change = |operation| match operation {
        &Operation::ChangeSet { ref name, kind, ref delta } => Some(SetChange { set: name, kind, delta }),
        _ => None,
    };
    let changes: Vec<SetChange<'_>> = transaction.iter().filter_map(change).collect();
    netlink.change(table, &changes, generation)
}

/// The number of members that a transaction adds or removes.
fn changed_members(transaction: &[Operation]) -> usize {
    let members = |operation: &Operation| match operation {
        Operation::ChangeSet { delta, .. } => delta.added.len() + delta.removed.len(),
        Operation::AddSet { set, .. } | Operation::RefillSet { set, .. } => members_max(set),
        _ => 0,
    };
    transaction.iter().map(members).sum()
}

/// A dynamic set counts as full. A limit has two of them, so nft never lists the members of a table with a limit or with samples.
fn members_max(set: &Set) -> usize {
    set.kind.dynamic_size().unwrap_or(set.elements.len())
}

impl Nft for Kernel {
    async fn list(&mut self) -> Result<Actual, NftError> {
        Ok(self.list_table(usize::MAX).await?.table)
    }

    async fn outline(&mut self) -> Result<Outline, NftError> {
        self.list_table(if self.events.is_some() { LONG_SET_MEMBERS } else { usize::MAX }).await
    }

    fn read_members(&mut self, part: Actual) -> BoxFuture<'static, Result<Actual, NftError>> {
        let table = self.table.clone();
        // A listing occupies its socket until it ends, so this one gets a socket of its own.
        let read = move || Netlink::open()?.with_members(&table, part, usize::MAX);

        Box::pin(async { Ok(on_thread(read).await.flatten().map_err(unavailable)?.table) })
    }

    async fn dormant(&mut self) -> Result<bool, NftError> {
        match self.netlink.as_ref().map(|netlink| netlink.dormant(&self.table)) {
            Some(Ok(dormant)) => Ok(dormant),
            Some(Err(_)) | None => self.command.dormant(&self.table).await,
        }
    }

    async fn text(&mut self) -> Result<Option<String>, NftError> {
        if self.may_be_large().await {
            return Ok(block(&self.command.list_all_terse().await?, &self.table).map(str::to_owned));
        }
        self.command.list_terse(&self.table).await
    }

    async fn run(&mut self, transaction: &[Operation]) -> Result<Generations, NftError> {
        self.members = self.members.map(|known| known.saturating_add(changed_members(transaction)));
        self.make_room_for_events();

        if let [only @ Operation::AddRule { chain, rule }] = transaction
            && only.adds_hold()
        {
            return self.add_hold(chain, rule);
        }

        let netlink = match &self.netlink {
            Some(netlink) if changes_only_members(transaction) => Arc::clone(netlink),
            _ => return self.run_nft(transaction).await,
        };
        match self.change_members(&netlink, transaction).await {
            Ok(after) => Ok(Generations { before: Some(after.wrapping_sub(1)), after: Some(after) }),
            Err(NetlinkError::Missing(set)) => Err(NftError::Stale(format!("set {set} is missing"))),
            Err(NetlinkError::Refused { set, error }) => {
                Err(NftError::Refused(format!("set {set}: {error}")))
            }
            Err(NetlinkError::Stale | NetlinkError::Io(_)) => self.run_nft(transaction).await,
        }
    }

    async fn load(&mut self, script: String) -> Result<Generations, NftError> {
        self.members = None;
        self.make_room_for_events();

        let before = self.generation()?;
        self.command.load(script).await?;
        Ok(Generations { before, after: self.generation()? })
    }

    async fn check(&mut self, transaction: &[Operation]) -> Result<(), NftError> {
        let result = self.command.check(&self.table, transaction).await;
        self.with_missing_feature(result, transaction).await
    }

    async fn missing_among(&mut self, wanted: Vec<Feature>) -> Vec<Feature> {
        let nft = self.command.path().to_owned();
        on_thread(move || feature_probe::missing_among(&nft, &wanted))
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    fn generation(&mut self) -> Result<Option<u32>, NftError> {
        let generation = self.netlink.as_ref().map(|netlink| netlink.tables().generation()).transpose();
        generation.map_err(|error| NftError::Unavailable(error.to_string()))
    }

    fn handles(&mut self, chains: &[&str]) -> Result<Option<BTreeMap<String, Vec<u64>>>, NftError> {
        let handles = self.netlink.as_ref().map(|netlink| netlink.handles(&self.table, chains)).transpose();
        handles.map_err(|error| NftError::Unavailable(error.to_string()))
    }

    fn expires_in(&mut self, set: &str) -> Result<Option<Duration>, NftError> {
        let expires_in =
            self.netlink.as_ref().map(|netlink| netlink.expires_in(&self.table, set)).transpose();
        expires_in.map(Option::flatten).map_err(|error| NftError::Unavailable(error.to_string()))
    }

    async fn events(&mut self) -> Vec<KernelEvent> {
        let Some(events) = &mut self.events else { return std::future::pending().await };
        match events.next().await {
            Ok(events) => events,
            Err(error) => {
                warn!("netlink failed, so only audits find changes by other processes: {error}");
                self.events = None;
                vec![KernelEvent::Overrun]
            }
        }
    }

    fn drain(&mut self) -> Vec<KernelEvent> {
        self.events.as_mut().map(Events::drain).unwrap_or_default()
    }
}
