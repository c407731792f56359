//! Limits the time for which harmless drops keep our chains in the kernel.
//!
//! On a server in the internet, fail2ban drops packets all day. Such drops cannot be a problem, and are only listed. So the node
//! takes a short look at them once a minute, and for longer only when a user asks for the list.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::foreign_drops::survey::DropKind;

/// How long the node observes after a drop that can be a problem, and after a query.
const FULL_TIME: Duration = Duration::from_secs(30);
/// How long the node observes harmless drops, which is called a *look*. The first two packets of a client can be needed to start the
/// trace.
const LOOK_TIME: Duration = Duration::from_secs(8);
/// The shortest time from the start of one look to the next.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// Decides whether the node may have its observing chains in the kernel at the moment.
pub(super) struct Attention {
    until: Instant,
    next_look: Instant,
}

/// What has happened since the last step of the observer.
pub(super) struct News {
    /// The kinds of the rules that may have dropped a packet.
    pub(super) drops: BTreeSet<DropKind>,
    /// Whether any rule of ours applies to this host.
    pub(super) has_rules: bool,
    /// Whether a user has asked for the dropped connections.
    pub(super) was_queried: bool,
    /// Whether packets wait in a queue for a program at times.
    pub(super) has_queue: bool,
}

impl Attention {
    pub(super) fn new(now: Instant) -> Attention {
        Attention { until: now, next_look: now }
    }

    pub(super) fn on_step(&mut self, now: Instant, news: &News) {
        // A drop can be a problem only if it is no ban, and if a rule of ours allows the connection.
        let may_be_problem = news.has_rules && news.drops.contains(&DropKind::Other);

        // A host with a queue gets no looks. Each look ends with the removal of base chains, and the kernel then drops all packets
        // that wait in a queue.
        let wants_look = !news.drops.is_empty() && !news.has_queue;

        if may_be_problem || news.was_queried {
            self.until = now + FULL_TIME;
        } else if wants_look && now >= self.next_look {
            self.until = self.until.max(now + LOOK_TIME);
            self.next_look = now + LOOK_INTERVAL;
        }
    }

    pub(super) fn may_observe(&self, now: Instant) -> bool {
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of three minutes in which the node may observe.
    fn observed(news: impl Fn(u64) -> News) -> Vec<u64> {
        let start = Instant::now();
        let mut attention = Attention::new(start);

        let is_observed = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            attention.on_step(now, &news(*second));
            attention.may_observe(now)
        };
        (0..180).filter(is_observed).collect()
    }

    fn dropping(kind: DropKind) -> News {
        News { drops: [kind].into(), has_rules: true, was_queried: false, has_queue: false }
    }

    #[test]
    fn harmless_drops_get_one_look_in_a_minute() {
        let looks = Vec::from_iter((0..8).chain(60..68).chain(120..128));

        assert_eq!(observed(|_| dropping(DropKind::Ban)), looks);
        assert_eq!(observed(|_| News { has_rules: false, ..dropping(DropKind::Other) }), looks);
    }

    #[test]
    fn host_with_a_queue_takes_no_look_of_its_own_accord() {
        let news = |second| News { has_queue: true, was_queried: second == 20, ..dropping(DropKind::Ban) };

        assert_eq!(observed(news), Vec::from_iter(20..50));
    }

    #[test]
    fn other_drop_and_query_end_the_pause_at_once() {
        let expected = Vec::from_iter((0..8).chain(20..50).chain(60..68).chain(120..128));

        assert_eq!(
            observed(|second| dropping(if second == 20 { DropKind::Other } else { DropKind::Ban })),
            expected
        );
        assert_eq!(
            observed(|second| News { was_queried: second == 20, ..dropping(DropKind::Ban) }),
            expected
        );
    }
}
