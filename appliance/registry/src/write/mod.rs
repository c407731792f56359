//! The pipeline of every write: create, update, delete, transaction, trial, command and join.
//!
//! ```text
//!   verb ─► plan ─────► admit ────────► guard ──────────► commit
//!           reads the   defaults,       required trial,   a dry run only checks its size;
//!           state       validation,     open trial,       otherwise one command
//!                       feature level   PolicyTests       with the request id
//! ```
//!
//! A verb only makes a [`WritePlan`], with the help of [`admission`]. [`Write::run`] does the rest, so no verb can omit a guard.
//!
//! The first plan uses the state of this node, which may be old. The command compares what the plan has read, so an old state
//! only causes another attempt. A refusal, or the result that nothing changes, counts only if the state was up to date.

pub mod admission;
pub(crate) mod assumed_addresses;
pub mod block_audit;
pub(crate) mod change_cause;
pub mod command;
pub mod commit;
pub mod deletion;
pub mod dependents;
pub mod expiry;
pub mod finalizers;
pub mod guard;
mod host_labels;
mod if_unchanged;
pub mod incoming;
pub(crate) mod join;
pub mod local;
pub(crate) mod object;
pub mod own_blocks;
pub mod plan;
pub(crate) mod proposal;
pub mod purge;
#[cfg(test)]
mod race_tests;
pub mod site_sets;
mod ssh_options;
pub mod test_check;
pub mod transaction;
pub(crate) mod trial;
pub mod trial_expiry;
#[cfg(test)]
mod upload_tests;
pub mod write_request;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use appliance_cluster::records::feature_level;
use appliance_resources::{Reason, ResourceKey, Status};
use appliance_storage::{Author, Key, Op, Record, Reply, Revision};

use self::commit::Commit;
use self::guard::Guard;
use self::plan::{Purpose, Refused, WritePlan};
use self::test_check::TestCheck;
use crate::error::ApiError;
use crate::options::Freshness;
use crate::registry::Registry;

/// Attempts while other clients change the same objects.
const CONFLICTS_MAX: usize = 5;

/// One write, before its verb is chosen.
pub struct Write<'a> {
    registry: &'a Registry,
    author: Author,
    /// `None` for the node itself, whose writes need neither the tests nor a trial.
    client: Option<&'a TestCheck>,
    addresses: ClientAddresses,
    /// Whether the author may write Nodes, so that the labels of a protected host are copied to its Node.
    labels_nodes: bool,
}

/// Where a client is, so that its write does not cut it off.
#[derive(Default)]
pub struct ClientAddresses {
    /// The address of a client that is on no member, so that a ClusterAccess applies to it.
    pub outsider: Option<IpAddr>,
    /// The addresses of the request and of the user's SSH session.
    pub own: Vec<IpAddr>,
    /// The outer addresses of the tunnel that carries this session.
    pub tunnel_peers: Option<TunnelPeers>,
}

/// Addresses with the names of their tunnels. The search can read all of conntrack, so it waits for a write with a block.
pub type TunnelPeers =
    LazyLock<BTreeMap<IpAddr, String>, Box<dyn FnOnce() -> BTreeMap<IpAddr, String> + Send>>;

/// The result of a write.
#[derive(Clone, Debug, PartialEq)]
pub struct Written {
    pub key: Key,
    /// The stored object, or with a dry run the object that would be stored.
    pub value: Arc<[u8]>,
    /// Its revision. Zero if a dry run would have created it.
    pub revision: Revision,
    pub dry_run: bool,
    /// Whether the object was already as the client wants it. Then the revision is that of an earlier write.
    pub is_unchanged: bool,
}

impl Written {
    /// The result of a transaction. A repeated update finds a deletion if the first one has removed the last finalizer.
    fn of(replies: Vec<Reply>) -> Result<Written, ApiError> {
        let record = replies.into_iter().next().and_then(|mut reply| reply.record_mut().cloned());
        let unexpected = || Status::internal("the store returned an unexpected reply to a write");
        Ok(Written::stored(record.ok_or_else(unexpected)?))
    }

    fn stored(record: Record) -> Written {
        let Record { key, value, mod_revision: revision, .. } = record;
        Written { key, value, revision, dry_run: false, is_unchanged: false }
    }
}

/// What the pipeline has done. `planned` is what the verb has returned beside its plan, and needs for its result.
enum Outcome<T> {
    /// A dry run, or there was nothing to change. `revision` is the one that the plan has read.
    Unstored { planned: T, ops: Vec<Op>, revision: Revision },
    /// The change is stored. `planned` is `None` if an earlier request with the same id has made it.
    Committed { planned: Option<T>, replies: Vec<Reply>, revision: Revision },
}

impl<'a> Write<'a> {
    pub fn by_client(
        registry: &'a Registry,
        author: Author,
        tests: &'a TestCheck,
        addresses: ClientAddresses,
    ) -> Write<'a> {
        Write { registry, author, client: Some(tests), addresses, labels_nodes: true }
    }

    pub fn by_node(registry: &'a Registry, author: Author) -> Write<'a> {
        Write { registry, author, client: None, addresses: ClientAddresses::default(), labels_nodes: true }
    }

    /// The write of a client whose role cannot change Nodes.
    pub fn without_nodes(self) -> Write<'a> {
        Write { labels_nodes: false, ..self }
    }

    fn new_plan(&self, purpose: Purpose) -> WritePlan {
        let mut plan = WritePlan::new(purpose);
        plan.labels_nodes = self.labels_nodes;
        plan
    }

    /// Plans, guards and commits, until the change is made or refused. `object` is `None` for a transaction.
    async fn run<T>(
        &self,
        object: Option<&ResourceKey>,
        dry_run: bool,
        plan: impl FnMut() -> Result<(WritePlan, T), Refused>,
    ) -> Result<Outcome<T>, Refused> {
        // The node's own writes go on, because it must start and end its trials in any cluster.
        if self.client.is_some()
            && let Some(why) =
                feature_level::why_below_floor(self.registry.reader()).map_err(ApiError::from)?
        {
            return Err(Status::forbidden_path(why).into());
        }

        let key = object.map_or_else(|| Key::from("transaction"), |object| Key::from(object.path()));
        let mut commit = Commit::new(self.registry, self.author.clone(), key);
        let refused = match self.attempts(&mut commit, dry_run, plan).await {
            Ok(Some(outcome)) => return Ok(outcome),
            Ok(None) => return Err(commit.partly_done(conflict(object)).into()),
            Err(refused) => refused,
        };
        match refused {
            Refused::Whole(error) if !commit.may_be_repeated(&error) => Err(commit.partly_done(error).into()),
            _ if dry_run => Err(refused),
            // A repeated request can be refused because of its own first effect.
            _ => match commit.earlier_result().await? {
                Some((revision, replies)) => Ok(Outcome::Committed { planned: None, replies, revision }),
                None => Err(refused),
            },
        }
    }

    /// Repeats plan, guards and commit until one attempt has a result. Returns `None` if each attempt has met the change of another client.
    async fn attempts<T>(
        &self,
        commit: &mut Commit<'_>,
        dry_run: bool,
        mut plan: impl FnMut() -> Result<(WritePlan, T), Refused>,
    ) -> Result<Option<Outcome<T>>, Refused> {
        let reader = self.registry.reader();
        let mut guard = Guard::new(self.registry, &self.author, self.client, &self.addresses, dry_run);
        let mut conflicts = 0;
        // Whether this node has caught up with the leader during this request. A dry run has no commit that would notice an old state.
        let mut is_fresh = dry_run;
        if is_fresh {
            self.registry.wait_until_fresh(Freshness::Latest).await?;
        }

        while conflicts < CONFLICTS_MAX {
            let revision = reader.revision();
            guard.begin()?;
            let mut checked = plan();
            if let Ok((plan, _)) = &mut checked {
                // The store can change while this write waits for its turn, and then the plan is out of date.
                if guard.wait_for_turn(plan).await? && reader.revision() != revision {
                    continue;
                }
                if let Err(error) = guard.check(plan).await {
                    checked = Err(error.into());
                } else if dry_run && !plan.ops.is_empty() {
                    commit.check_size(plan)?;
                }
            }

            let without_write = match checked {
                Ok((plan, planned)) if !dry_run && !plan.ops.is_empty() => {
                    if let Some((revision, replies)) = commit.send(plan).await? {
                        guard.warn();
                        return Ok(Some(Outcome::Committed { planned: Some(planned), replies, revision }));
                    }

                    // A condition has failed, so catch up and plan again. The guard has its own limit for writes that were overtaken.
                    if !guard.was_overtaken()? {
                        conflicts += 1;
                    }
                    self.registry.wait_until_fresh(Freshness::Latest).await?;
                    is_fresh = true;
                    continue;
                }
                Ok((plan, planned)) => Ok(Outcome::Unstored { planned, ops: plan.into_ops(), revision }),
                Err(Refused::Whole(error)) if error.is_unavailable() => return Err(error.into()),
                Err(refused) => Err(refused),
            };

            // A refusal, or the result that nothing changes, counts only if it was calculated from the current state.
            if !is_fresh {
                is_fresh = true;
                self.registry.wait_until_fresh(Freshness::Latest).await?;
                if reader.revision() != revision {
                    continue;
                }
            } else if without_write.is_err() && guard.was_overtaken()? {
                continue;
            }

            return without_write.inspect(|_| guard.warn()).map(Some);
        }
        Ok(None)
    }
}

fn conflict(object: Option<&ResourceKey>) -> ApiError {
    let message = "other clients change the same objects; nothing was written, so try again";
    object.map_or_else(
        || ApiError::new(409, Some(Reason::Conflict), message),
        |object| Status::conflict(object.kind, &object.name).into(),
    )
}
