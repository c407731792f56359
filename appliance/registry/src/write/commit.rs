//! The last stage of the write pipeline: proposes the commands of a [`WritePlan`] to Raft.
//!
//! Most plans are one command. The deletion of an object with many dependents needs *steps*, further commands before the last one, and is
//! not atomic. After a failure in between, the client repeats the request with the same request id, which finishes the deletion.
//!
//! By then, a newer object can have the same name, and its dependents must stay. So before the first step, a command with the request id
//! reads the object, which *binds* the id to it. For a repeated request the store returns that first reply again, and the reply shows
//! whether the object is still the same.

use appliance_cluster::faults;
use appliance_cluster::records::TEST_GUARD;
use appliance_resources::Status;
use appliance_storage::{Author, Key, Op, Reply, Revision};

use super::change_cause;
use super::plan::{Step, WritePlan};
use super::proposal::Proposal;
use super::write_request::WriteRequest;
use crate::error::ApiError;
use crate::registry::Registry;

/// The revision of a write, and the replies to its operations.
pub(super) type Applied = (Revision, Vec<Reply>);

/// The commands of one request, over all of its attempts.
pub(super) struct Commit<'a> {
    registry: &'a Registry,
    author: Author,
    /// The key of the object that the request writes.
    key: Key,
    request: WriteRequest<'a>,
    /// Whether the request id is known to belong to the current object.
    is_bound: bool,
    /// The dependents that the steps have deleted or marked.
    dependents: usize,
    /// Whether a command has ended with an error.
    has_failed: bool,
}

impl<'a> Commit<'a> {
    pub(super) fn new(registry: &'a Registry, author: Author, key: Key) -> Commit<'a> {
        let request = WriteRequest::new(registry.raft(), registry.reader(), author.clone(), &key);
        let is_bound = author.request.is_none();
        Commit { registry, author, key, request, is_bound, dependents: 0, has_failed: false }
    }

    /// Refuses the plan of a dry run if [`Commit::send`] would refuse it for its size. Its steps are small.
    pub(super) fn check_size(&self, plan: &WritePlan) -> Result<(), ApiError> {
        let proposal = Proposal { compare: plan.compare.clone(), then: plan.ops.clone() };

        proposal.check_size()
    }

    /// Proposes the commands of a plan. Returns `None` if a condition has failed, so that another plan is needed.
    pub(super) async fn send(&mut self, plan: WritePlan) -> Result<Option<Applied>, ApiError> {
        let result = self.send_all(plan).await;
        self.has_failed = result.is_err();
        result
    }

    async fn send_all(&mut self, plan: WritePlan) -> Result<Option<Applied>, ApiError> {
        let WritePlan { compare, ops, steps, .. } = plan;
        let reader = self.registry.reader();
        if let Some(replies) = faults::lost_write(&ops, reader.revision()) {
            return Ok(Some((reader.revision(), replies)));
        }

        if self.author.reason.is_empty() {
            self.request.set_reason(change_cause::of_write(reader, &ops));
        }

        // Bind the request id before the first step: `propose` sets `is_bound` if the read has found the current object. Otherwise `read`
        // is `None` for a failed condition, or the result of an earlier request.
        if !steps.is_empty() && !self.is_bound {
            let then = vec![Op::Get { key: self.key.clone() }];
            let read = self.propose(Proposal { compare: compare.clone(), then }).await?;
            if !self.is_bound {
                return Ok(read);
            }
        }

        // The steps do not carry the request id.
        for Step { compare, ops } in steps {
            let count = ops.iter().filter(|op| op.key().as_str() != Some(TEST_GUARD)).count();
            let author = Author { request: None, ..self.author.clone() };
            let mut step = WriteRequest::new(self.registry.raft(), reader, author, &self.key);
            if step.send(Proposal { compare, then: ops }).await?.is_none() {
                return Ok(None);
            }
            self.dependents += count;
        }

        self.propose(Proposal { compare, then: ops }).await
    }

    /// Proposes a command with the request id. The result can be that of an earlier request. Returns `None` if a condition has failed, or
    /// if the result is the read that binds the id.
    async fn propose(&mut self, proposal: Proposal) -> Result<Option<Applied>, ApiError> {
        let applied = self.request.send(proposal).await?;
        if self.is_read_of_current(applied.as_ref())? {
            self.is_bound = true;
            return Ok(None);
        }
        Ok(applied)
    }

    /// The result of an earlier request with the same id. If there is none, that request can no longer take effect.
    pub(super) async fn earlier_result(&mut self) -> Result<Option<Applied>, ApiError> {
        loop {
            let earlier = self.request.earlier_result().await?;
            if !self.is_read_of_current(earlier.as_ref())? {
                return Ok(earlier);
            }
        }
    }

    /// Whether a command has only read the object, and the object is still there.
    fn is_read_of_current(&self, applied: Option<&Applied>) -> Result<bool, ApiError> {
        let Some(Reply::Get { record: Some(read) }) = applied.and_then(|(_, replies)| replies.first()) else {
            return Ok(false);
        };
        let current = self.registry.reader().get(&self.key)?;
        Ok(current.is_some_and(|current| current.create_revision == read.create_revision))
    }

    /// Whether the pipeline should ask the store for an earlier request with the same id, whose effect may be the cause of this error.
    /// Asking uses up one of the id's transactions, so it is not done for an error that clients retry.
    pub(super) fn may_be_repeated(&self, error: &ApiError) -> bool {
        !self.has_failed && self.dependents == 0 && !error.is_temporary()
    }

    /// Adds to an error what the steps have done.
    pub(super) fn partly_done(&self, error: ApiError) -> ApiError {
        after_deleting(self.dependents, error)
    }
}

/// The error of a request that has already deleted `count` objects. If it was 503, it becomes a timeout, because 503
/// means that nothing was done.
pub fn after_deleting(count: usize, error: ApiError) -> ApiError {
    let done = format!("{count} objects were deleted, then: ");
    match count {
        0 => error,
        _ if error.is_temporary() => Status::timeout(done).then(error.status().text()).into(),
        _ => error.into_status().context(done).into(),
    }
}
