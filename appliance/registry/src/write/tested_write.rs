//! Runs the PolicyTests before a client's write, and proposes the write if it breaks none. The write must also be
//! within the limits for network sets, which a client cannot skip.
//!
//! Two writes can pass the tests alone, and break one together. So while tests exist, each write of policy changes the record
//! [`TEST_GUARD`], on the condition that the record is unchanged since the tests began. The second write fails this condition,
//! and is tested again. A write without tests has the condition too, because this member may not know the first test yet.

use std::sync::Arc;
use std::time::Duration;

use appliance_cluster::records::TEST_GUARD;
use appliance_resources::evaluator::Changes;
use appliance_resources::policy_tests::CaseReport;
use appliance_resources::{Kind, ResourceKey, StatusCause};
use appliance_storage::{Compare, Key, Op, Revision};
use tokio::time::timeout;

use crate::error::{ApiError, unavailable};
use crate::policy_cache::changes;
use crate::policy_cache::prepared::object_key;
use crate::registry::Registry;
use crate::write::proposal::Proposal;
use crate::write::test_check::refusal;
use crate::write::write_request::{Proposed, WriteRequest};

/// Attempts while clients of other members write policy.
const GUARD_ATTEMPTS: usize = 10;

/// How long a write waits for the tested writes of other clients of this member.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

impl Registry {
    /// Proposes a write, unless it breaks a test.
    pub async fn propose_tested(
        &self,
        write: &mut WriteRequest<'_>,
        proposal: Proposal,
    ) -> Result<Proposed, ApiError> {
        if let Err(error) = self.check_set_budget(&proposal.then).await {
            return write.earlier_result().await?.map(Ok).ok_or(error);
        }
        let Some((check, object)) = self.test_check.as_ref().zip(first_object(&proposal.then)) else {
            return write.send(proposal).await;
        };
        let busy = || {
            unavailable(
                "other clients change the policy, and each change is tested; nothing was written, so try again",
            )
        };
        let mut turn = None;
        for _ in 0..GUARD_ATTEMPTS {
            if turn.is_none() && self.has_tests(&proposal.then) {
                turn = Some(timeout(QUEUE_TIMEOUT, self.tested_writes.lock()).await.map_err(|_| busy())?);
            }
            // The guard is read before the tests and the policy. If they are newer, the condition fails.
            let guard = self.guard()?;
            let broken = self.broken_cases(&proposal.then).await?;
            if let Some(error) = refusal(&object, &broken) {
                self.catch_up().await?;
                if self.guard()? != guard {
                    continue;
                }
                // If an object has changed since the caller read it, the refusal may be wrong. The write is proposed, so that the caller
                // gets the usual conflict. It cannot succeed: the object fails its condition, and another change of it fails the guard.
                if !self.is_outdated(&proposal.compare)? {
                    return write.earlier_result().await?.map(Ok).ok_or(error);
                }
            }
            let proposed = write.send(self.guarded(proposal.clone(), guard)).await?;
            if proposed.is_ok() {
                check.warn(&broken);
            }
            if proposed.is_ok() || self.guard()? == guard {
                return Ok(proposed);
            }
        }
        Err(busy().into())
    }

    /// Runs the tests for operations that are not written now: those of a dry run, or of a new trial.
    pub async fn test_unstored(&self, ops: &[Op]) -> Result<(), ApiError> {
        self.check_set_budget(ops).await?;
        let Some((check, object)) = self.test_check.as_ref().zip(first_object(ops)) else { return Ok(()) };
        let broken = self.broken_cases(ops).await?;
        refusal(&object, &broken).map_or(Ok(()), Err)?;
        check.warn(&broken);
        Ok(())
    }

    /// Refuses to calculate with a change that could not be stored because of its size.
    pub async fn check_preview(&self, changes: &Changes) -> Result<(), ApiError> {
        self.set_budget.check_preview(&self.reader, changes).await
    }

    async fn check_set_budget(&self, ops: &[Op]) -> Result<(), ApiError> {
        if self.is_for_client() { self.set_budget.check_write(&self.reader, ops).await } else { Ok(()) }
    }

    async fn broken_cases(&self, ops: &[Op]) -> Result<Arc<[CaseReport]>, ApiError> {
        if self.test_check.as_ref().is_none_or(|check| check.is_skipped) || !self.has_tests(ops) {
            return Ok(Arc::default());
        }
        let policy = self.policy().await?;
        let result = self.test_runs.broken(&policy, changes::of_write(ops)).await.ok_or_else(|| {
            let why = "the PolicyTests for this change still run; nothing was written, so repeat the request, or skip the tests in an emergency";
            unavailable(why).with_cause(StatusCause::TESTS_RUNNING)
        });
        result?
    }

    /// Whether there is a test before or after a write.
    fn has_tests(&self, ops: &[Op]) -> bool {
        let tests = Key::from(ResourceKey::prefix(Kind::PolicyTest, None));
        self.reader.has_any(&tests) || ops.iter().any(|op| op.key().starts_with(&tests))
    }

    fn guarded(&self, mut proposal: Proposal, guard: Revision) -> Proposal {
        let key = Key::from(TEST_GUARD);
        if self.has_tests(&proposal.then) {
            // The store ignores a put of the same value, so the value is the last revision of the record.
            proposal.then.push(Op::Put { key: key.clone(), value: guard.to_string().into_bytes() });
        }
        proposal.compare.push(Compare::ModRevision { key, equals: guard });
        proposal
    }

    fn guard(&self) -> Result<Revision, ApiError> {
        self.revision_of(&Key::from(TEST_GUARD))
    }

    /// Whether an object that the guard covers has changed since a write was calculated.
    fn is_outdated(&self, conditions: &[Compare]) -> Result<bool, ApiError> {
        for condition in conditions {
            let expected = match condition {
                Compare::ModRevision { equals, .. } => *equals,
                Compare::Absent { .. } => Revision::ZERO,
                _ => continue,
            };
            if object_key(condition.key()).is_some() && self.revision_of(condition.key())? != expected {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn revision_of(&self, key: &Key) -> Result<Revision, ApiError> {
        Ok(self.reader.get(key)?.map_or(Revision::ZERO, |record| record.mod_revision))
    }
}

/// The first object of a write on which tests can depend.
fn first_object(ops: &[Op]) -> Option<ResourceKey> {
    ops.iter().filter(|op| !matches!(op, Op::Get { .. })).find_map(|op| object_key(op.key()))
}
