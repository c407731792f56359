//! A task of the leader that checks the stored blocks again when `never-block` or the address of a member changes. The guard of a write
//! sees only the state at the time of that write.
//!
//! The task takes each network of `never-block` out of the stored blocks. If a member has moved to a blocked address, the block stays,
//! because the host may be stolen, and the task raises an alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use appliance_cluster::records::author;
use appliance_cluster::status::alarms::Alarms;
use appliance_consensus::{LeaderTask, Pace};
use appliance_planner::nets::{NetSet, entries};
use appliance_planner::never_block::Remainder;
use appliance_planner::text::quoted_words;
use appliance_resources::blocks::LIST;
use appliance_resources::{AnyResource, Kind, Message, Reason, ResourceKey};
use appliance_storage::{Key, Revision};
use ipnet::IpNet;
use tokio::time::{Instant, sleep};

use super::transaction::Change;
use super::{Write, if_unchanged};
use crate::bans::records::net_in_key;
use crate::changed_keys::{Position, changed_keys};
use crate::error::ApiError;
use crate::parallel::off_runtime;
use crate::registry::Registry;
use crate::spared::{self, Owner};
use crate::{open_trial, stored};

const INTERVAL: Duration = Duration::from_secs(2);

/// The pause after a run, as a multiple of its duration. A new address of a member makes it read all blocks.
const PAUSE_FACTOR: u32 = 4;

const ALARM: &str = "blocked-addresses";

/// Upper limit for the alarms, and for the warnings of a command.
const FINDINGS_MAX: usize = 10;

/// Upper limit for the objects in one transaction.
const BATCH_MAX: usize = 1_000;

/// Upper limit for the attempts of one update. The node of a `never-block` and the leader may correct the same blocks at the same time.
const ATTEMPTS: usize = 5;

/// Runs on every member until it is aborted; only the leader does anything.
pub async fn run(registry: Registry, node_name: String, alarms: Alarms) {
    registry.raft().repeat_as_leader(AuditBlocks { registry: &registry, node_name, alarms }).await;
}

struct AuditBlocks<'a> {
    registry: &'a Registry,
    node_name: String,
    alarms: Alarms,
}

impl LeaderTask for AuditBlocks<'_> {
    type State = Audit;

    const PACE: Pace = Pace::Pause(INTERVAL);

    async fn step(&mut self, audit: &mut Audit) {
        let sets = Key::from(ResourceKey::prefix(Kind::GlobalNetworkSet, None));
        if !self.registry.reader().has_any(&sets) {
            *audit = Audit::default();
            self.alarms.clear(ALARM);
            return;
        }
        if Position::newest(self.registry.reader()) == audit.position {
            return;
        }

        let start = Instant::now();
        match audit.update(self.registry, &self.node_name).await {
            Ok(_) => self.alarms.set(ALARM, audit.findings()),
            Err(error) if error.is_temporary() => {
                tracing::debug!("cannot check the blocks, will try again: {error}")
            }
            Err(error) => {
                self.alarms.raise(ALARM, format!("cannot apply never-block to the stored blocks: {error}"))
            }
        }
        sleep(start.elapsed() * PAUSE_FACTOR).await;
    }

    fn on_standby(&mut self) {
        self.alarms.clear(ALARM);
    }
}

/// What is known about the blocks in one state of the store.
#[derive(Default)]
pub struct Audit {
    position: Position,
    /// The networks of `never-block`.
    never: NetSet,
    /// The addresses of the members.
    members: BTreeMap<IpAddr, Owner>,
    /// The revision of the record of the open trial.
    trial: Option<Revision>,
    /// The blocks that need an operator.
    findings: BTreeMap<Key, Vec<Message>>,
}

impl Audit {
    /// Checks the blocks that have changed, and corrects them. Returns the blocks that needed a correction, even if another writer was
    /// faster.
    pub async fn update(
        &mut self,
        registry: &Registry,
        node_name: &str,
    ) -> Result<BTreeSet<ResourceKey>, ApiError> {
        let write = Write::by_node(registry, author::node(node_name, "never blocked"));
        let mut corrected = BTreeSet::new();
        let mut attempt = 1;
        loop {
            let (position, changes) = off_runtime(|| self.find_corrections(registry))?;
            corrected.extend(changes.iter().map(|change| change.key.clone()));
            match write_in_batches(&write, &changes).await {
                Ok(()) => {
                    self.position = position;
                    return Ok(corrected);
                }
                Err(error) if attempt < ATTEMPTS && is_outdated(&error) => attempt += 1,
                Err(error) => return Err(error),
            }
        }
    }

    /// The first problems that remain.
    pub fn findings(&self) -> Vec<Message> {
        self.findings.values().flatten().take(FINDINGS_MAX).cloned().collect()
    }

    /// Checks the blocks that have changed since the last run, and updates the findings. Returns the position that was read, and the
    /// changes that take the networks of `never-block` out of these blocks.
    fn find_corrections(&mut self, registry: &Registry) -> Result<(Position, Vec<Change>), ApiError> {
        let reader = registry.reader();
        let position = Position::newest(reader);

        // If the addresses that must stay unblocked have changed, start again and check all blocks.
        let (never, members) = (spared::never_blocked(reader)?, spared::members(reader)?);
        if never != self.never || members != self.members {
            *self = Audit { never, members, ..Audit::default() };
        }

        // A finding can depend on the open trial, so check the blocks with findings again when a trial begins or ends.
        let (_, mut keys) =
            changed_keys(reader, &[Kind::GlobalNetworkSet], self.position, self.findings.keys());
        let trial = open_trial::read(reader)?;
        let trial_revision = trial.as_ref().map(|trial| trial.revision);
        if trial_revision != self.trial {
            keys.extend(self.findings.keys().cloned());
            self.trial = trial_revision;
        }

        let mut changes = Vec::new();
        let not_bans = registry.bans().others(reader)?;
        for key in keys {
            self.findings.remove(&key);
            // The name of a ban has its address, so most bans need not be read.
            let is_unrelated_ban =
                net_in_key(&key).is_some_and(|net| !self.concerns(net)) && !not_bans.contains(&key);
            if is_unrelated_ban {
                continue;
            }
            let Some(record) = reader.get(&key)? else { continue };
            let Some(block) = stored::with_block_label(&key, &record.value) else { continue };

            // The remainder is what the block keeps without the networks of `never-block`. Store it if possible, or else add a finding.
            let mut findings = self.blocked_members(&block);
            match Remainder::of(&block, &self.never) {
                Remainder::Unaffected => {}
                Remainder::Conflict(net) => {
                    let text = format!(
                        "the block of {net} contains a network that is never blocked, and still applies to it"
                    );
                    findings.push(Message::from(text).then(". To end it: ").ctl(format!("unblock {net}")));
                }
                _ if trial.as_ref().is_some_and(|trial| trial.value.changes(&key)) => {
                    let text = format!(
                        "{} keeps a network that is never blocked until the open trial ends",
                        block.key()
                    );
                    findings.push(text.into());
                }
                Remainder::Nothing => changes.push(if_unchanged::delete(block.key(), record.mod_revision)),
                Remainder::Part(rest) => changes.push(if_unchanged::replace(*rest, record.mod_revision)),
            }
            if !findings.is_empty() {
                self.findings.insert(key, findings);
            }
        }

        // If the changes fail, the next run must find their blocks again.
        if !changes.is_empty() {
            self.position = Position::START;
        }
        Ok((position, changes))
    }

    /// Whether a network contains an address of `never-block` or of a member.
    fn concerns(&self, net: IpNet) -> bool {
        self.never.overlaps(&net) || self.members.range(net.network()..=net.broadcast()).next().is_some()
    }

    /// The findings about the members whose current address this block contains.
    fn blocked_members(&self, block: &AnyResource) -> Vec<Message> {
        let mut blocked = BTreeMap::new();
        for net in entries(block) {
            blocked.extend(self.members.range(net.network()..=net.broadcast()));
        }
        blocked.retain(|address, owner| owner.is_current && !self.never.overlaps(&(**address).into()));

        let mut findings = Vec::new();
        for (address, Owner { name, .. }) in blocked.into_iter().take(FINDINGS_MAX) {
            let place = match block.meta().labels.get(LIST) {
                Some(list) => format!("the list {list}"),
                None => block.key().to_string(),
            };
            let finding =
                Message::from(format!("the member {name} has the address {address}, which {place} blocks"))
                    .then(". If the host is stolen: ")
                    .ctl(quoted_words(["member", "remove", name, "--stolen"]))
                    .then(". Otherwise: ")
                    .ctl(format!("never-block {address}"));
            findings.push(finding);
        }
        findings
    }
}

async fn write_in_batches(write: &Write<'_>, changes: &[Change]) -> Result<(), ApiError> {
    for batch in changes.chunks(BATCH_MAX) {
        if_unchanged::commit(write, batch).await?;
    }
    Ok(())
}

/// Whether another writer has changed or deleted a block after it was read.
fn is_outdated(error: &ApiError) -> bool {
    error.is_not_found() || error.status().reason == Some(Reason::Conflict)
}
