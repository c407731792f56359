//! Suggests a policy from the traffic that hosts have recorded: a few rules that admit the flows that were answered, but neither a scan nor a
//! blocked client.
//!
//! The peers of each port are named by a label if most objects with that label were seen, and otherwise by their addresses. Servers that the
//! host has found by DNS keep their names. Pods and containers are named by their *place*, which is their interface or their network. Ports
//! with the same peers share a rule.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::compact::CompactSort;
use appliance_resources::network::{StableEnd, is_public};
use appliance_resources::packet::{ICMP, ICMP_V6, WITH_PORTS};
use appliance_resources::protection::{FORWARD, GUESTS, OBSERVE, OUTGOING};
use appliance_resources::rule::{Icmp, domain};
use appliance_resources::{Action, EntityRule, Kind, Message, Port, Protocol, ProtocolName, Rule};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::advice::Adviser;
use super::flow::{Direction, Flow, service};
use super::names::Names;
use super::places::Places;

/// A client is a scanner if it has tried this many ports of a host without an answer.
pub const SCAN_PORTS: usize = 10;

/// A scanner tries all ports equally often. It really uses a port if the answered connections there exceed its usual number of attempts by
/// this factor.
const USE_FACTOR: u64 = 3;

/// With more addresses from the internet, a port counts as public.
pub const PUBLIC_PEERS_MAX: usize = 16;

/// With this many addresses in a private /24 or /64, a rule names the whole network.
const NETWORK_PEERS_MIN: usize = 5;

/// Upper limits for the networks and ports in one rule, the alternatives in one selector, and the notes of one kind.
const ITEMS_MAX: usize = 200;
const SELECTORS_MAX: usize = 8;
const NOTES_MAX: usize = 10;

/// What a host has seen over days.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// For how long it has recorded.
    pub seconds: u32,
    /// The flows.
    pub flows: Vec<Observed>,
    /// The outgoing flows to servers that the host has found by DNS. `flows` omits them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub named: Vec<NamedFlow>,
    /// Whether answered flows are missing, because there were too many.
    pub incomplete: bool,
    /// The flows of the last hour that would be denied, and that [need their own rule](Flow::needs_own_rule).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub uncovered: Vec<Flow>,
    /// The flows that the peers of the host will need. The node that asks adds them ([`super::PeerGroups`]).
    #[serde(skip)]
    pub expected: Vec<Observed>,
}

/// One flow over days.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observed {
    /// Whether the host is the client.
    #[serde(rename = "o", skip_serializing_if = "std::ops::Not::not")]
    pub is_outgoing: bool,
    /// The other end. `None` stands for the further addresses of the internet, if a port has very many.
    #[serde(rename = "a")]
    pub peer: Option<IpAddr>,
    /// Whether that is in the internet, and no member.
    #[serde(rename = "s", skip_serializing_if = "std::ops::Not::not")]
    pub is_stranger: bool,
    /// The protocol number.
    #[serde(rename = "t")]
    pub protocol: u8,
    /// The port of the server, or the ICMP type.
    #[serde(rename = "p")]
    pub port: u16,
    /// All attempts.
    #[serde(rename = "n")]
    pub attempts: u64,
    /// Those with an answer.
    #[serde(rename = "r")]
    pub answered: u64,
    /// When it was last answered, or else tried; in an [`Observation`] as an age in seconds.
    #[serde(rename = "l")]
    pub last: u32,
}

/// The connections to one port of all addresses of a DNS name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NamedFlow {
    /// The name.
    pub name: String,
    /// The flow, without a peer.
    pub flow: Observed,
}

/// The rules for some hosts.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Suggestion {
    /// For incoming connections, the most needed first.
    pub ingress: Vec<SuggestedRule>,
    /// For outgoing connections. `None` if they were not asked for.
    pub egress: Option<Vec<SuggestedRule>>,
    /// The hosts, with the seconds for which each has data.
    pub hosts: BTreeMap<String, u32>,
    /// The hosts without data, with the reason.
    pub unknown: BTreeMap<String, String>,
    /// What has no rule, and what the reader should check.
    pub notes: Vec<String>,
    /// Whether a rule admits everybody, or flows are missing. The notes say which.
    #[serde(rename = "needsReview")]
    pub needs_review: bool,
    /// The `notes`, with their commands as separate parts.
    #[serde(rename = "noteParts")]
    pub note_parts: Vec<Message>,
}

/// One rule, and how often it was needed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SuggestedRule {
    /// The rule.
    pub rule: Rule,
    /// The connections that it would have admitted.
    pub connections: u64,
    /// The age of the last one.
    pub last_seconds_ago: u32,
}

/// The peers of a rule: a selector, or networks of one IP version, or DNS names, or everybody. Each can be limited to interfaces.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Peers {
    selector: String,
    nets: Vec<IpNet>,
    domains: Vec<String>,
    interfaces: Vec<String>,
}

impl Observation {
    /// The clients that could get a rule. The policy for a [`Suggestion`] must include their bans.
    pub fn clients(&self) -> impl Iterator<Item = IpAddr> {
        let answered = self.flows.iter().filter(|flow| !flow.is_outgoing && flow.answered > 0);
        let uncovered = self.uncovered.iter().filter(|flow| flow.direction != Direction::Outgoing);
        answered.filter_map(|flow| flow.peer).chain(uncovered.map(|flow| flow.key.source))
    }
}

impl Observed {
    /// For the flows of one peer at one host: its usual number of attempts at a port, if it is a scanner.
    pub fn scan_attempts<'a>(flows: impl Iterator<Item = &'a Observed>) -> Option<u64> {
        let unanswered = flows.filter(|flow| !flow.is_outgoing && flow.answered == 0);
        let mut attempts: Vec<u64> = unanswered.map(|flow| flow.attempts).collect();
        attempts.sort_unstable();
        (attempts.len() >= SCAN_PORTS).then(|| attempts[attempts.len() / 2])
    }

    /// Whether it was answered, and is no part of a scan with this usual number of attempts.
    pub fn is_needed(&self, scan_attempts: Option<u64>) -> bool {
        // Without its port, a rule would admit all ports.
        let lacks_port = self.port == 0 && WITH_PORTS.contains(&self.protocol);
        self.answered > scan_attempts.unwrap_or(0).saturating_mul(USE_FACTOR) && !lacks_port
    }
}

impl Suggestion {
    /// The rules for the flows of these hosts.
    pub fn new(
        names: &Names<'_>,
        hosts: &BTreeMap<String, Observation>,
        with_outgoing: bool,
        places: &Places<'_>,
    ) -> Suggestion {
        let mut suggestion = Suggestion::default();
        let mut scanners = scanners(hosts);
        scanners.retain(|address, _| names.host(*address).is_none());
        let mut blocked: BTreeSet<IpAddr> = hosts.values().flat_map(Observation::clients).collect();
        blocked.retain(|client| names.is_blocked(*client));

        let name = |address: &IpAddr| names.host(*address).map_or(address.to_string(), str::to_owned);

        // Sort the flows by how a rule names their peer: by address (`needed`), by DNS name (`named`) or by place (`placed`).
        let (mut needed, mut named, mut unanswered) = (Vec::new(), Vec::new(), BTreeSet::new());
        let mut placed = Vec::new();
        for (host, observation) in hosts {
            let place =
                |flow: &Observed| places.of(host, flow.peer.filter(|peer| !names.is_endpoint(*peer))?);

            suggestion.hosts.insert(host.clone(), observation.seconds);
            if observation.incomplete {
                suggestion.add_note(format!("{host} has seen too many flows; some have no rule").into());
            }
            // A restricted host can send any text.
            for NamedFlow { name, flow } in
                observation.named.iter().filter(|one| with_outgoing && domain::is_name(&one.name))
            {
                if flow.is_needed(None) {
                    named.push((name.as_str(), Observed { is_outgoing: true, ..*flow }));
                } else {
                    unanswered.insert(format!("{} to {name}", service(flow.protocol, flow.port)));
                }
            }
            needed.extend(observation.expected.iter().filter(|flow| with_outgoing || !flow.is_outgoing));
            for flow in observation.flows.iter().filter(|flow| with_outgoing || !flow.is_outgoing) {
                let client = if flow.is_outgoing { None } else { flow.peer };
                if client.is_some_and(|client| blocked.contains(&client)) {
                    continue;
                }

                let scan_attempts = client.and_then(|client| scanners.get(&client)).copied();
                let is_from_scanner = scan_attempts.is_some();
                if flow.is_needed(scan_attempts) {
                    match place(flow) {
                        Some(place) => placed.push((place, *flow)),
                        None => needed.push(*flow),
                    }
                } else if !is_from_scanner
                    && !flow.is_stranger
                    && let Some(peer) = flow.peer
                {
                    let peer = name(&peer);
                    let way = if flow.is_outgoing { "to" } else { "from" };
                    unanswered.insert(format!("{} {way} {peer}", service(flow.protocol, flow.port)));
                }
            }
        }

        suggestion.note("no rule for the scans of", scanners.keys().map(name).collect());
        suggestion.note(
            Message::from("no rule for the blocked").then(" clients"),
            blocked.iter().map(name).collect(),
        );
        suggestion.note("no rule, because nothing was answered:", unanswered.into_iter().collect());

        // A network or a label would admit a banned client when its ban ends.
        let unwanted: Vec<IpAddr> = scanners.into_keys().chain(blocked.iter().copied()).collect();
        let (outgoing, incoming): (Vec<_>, Vec<_>) = needed.into_iter().partition(|flow| flow.is_outgoing);
        let (to_places, from_places): (Vec<_>, Vec<_>) =
            placed.into_iter().partition(|(_, flow)| flow.is_outgoing);
        suggestion.ingress =
            rules([by_address(names, &incoming, &unwanted), by_place(&from_places)].concat());
        suggestion.egress = with_outgoing.then(|| {
            rules([by_address(names, &outgoing, &[]), by_name(&named), by_place(&to_places)].concat())
        });

        // A rule that admits everybody needs a review.
        let public = suggestion.rules_for_everybody();
        suggestion.needs_review =
            !public.is_empty() || hosts.values().any(|observation| observation.incomplete);
        suggestion.note(
            "many addresses of the internet were seen, which can be scanners; check that you want",
            public,
        );
        suggestion.note_uncovered(names, hosts, &blocked);
        suggestion
    }

    /// Describes each rule that admits everybody, such as `TCP 443 from everybody`.
    fn rules_for_everybody(&self) -> Vec<String> {
        let is_open = |peers: &EntityRule| {
            peers.selector.is_empty()
                && peers.nets.is_empty()
                && peers.domains.is_empty()
                && peers.interfaces.is_empty()
        };
        let egress = self.egress.as_deref().unwrap_or_default();

        let mut public = Vec::new();
        for (rules, way) in [(&self.ingress[..], "from"), (egress, "to")] {
            for SuggestedRule { rule, .. } in rules {
                if is_open(&rule.source) && is_open(&rule.destination) {
                    let ports = rule.destination.ports.iter().map(ToString::to_string);
                    let words = rule.protocol.iter().map(ToString::to_string).chain(ports);
                    public.push(format!("{} {way} everybody", words.collect::<Vec<_>>().join(" ")));
                }
            }
        }
        public
    }

    /// Adds a note with the command for each recent flow that the suggested rules cannot admit.
    fn note_uncovered(
        &mut self,
        names: &Names<'_>,
        hosts: &BTreeMap<String, Observation>,
        blocked: &BTreeSet<IpAddr>,
    ) {
        let adviser = Adviser::new(names.policy, &|| true);
        let mut commands = BTreeSet::new();
        for (host, observation) in hosts {
            let remedy = |flow: &Flow| adviser.for_flow(&Flow { host: host.clone(), ..flow.clone() });
            let wanted = observation.uncovered.iter().filter(|flow| !blocked.contains(&flow.key.source));
            for remedy in wanted.filter_map(remedy) {
                commands.extend(remedy.commands().map(|one| one.command.clone()));
            }
        }

        self.needs_review |= !commands.is_empty();
        for command in commands.iter().take(NOTES_MAX) {
            self.add_note(Message::from("a flow of the last hour needs its own rule: ").ctl(command));
        }

        if commands.len() > NOTES_MAX {
            self.add_note(Message::from("for the other such flows: ").ctl("drops --since 1h -o wide"));
        }
    }

    fn note(&mut self, text: impl Into<Message>, mut items: Vec<String>) {
        if items.len() > NOTES_MAX {
            let more = items.drain(NOTES_MAX..).count();
            items.push(format!("and {more} more"));
        }
        if !items.is_empty() {
            self.add_note(text.into().then(" ").then(items.join(", ")));
        }
    }

    fn add_note(&mut self, note: Message) {
        self.notes.push(note.to_string());
        self.note_parts.push(note);
    }
}

/// The scanners, each with its usual number of attempts at a port.
fn scanners(hosts: &BTreeMap<String, Observation>) -> BTreeMap<IpAddr, u64> {
    let mut scanners = BTreeMap::new();
    for observation in hosts.values() {
        let mut by_peer = BTreeMap::<IpAddr, Vec<&Observed>>::new();
        for flow in &observation.flows {
            if let Some(peer) = flow.peer {
                by_peer.entry(peer).or_default().push(flow);
            }
        }
        for (peer, flows) in by_peer {
            let Some(attempts) = Observed::scan_attempts(flows.into_iter()) else { continue };
            let usual = scanners.entry(peer).or_default();
            *usual = attempts.max(*usual);
        }
    }
    scanners
}

/// The flows of one port that one rule admits.
#[derive(Clone)]
struct Group<'f> {
    protocol: u8,
    port: u16,
    peers: Peers,
    flows: Vec<&'f Observed>,
}

/// The groups of flows with addresses, in the order of their ports.
fn by_address<'f>(names: &Names<'_>, flows: &'f [Observed], unwanted: &[IpAddr]) -> Vec<Group<'f>> {
    let mut by_port = BTreeMap::<(u8, u16), Vec<&Observed>>::new();
    flows.iter().for_each(|flow| by_port.entry((flow.protocol, flow.port)).or_default().push(flow));
    let mut groups = Vec::new();
    for ((protocol, port), flows) in by_port {
        groups.extend(group(names, flows, unwanted).into_iter().map(|(peers, flows)| Group {
            protocol,
            port,
            peers,
            flows,
        }));
    }
    groups
}

/// The same for flows with DNS names. No pattern replaces them, because strangers can have names in the same domain.
fn by_name<'f>(flows: &'f [(&str, Observed)]) -> Vec<Group<'f>> {
    let mut by_port = BTreeMap::<(u8, u16), BTreeMap<&str, Vec<&Observed>>>::new();
    for (name, flow) in flows {
        by_port.entry((flow.protocol, flow.port)).or_default().entry(name).or_default().push(flow);
    }

    let mut groups = Vec::new();
    for ((protocol, port), names) in by_port {
        for names in Vec::from_iter(names).chunks(ITEMS_MAX) {
            let peers = Peers {
                domains: names.iter().map(|(name, _)| (*name).to_owned()).collect(),
                ..Peers::default()
            };
            groups.push(Group {
                protocol,
                port,
                peers,
                flows: names.iter().flat_map(|(_, flows)| flows).copied().collect(),
            });
        }
    }
    groups
}

/// The same for the flows of pods and containers.
fn by_place(flows: &[(StableEnd, Observed)]) -> Vec<Group<'_>> {
    let mut groups = BTreeMap::<(u8, u16, Peers), Vec<&Observed>>::new();
    for (place, flow) in flows {
        let has_version = |net: &&IpNet| flow.peer.is_some_and(|peer| peer.is_ipv4() == net.addr().is_ipv4());
        let nets = place.networks.iter().filter(has_version).copied().collect();

        let peers = Peers { nets, interfaces: place.interfaces.clone(), ..Peers::default() };
        groups.entry((flow.protocol, flow.port, peers)).or_default().push(flow);
    }
    groups
        .into_iter()
        .map(|((protocol, port, peers), flows)| Group { protocol, port, peers, flows })
        .collect()
}

/// The rules for the groups of one direction.
fn rules(groups: Vec<Group<'_>>) -> Vec<SuggestedRule> {
    // Each ICMP type needs a rule of its own.
    let mut by_peers = BTreeMap::<(Peers, u8, Option<u16>), Vec<(u16, Vec<&Observed>)>>::new();
    for Group { protocol, port, peers, flows } in groups {
        let r#type = [ICMP, ICMP_V6].contains(&protocol).then_some(port);
        by_peers.entry((peers, protocol, r#type)).or_default().push((port, flows));
    }

    let mut rules = Vec::new();
    for ((peers, protocol, r#type), ports) in &by_peers {
        for ports in ports.chunks(ITEMS_MAX) {
            let name = ProtocolName::ALL.iter().find(|name| name.number() == *protocol);
            let flows = ports.iter().flat_map(|(_, flows)| flows);
            let mut rule = Rule::new(Action::Allow);
            rule.protocol = Some(name.map_or(Protocol::Number(*protocol), |name| Protocol::Name(*name)));
            rule.icmp = r#type.map(|r#type| Icmp { r#type: r#type.try_into().ok(), code: None });
            let other = if flows.clone().any(|flow| flow.is_outgoing) {
                &mut rule.destination
            } else {
                &mut rule.source
            };
            (other.selector, other.nets) =
                (peers.selector.clone(), peers.nets.iter().map(IpNet::to_string).collect());
            other.domains.clone_from(&peers.domains);
            other.interfaces.clone_from(&peers.interfaces);

            // Consecutive ports become one range. ICMP has no ports, and the port 0 stands for a protocol without any.
            let ranges = ports
                .chunk_by(|one, next| one.0 + 1 == next.0)
                .filter(|range| r#type.is_none() && range[0].0 != 0);
            rule.destination.ports =
                ranges.map(|range| Port::Range { min: range[0].0, max: range[range.len() - 1].0 }).collect();
            rules.push(SuggestedRule {
                rule,
                connections: flows.clone().fold(0, |sum, flow| flow.answered.saturating_add(sum)),
                last_seconds_ago: flows.map(|flow| flow.last).min().unwrap_or(0),
            });
        }
    }

    rules.compact_sort_by_key(|rule| std::cmp::Reverse(rule.connections));
    rules
}

/// Divides the flows of one port among the peers of its rules. The `unwanted` addresses are the scanners and the blocked clients.
fn group<'f>(
    names: &Names<'_>,
    mut flows: Vec<&'f Observed>,
    unwanted: &[IpAddr],
) -> Vec<(Peers, Vec<&'f Observed>)> {
    let mut addresses = BTreeSet::new();
    addresses.extend(flows.iter().filter_map(|flow| flow.peer));
    let forbidden: Vec<IpAddr> =
        unwanted.iter().copied().filter(|address| !addresses.contains(address)).collect();
    let mut left: Vec<IpAddr> = addresses.into_iter().collect();
    let labels = labels(names, &mut left, &forbidden);
    let is_public_port = flows.iter().any(|flow| flow.peer.is_none())
        || left.iter().filter(|address| is_public(**address)).count() > PUBLIC_PEERS_MAX;
    if is_public_port {
        return vec![(Peers::default(), flows)];
    }

    // Each group takes its flows out of `flows`: first the groups with labels, and then those with networks.
    let mut take =
        |has: &dyn Fn(IpAddr) -> bool| flows.extract_if(.., |flow| flow.peer.is_some_and(has)).collect();
    let mut groups = Vec::new();
    for labels in labels.chunks(SELECTORS_MAX) {
        let mut terms: Vec<&str> = labels.iter().map(|(term, _)| term.as_str()).collect();
        terms.sort_unstable();
        let peers = Peers { selector: terms.join(" || "), ..Peers::default() };
        groups.push((peers, take(&|peer| labels.iter().any(|(_, addresses)| addresses.contains(&peer)))));
    }

    let nets = networks(&left, &forbidden);
    for nets in nets
        .chunk_by(|one, next| one.addr().is_ipv4() == next.addr().is_ipv4())
        .flat_map(|nets| nets.chunks(ITEMS_MAX))
    {
        groups.push((
            Peers { nets: nets.to_vec(), ..Peers::default() },
            take(&|peer| nets.iter().any(|net| net.contains(&peer))),
        ));
    }
    groups
}

/// What one label would admit.
#[derive(Default)]
struct Candidate {
    objects: usize,
    seen_objects: usize,
    addresses: BTreeSet<IpAddr>,
    has_set: bool,
    has_forbidden: bool,
}

/// Chooses labels, and removes their addresses from `left`. Each label is a term of a selector, with these addresses.
fn labels(
    names: &Names<'_>,
    left: &mut Vec<IpAddr>,
    forbidden: &[IpAddr],
) -> Vec<(String, BTreeSet<IpAddr>)> {
    let mut candidates = BTreeMap::<(&String, &String), Candidate>::new();
    for (object, addresses) in names.owners.iter().filter(|(object, _)| object.block().is_none()) {
        let seen: Vec<IpAddr> = left.iter().copied().filter(|address| addresses.contains(*address)).collect();
        let has_forbidden = forbidden.iter().any(|address| addresses.contains(*address));
        for label in object
            .meta()
            .labels
            .iter()
            .filter(|(key, _)| ![OBSERVE, OUTGOING, FORWARD, GUESTS].contains(&key.as_str()))
        {
            let candidate = candidates.entry(label).or_default();
            candidate.objects += 1;
            candidate.seen_objects += usize::from(!seen.is_empty());
            candidate.addresses.extend(&seen);
            candidate.has_set |= matches!(object.kind(), Kind::GlobalNetworkSet | Kind::NetworkSet);
            candidate.has_forbidden |= has_forbidden;
        }
    }

    candidates
        .retain(|_, candidate| candidate.seen_objects * 2 > candidate.objects && !candidate.has_forbidden);

    // Choose the best label, remove its addresses from the other labels, and repeat.
    let mut chosen = Vec::new();
    loop {
        // A set can have many more addresses than were seen. Of equal labels, that of the user reads better.
        let merit = |((key, _), candidate): &(&(&String, &String), &Candidate)| {
            let unseen = candidate.objects - candidate.seen_objects;
            (!candidate.has_set, candidate.addresses.len(), std::cmp::Reverse(unseen), !key.contains('/'))
        };
        let Some(((key, value), best)) = candidates.iter().rev().max_by_key(merit) else { return chosen };
        let addresses = best.addresses.clone();
        chosen.push((format!("{key} == '{value}'"), addresses.clone()));
        left.retain(|address| !addresses.contains(address));
        candidates.retain(|_, candidate| {
            candidate.addresses.retain(|address| !addresses.contains(address));
            !candidate.addresses.is_empty()
        });
    }
}

/// The sorted addresses, and the private networks that have many of them and no forbidden one.
fn networks(addresses: &[IpAddr], forbidden: &[IpAddr]) -> Vec<IpNet> {
    let network =
        |address: &IpAddr| IpNet::new_assert(*address, if address.is_ipv4() { 24 } else { 64 }).trunc();
    let mut nets = Vec::new();
    for group in addresses.chunk_by(|one, next| network(one) == network(next)) {
        let whole = network(&group[0]);
        if group.len() >= NETWORK_PEERS_MIN
            && !is_public(group[0])
            && !forbidden.iter().any(|address| whole.contains(address))
        {
            nets.push(whole);
        } else {
            nets.extend(group.iter().copied().map(IpNet::from));
        }
    }
    nets
}
