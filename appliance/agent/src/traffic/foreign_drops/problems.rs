//! Decides when the drops of another program are a problem: a rule of ours allows the connections, a client keeps trying, and no new
//! connection gets through. An example is `allow 443/tcp` on a host where ufw drops that port. Bans, scans and the isolation of containers
//! are intended, and so are no problem.
//!
//! After the first drop, the connections that our rule names are a *suspect*. The `State` of a suspect says whether it has become a
//! problem.
//!
//! Nothing here reads the kernel or a clock. Times are seconds on the recorder's clock.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_analysis::traffic::{Direction, Key};
use appliance_resources::address::Family;
use appliance_resources::compact::CollectMap;
use appliance_resources::host::drop_problem::{DROP_PROBLEMS_MAX, DropProblem, NamedConnections};
use appliance_resources::host::other_firewalls::{DOCKER, ForeignDrop};
use appliance_resources::nat::admission::nat_name;
use appliance_resources::packet::Packet;

use super::scanners::Scanners;

/// Pairs of packets and seconds. A client keeps trying if it loses 3 packets over at least 2 seconds, or 2 over at least 3. The first
/// attempts of a slow client only make the dataplane start its trace, so two further ones must be enough.
const REPEATED: [(u32, u32); 2] = [(3, 2), (2, 3)];

/// After a pause of this length, the attempts of a client are counted from zero.
const PAUSE_SECONDS: u32 = 60;

/// For how long a problem lasts without a further drop, and for how long a connection that has passed prevents one.
const EVIDENCE_SECONDS: u32 = 15 * 60;

/// A sample can arrive so long after its packet.
const DELAY_SECONDS: u32 = 2;

/// A change of the other table counts as the cure if no drop follows within this time. So a reload does not interrupt a problem.
const CURE_SECONDS: u32 = 6;

/// If several rules drop the connections, a problem names the same one until that has dropped nothing for this time.
const CAUSE_SECONDS: u32 = 10;

/// Upper limits for the suspects, and for the clients of each.
const SUSPECTS_MAX: usize = 64;
const CLIENTS_MAX: usize = 32;

/// The programs whose own rules drop packets only to isolate containers.
const CONTAINER_PROGRAMS: [&str; 3] = [DOCKER, "Podman", "Kubernetes"];

/// The connections of our rules of which another program has dropped some.
#[derive(Default)]
pub(super) struct Problems {
    suspects: BTreeMap<NamedConnections, Suspect>,
    scanners: Scanners,
}

/// A first packet that another program has dropped.
pub(super) struct Attempt {
    pub(super) flow: Key,
    pub(super) packet: Packet,
    pub(super) by: ForeignDrop,
    pub(super) is_ban: bool,
}

/// What the kernel has of a rule that has dropped packets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RuleState {
    Gone,
    /// The rule exists, in a table with this fingerprint.
    InTable(u64),
}

/// The connections of one of our rules, after another program has dropped one of them.
struct Suspect {
    state: State,
    cause: Cause,
    /// A dropped packet, which finds its rule again after a change of policy.
    example: Packet,
    first_drop: u32,
    last_drop: u32,
}

enum State {
    /// No client has tried often enough. The map has the attempts of each.
    Counting(BTreeMap<IpAddr, Client>),
    /// One client keeps trying, but its packets are dropped outside of nftables, by an unknown rule that can be a ban. The map has the
    /// other clients.
    Unconfirmed(BTreeMap<IpAddr, Client>),
    /// A client keeps trying, and nothing gets through.
    Problem,
    /// This flow has got through, so the other program drops only a part of the connections.
    Passing { flow: Key, seen: u32 },
}

/// The dropped packets of one client, with the times of the last and the first. In the derived order, the client that is furthest from a
/// problem comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Client {
    attempts: u32,
    last: u32,
    first: u32,
}

/// The rule of the other program that drops the packets.
struct Cause {
    by: ForeignDrop,
    last_drop: u32,
    /// What the kernel has of the rule. `None` until its table has been read.
    rule: Option<RuleState>,
    /// When its table has changed, unless it has dropped a packet since.
    changed: Option<u32>,
}

impl Problems {
    /// The present problems.
    pub(super) fn list(&self) -> Vec<DropProblem> {
        self.suspects
            .iter()
            .filter(|(_, suspect)| suspect.is_problem())
            .map(|(named, suspect)| DropProblem {
                connections: named.clone(),
                by: suspect.cause.by.clone(),
                ..DropProblem::default()
            })
            .take(DROP_PROBLEMS_MAX)
            .collect()
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Notes a packet that any table has dropped, also ours. Returns whether it belongs to a scan.
    pub(super) fn note_closed_port(&mut self, now: u32, flow: Key) -> bool {
        if !self.scanners.add(now, flow) {
            return false;
        }

        for suspect in self.suspects.values_mut() {
            if let State::Counting(clients) = &mut suspect.state {
                clients.remove(&flow.source);
            }
        }
        true
    }

    /// Notes a packet that another program has dropped. Returns whether the drop is against a rule of ours, which `name` finds.
    pub(super) fn dropped(
        &mut self,
        now: u32,
        attempt: Attempt,
        name: impl FnOnce(&Packet) -> Option<NamedConnections>,
    ) -> bool {
        if attempt.is_ban || self.note_closed_port(now, attempt.flow) {
            return false;
        }
        let Some(named) = name(&attempt.packet) else { return false };
        if is_isolation(&attempt.by, &named) {
            return false;
        }

        if !self.suspects.contains_key(&named) {
            self.make_room();
        }
        self.suspects.entry(named).or_insert_with(|| Suspect::new(now, &attempt)).add(now, attempt);
        true
    }

    /// Decides about each `Unconfirmed` suspect: it is a problem unless its client is banned. Call this after each [`Problems::dropped`].
    pub(super) fn confirm(&mut self, mut is_banned: impl FnMut(&Packet) -> bool) {
        for Suspect { state, example, .. } in self.suspects.values_mut() {
            if let State::Unconfirmed(others) = state {
                *state =
                    if is_banned(example) { State::Counting(std::mem::take(others)) } else { State::Problem };
            }
        }
    }

    /// Whether [`Problems::passed`] can have an effect for this flow. This is cheaper than the search for its rule.
    pub(super) fn concerns(&self, flow: Key) -> bool {
        let version = Family::of_address(flow.source).version();
        self.suspects
            .keys()
            .any(|named| named.ip_version == version && named.port.is_none_or(|port| port == flow.port))
    }

    /// Notes a connection that has passed all tables at the time `earliest` or later. One from before the drops proves nothing.
    pub(super) fn passed(&mut self, earliest: u32, named: &NamedConnections, flow: Key) {
        if let Some(suspect) = self.suspects.get_mut(named)
            && earliest >= suspect.first_drop
        {
            suspect.state = State::Passing { flow, seen: earliest };
        }
    }

    /// Continues with another policy. A problem ends with its rule, or moves to the rule that has taken its place.
    pub(super) fn follow_policy(&mut self, name: impl Fn(&Packet) -> Option<NamedConnections>) {
        let suspects = std::mem::take(&mut self.suspects).into_values();
        self.suspects = suspects.filter_map(|suspect| Some((name(&suspect.example)?, suspect))).collect_map();
        self.suspects.retain(|named, suspect| !is_isolation(&suspect.cause.by, named));
    }

    /// Ends the problems that are old, or whose cause is gone. `read` returns `None` if the kernel does not respond.
    pub(super) fn review(&mut self, now: u32, mut read: impl FnMut(&ForeignDrop) -> Option<RuleState>) {
        self.suspects.retain(|_, suspect| {
            if let Some(rule) = read(&suspect.cause.by) {
                suspect.follow_table(now, rule);
            }
            !suspect.is_over(now)
        });
    }

    fn make_room(&mut self) {
        if self.suspects.len() < SUSPECTS_MAX {
            return;
        }

        let weakest =
            self.suspects.iter().min_by_key(|(_, suspect)| (suspect.is_problem(), suspect.last_drop));
        if let Some(named) = weakest.map(|(named, _)| named.clone()) {
            self.suspects.remove(&named);
        }
    }
}

/// Whether a container program drops these connections on purpose, to isolate its containers.
///
/// The default policy of Docker's FORWARD chain does not count, because it also drops what has nothing to do with containers. Neither does
/// a drop against a port forward, or against a rule that names the bridge, because the user has asked for exactly this target.
fn is_isolation(by: &ForeignDrop, named: &NamedConnections) -> bool {
    let is_of_containers = by.program.as_deref().is_some_and(|program| CONTAINER_PROGRAMS.contains(&program));
    let is_port_forward = nat_name(&named.name).is_some() && named.direction == Direction::Incoming;
    let is_direct_access = named.is_to_container && by.is_against_direct_access();

    is_of_containers && by.handle.is_some() && !is_port_forward && !is_direct_access
}

impl Suspect {
    fn new(now: u32, attempt: &Attempt) -> Suspect {
        Suspect {
            state: State::Counting(BTreeMap::new()),
            cause: Cause::new(now, attempt.by.clone()),
            example: attempt.packet.clone(),
            first_drop: now,
            last_drop: now,
        }
    }

    fn is_problem(&self) -> bool {
        matches!(self.state, State::Problem)
    }

    fn add(&mut self, now: u32, attempt: Attempt) {
        self.last_drop = now;
        self.example = attempt.packet;
        let has_table = !attempt.by.table.is_empty();
        self.cause.add(now, attempt.by);

        // The flow that had got through is dropped again, so it proves nothing any more.
        if matches!(self.state, State::Passing { flow, .. } if flow == attempt.flow) {
            self.count_again(now);
        }
        if let State::Counting(clients) = &mut self.state
            && count(clients, now, attempt.flow.source).keeps_trying()
        {
            clients.remove(&attempt.flow.source);
            self.state = if has_table { State::Problem } else { State::Unconfirmed(std::mem::take(clients)) };
        }
    }

    /// Takes the present state of the dropping rule, and notes whether its table has changed.
    fn follow_table(&mut self, now: u32, rule: RuleState) {
        let earlier = self.cause.rule.replace(rule);
        let has_changed = match earlier {
            Some(earlier) => earlier != rule,
            // At the first read of the table, only a missing rule shows a change.
            None => rule == RuleState::Gone,
        };
        if !has_changed {
            return;
        }

        self.cause.changed = Some(now);
        // The changed table may drop the flow that has passed.
        if matches!(self.state, State::Passing { .. }) {
            self.count_again(now);
        }
    }

    fn count_again(&mut self, now: u32) {
        self.state = State::Counting(BTreeMap::new());
        self.first_drop = now;
    }

    fn is_over(&self, now: u32) -> bool {
        let end = match self.state {
            State::Counting(_) | State::Unconfirmed(_) => self.last_drop + PAUSE_SECONDS,
            // Only further drops show that a filter without a table still exists.
            State::Problem if self.cause.by.table.is_empty() => self.last_drop + PAUSE_SECONDS,
            State::Problem => self.last_drop + EVIDENCE_SECONDS,
            State::Passing { seen, .. } => seen.min(self.last_drop) + EVIDENCE_SECONDS,
        };
        let is_cured = self.cause.changed.is_some_and(|changed| now >= changed + CURE_SECONDS);

        is_cured || now >= end
    }
}

/// Adds an attempt of a client. A flood from many addresses does not displace a client that has repeated its attempt.
fn count(clients: &mut BTreeMap<IpAddr, Client>, now: u32, address: IpAddr) -> Client {
    clients.retain(|_, client| now < client.last + PAUSE_SECONDS);
    let earlier = clients.remove(&address).unwrap_or(Client { attempts: 0, first: now, last: now });

    if clients.len() >= CLIENTS_MAX
        && let Some((&weakest, _)) = clients.iter().min_by_key(|(_, client)| **client)
    {
        clients.remove(&weakest);
    }

    let client = Client { attempts: earlier.attempts + 1, last: now, ..earlier };
    clients.insert(address, client);
    client
}

impl Client {
    fn keeps_trying(self) -> bool {
        REPEATED
            .into_iter()
            .any(|(packets, seconds)| self.attempts >= packets && self.last >= self.first + seconds)
    }
}

impl Cause {
    fn new(now: u32, by: ForeignDrop) -> Cause {
        Cause { by, last_drop: now, rule: None, changed: None }
    }

    /// Notes a drop by the rule `by`. Another rule becomes the cause only if the table of the present one has changed, or if the present
    /// one has dropped nothing for `CAUSE_SECONDS`.
    fn add(&mut self, now: u32, by: ForeignDrop) {
        if by == self.by {
            self.last_drop = now;
            if self.rule != Some(RuleState::Gone) {
                // The rule still drops well after its table has changed, so that change was no cure.
                self.changed.take_if(|changed| now > *changed + DELAY_SECONDS);
            }
        } else if self.changed.is_some() || now >= self.last_drop + CAUSE_SECONDS {
            *self = Cause::new(now, by);
        }
    }
}
