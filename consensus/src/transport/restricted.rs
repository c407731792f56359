//! What a member accepts from a restricted node: a replica that may be in the hands of an attacker.
//!
//! A node is restricted by its certificate, or by [`Restrictions::nodes`]. It can only follow a member (`inbound::check_role`), and
//! no node connects to it. Each payload that it sends passes a [`Filter`].

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use raft::eraftpb::MessageType;
use tokio::time::{Instant, sleep_until};

use super::options::Restrictions;
use crate::{
    message::{IncomingPayload, ProposalId, Refusal},
    panics::lock,
};

/// The largest command of a restricted node.
pub const RESTRICTED_COMMAND_BYTES_MAX: usize = 64 * 1_024;

/// The largest report or answer. A larger one is dropped.
const CONTENT_BYTES_MAX: usize = 1_024 * 1_024;

/// The rate limit for commands, including refused ones. It is low, because every node of the cluster stores them.
const WRITES: Rate = Rate { interval: Duration::from_secs(2), bytes: 4 * 1_024, burst: 30 };

/// The rate limit for all frames. A node that sends faster must wait.
const FRAMES: Rate = Rate { interval: Duration::from_millis(5), bytes: 8 * 1_024, burst: 400 };

/// One message of up to `bytes` in each `interval`, and `burst` of them at once. A larger message counts as several.
struct Rate {
    interval: Duration,
    bytes: usize,
    burst: u32,
}

impl Rate {
    /// Counts a message. `paid_until` is the time at which all messages so far are within the rate.
    fn charge(&self, paid_until: &mut Instant, bytes: usize) {
        let messages = u32::try_from(bytes.div_ceil(self.bytes).max(1)).unwrap_or(u32::MAX);
        *paid_until = Instant::now().max(*paid_until) + self.interval * messages;
    }

    /// How long the next message must wait.
    fn delay(&self, paid_until: Instant) -> Duration {
        paid_until.duration_since(Instant::now()).saturating_sub(self.interval * (self.burst - 1))
    }
}

/// For each node, the `paid_until` of its commands (see [`Rate::charge`]). It outlasts the connection, so that reconnecting does not reset
/// the limit.
pub(crate) type WriteCharges = Mutex<BTreeMap<u64, Instant>>;

/// The checks for one connection of a restricted node.
pub(crate) struct Filter<'a> {
    node: u64,
    restrictions: &'a Restrictions,
    writes: &'a WriteCharges,
    /// The `paid_until` of this connection's frames.
    frames: Instant,
}

/// What happens to a payload.
#[derive(Debug)]
pub(crate) enum Filtered {
    Accepted(Box<IncomingPayload>),
    Refused(ProposalId, Refusal),
    Dropped,
}

impl<'a> Filter<'a> {
    pub(crate) fn new(node: u64, restrictions: &'a Restrictions, writes: &'a WriteCharges) -> Filter<'a> {
        Filter { node, restrictions, writes, frames: Instant::now() }
    }

    /// Counts a frame, and waits if the node sends too many.
    pub(crate) async fn pace(&mut self, bytes: usize) {
        FRAMES.charge(&mut self.frames, bytes);
        let delay = FRAMES.delay(self.frames);
        if !delay.is_zero() {
            sleep_until(Instant::now() + delay).await;
        }
    }

    /// Decides what happens to a payload. The caller checks that a report or an answer names its sender. `is_in_group` says whether a node
    /// is in the raft group, which the receiver of an answer must be.
    pub(crate) fn check(&self, payload: IncomingPayload, is_in_group: impl Fn(u64) -> bool) -> Filtered {
        let is_allowed = match &payload {
            IncomingPayload::Status(_) => true,
            IncomingPayload::Message(message) => message.msg_type == MessageType::MsgReadIndex,
            IncomingPayload::Report(_) => payload.bytes() <= CONTENT_BYTES_MAX,
            IncomingPayload::Answer(answer) => {
                is_in_group(answer.asked_by) && payload.bytes() <= CONTENT_BYTES_MAX
            }
            // With the id of another node, the outcome would reach a caller there.
            IncomingPayload::Propose { id, .. } | IncomingPayload::Request { id, .. }
                if id.node != self.node =>
            {
                false
            }
            IncomingPayload::Propose { id, command } => {
                return match self.check_command(command) {
                    Ok(command) => {
                        Filtered::Accepted(Box::new(IncomingPayload::Propose { id: *id, command }))
                    }
                    Err(refusal) => Filtered::Refused(*id, refusal),
                };
            }
            IncomingPayload::Request { id, .. } => {
                let reason = "a restricted host cannot change the members or the leader";
                return Filtered::Refused(*id, Refusal::Invalid(reason.to_owned()));
            }
            IncomingPayload::Snapshot { .. }
            | IncomingPayload::Refused { .. }
            | IncomingPayload::Group(_)
            | IncomingPayload::ReportReceived { .. }
            | IncomingPayload::Question(_) => false,
        };
        if is_allowed { Filtered::Accepted(Box::new(payload)) } else { Filtered::Dropped }
    }

    /// Checks the rate and the size of a command, and returns the command that the application has rebuilt from it.
    fn check_command(&self, command: &[u8]) -> Result<Vec<u8>, Refusal> {
        let paid_until = lock(self.writes).get(&self.node).copied();
        if paid_until.is_some_and(|paid_until| !WRITES.delay(paid_until).is_zero()) {
            return Err(Refusal::Busy);
        }
        // The command may be compressed, so its replacement is measured too.
        let checked = check_size(command)
            .and_then(|()| (self.restrictions.rebuild_command)(self.node, command))
            .and_then(|rebuilt| check_size(&rebuilt).map(|()| rebuilt));
        let bytes = checked.as_ref().map_or(0, Vec::len);
        WRITES.charge(lock(self.writes).entry(self.node).or_insert_with(Instant::now), bytes);
        checked.map_err(Refusal::Invalid)
    }
}

fn check_size(command: &[u8]) -> Result<(), String> {
    match command.len() {
        ..=RESTRICTED_COMMAND_BYTES_MAX => Ok(()),
        bytes => Err(format!(
            "the write has {bytes} bytes, the limit for a restricted host is {RESTRICTED_COMMAND_BYTES_MAX}"
        )),
    }
}
