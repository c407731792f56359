//! Decides which process counts as a member when two connect with the same member id.
//!
//! That happens briefly after a restart, and for ever if the disk of the member was cloned. The second process is then a *copy*, and must
//! be kept out, because two processes with one id could vote twice. Each process has a random *incarnation* number, which tells them apart.
//!
//! A process on the member's first hardware precedes others, and then the one that has run longer. All members use this order, so they
//! choose the same process. A process without a connection keeps no other one out.

use std::time::Duration;

use tokio::time::Instant;

use super::wire::hello::Hello;

/// If the earlier process is still connected this long after a new one has appeared, the new one is a copy and not a restart. The raft
/// connection of a process that has ended times out before that.
const COPY_AFTER: Duration = Duration::from_secs(5);

/// The process that counts as a member.
#[derive(Debug)]
pub(crate) struct Process {
    incarnation: u64,
    /// Whether it runs on other hardware than the member did at first.
    has_moved: bool,
    /// How long it had run at `seen`.
    running: Duration,
    seen: Instant,
    address: String,
    /// Another process that this one keeps out.
    rival: Option<Rival>,
}

#[derive(Debug)]
struct Rival {
    incarnation: u64,
    /// From this time on, it is known to be a copy.
    copy_from: Instant,
}

/// What the connections of the earlier process say about whether it still runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    /// It has no connection.
    None,
    /// It has a connection with rare keepalives, so it may have ended minutes ago.
    Idle,
    /// It has run some seconds ago.
    Recent,
}

/// What happens to a new connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Its process counts as the member.
    Accepted,
    /// Its process counts as the member, and the earlier one, at this address, is a copy.
    ReplacesCopy(String),
    /// The earlier process may have ended. The new one must try again.
    Later,
    /// Its process is a copy.
    Copy,
}

impl Process {
    pub(crate) fn new(hello: &Hello, address: &str) -> Process {
        Process {
            incarnation: hello.incarnation,
            has_moved: hello.has_moved,
            running: Duration::from_millis(hello.running_ms),
            seen: Instant::now(),
            address: address.to_owned(),
            rival: None,
        }
    }

    /// Decides about a connection of `new`, and becomes that process if it is accepted. A probe does not end other connections.
    pub(crate) fn admit(&mut self, new: Process, contact: Contact, is_probe: bool) -> Admission {
        if new.incarnation == self.incarnation {
            self.address = new.address;
            return Admission::Accepted;
        }

        let now = new.seen;
        if contact != Contact::None && new.precedes(self) {
            let rival = Some(Rival { incarnation: self.incarnation, copy_from: now });
            return Admission::ReplacesCopy(std::mem::replace(self, Process { rival, ..new }).address);
        }

        match (contact, self.rival.as_ref().filter(|rival| rival.incarnation == new.incarnation)) {
            (Contact::Idle | Contact::Recent, Some(rival)) if now >= rival.copy_from => Admission::Copy,
            (Contact::Recent, Some(_)) => Admission::Later,
            (Contact::Recent, None) => {
                self.rival = Some(Rival { incarnation: new.incarnation, copy_from: now + COPY_AFTER });
                Admission::Later
            }
            (Contact::Idle, _) if is_probe => Admission::Later,
            (Contact::Idle | Contact::None, _) => {
                *self = new;
                Admission::Accepted
            }
        }
    }

    /// Whether this process has the better claim: it is on the first hardware and the other is not, or else it has run longer.
    fn precedes(&self, other: &Process) -> bool {
        let rank = |process: &Process| {
            (!process.has_moved, process.running.saturating_add(self.seen.duration_since(process.seen)))
        };
        rank(self) > rank(other)
    }
}

#[cfg(test)]
mod tests {
    use super::{Admission::*, *};

    /// Process `incarnation`, seen `at` seconds after `start`, when it had run for `running` seconds.
    fn process(start: Instant, incarnation: u64, at: u64, running: u64) -> Process {
        Process {
            incarnation,
            has_moved: false,
            running: Duration::from_secs(running),
            seen: start + Duration::from_secs(at),
            address: format!("host{incarnation}"),
            rival: None,
        }
    }

    #[test]
    fn restarted_process_waits_only_for_a_connection_of_raft() {
        let start = Instant::now();
        let admit =
            |contact, is_probe| process(start, 1, 0, 0).admit(process(start, 2, 60, 1), contact, is_probe);
        assert_eq!([admit(Contact::None, false), admit(Contact::Idle, false)], [Accepted, Accepted]);
        assert_eq!([admit(Contact::Recent, false), admit(Contact::Idle, true)], [Later, Later]);
    }

    #[test]
    fn later_process_is_a_copy_if_the_earlier_one_stays_connected() {
        let start = Instant::now();
        let mut real = process(start, 1, 0, 0);
        let copy = [60, 62, 66].map(|at| real.admit(process(start, 2, at, at - 60), Contact::Recent, false));
        assert_eq!(copy, [Later, Later, Copy]);
        assert_eq!(real.admit(process(start, 2, 70, 10), Contact::None, false), Accepted);
    }

    #[test]
    fn earlier_process_returns_and_keeps_the_copy_out() {
        let start = Instant::now();
        let mut current = process(start, 2, 60, 1);
        assert_eq!(
            current.admit(process(start, 1, 62, 62), Contact::Idle, false),
            ReplacesCopy("host2".into())
        );
        assert_eq!(current.admit(process(start, 2, 63, 4), Contact::Idle, false), Copy);
    }

    #[test]
    fn first_hardware_precedes_a_longer_run() {
        let start = Instant::now();
        let mut current = Process { has_moved: true, ..process(start, 2, 0, 600) };
        assert_eq!(
            current.admit(process(start, 1, 9, 1), Contact::Recent, false),
            ReplacesCopy("host2".into())
        );
    }
}
