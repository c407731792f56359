//! The flows of the last hour, as hosts report them and as the API shows them.
//!
//! A *flow* is the connections from one client to one port of a server, such as all from 10.0.0.7 to 10.0.0.1:443/tcp. Hosts send ages in
//! seconds instead of times, because their clocks differ.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::ProtocolName;
pub use appliance_resources::host::drop_problem::Direction;
use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::live_trace;
use appliance_resources::packet::origin::Reference;
use appliance_resources::packet::{ECHO_REQUEST, ECHO_REQUEST_V6, ICMP, ICMP_V6};
use appliance_resources::services::is_one_way;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::evaluator::Evaluation;
use crate::remedy::Remedy;
use crate::tracer::steps;
use crate::words::VerdictCause;

/// What the connections of one flow have in common. The port of the client is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// The client.
    pub source: IpAddr,
    /// The server, before NAT.
    pub destination: IpAddr,
    /// The protocol number.
    pub protocol: u8,
    /// The port of the server, or the type of an ICMP message.
    pub port: u16,
}

/// What happened to a flow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outcome {
    /// It was dropped or rejected.
    Deny,
    /// It has passed, but an observed host or a staged policy would deny it.
    WouldDeny,
    /// It has passed.
    #[default]
    Allow,
}

/// What has decided, in the words of a trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Decision {
    /// The result.
    pub verdict: Outcome,
    /// The tier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tier: Option<String>,
    /// The policy or profile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<Reference>,
    /// Its rule. The first one is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<usize>,
    /// What has decided instead of a rule, for example `end of tier`. Beside a rule, `limit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// The rule of another program that has dropped the flow.
    #[serde(flatten, with = "super::foreign_fields")]
    pub foreign: Option<Arc<ForeignDrop>>,
}

/// One flow with one decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Flow {
    /// The host that has seen it.
    #[serde(default)]
    pub host: String,
    /// Where it goes.
    pub direction: Direction,
    /// Its addresses and its port.
    #[serde(flatten)]
    pub key: Key,
    /// For an outgoing flow: the DNS name whose response has given the host the address of the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// What has decided then.
    #[serde(flatten)]
    pub decision: Decision,
    /// The sampled packets of a denied flow, and otherwise its new connections.
    pub count: u64,
    /// The connections that were answered.
    pub answered: u64,
    /// The connections that are open now.
    pub open: u64,
    /// `count` for each of the last 15 minutes, the oldest first.
    pub per_minute: Vec<u32>,
    /// When it was first seen in the time of the request.
    pub first_seconds_ago: u32,
    /// When it was last seen.
    pub last_seconds_ago: u32,
    /// For a flow whose new connections are denied: until when it has worked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answered_seconds_ago: Option<u32>,
    /// For a denied flow: whether a later policy allows it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allowed_now: bool,
    /// Whether its client looks like a scanner, because it tries ports without a listener. A member never counts as one.
    pub is_scan: bool,
    /// Whether it goes to a broadcast or multicast address; see [`Key::is_broadcast`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_broadcast: bool,
    /// What the responding node adds. It is empty between members.
    #[serde(flatten)]
    pub description: Description,
}

/// The names and the advice for a flow.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Description {
    /// The client for people: a name, or its address with the name of its list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The command that has written the deciding policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The host, list or DNS name of the server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination_name: Option<String>,
    /// The time at which the flow was first seen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first: Option<String>,
    /// The time at which it was last seen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<String>,
    /// What stops the flow even if a rule allows it, only for a client that asks for the `advice`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// The first of the commands that admit a denied flow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The server in the form of `client`. Scripts select the incoming flows of a host by its name in this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// The address that the client has chosen, if `server` is a host with several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_address: Option<IpAddr>,
    /// The usual name of the port or the protocol.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The host or list of the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_name: Option<String>,
    /// The cause of the verdict for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The `remedy` as data, only for a client that asks for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<Remedy>,
    /// The facts for the web page, only for a client that asks for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view: Option<Box<FlowView>>,
}

/// What the web page needs to group a flow, to warn of it, and to choose its buttons.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FlowView {
    /// Who has the source address.
    pub client: FlowEnd,
    /// Who has the destination address.
    pub server: FlowEnd,
    /// For a flow that has worked: whether it is known that a block or a Deny rule was added to stop it.
    pub is_intended: bool,
    /// Whether the node would accept a block of the client from the user who asks.
    pub can_block: bool,
}

/// Who has one address of a flow, in the words of the user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FlowEnd {
    /// The host with this address, or the hosts behind the NAT router that has it.
    pub hosts: Vec<String>,
    /// Whether a NAT router has the address.
    pub is_router: bool,
    /// For any other machine: its DNS name, its list, or its set from YAML.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Which flows a client wants.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Filter {
    /// Only those of the last seconds. A host counts in whole minutes.
    pub seconds: u32,
    /// Without any, all.
    pub verdicts: Vec<Outcome>,
    /// One of the ends is in this network.
    pub address: Option<IpNet>,
    /// The port of the server.
    pub port: Option<u16>,
    /// The protocol number.
    pub protocol: Option<u8>,
    /// Only echo requests, of IPv4 and of IPv6.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ping: bool,
    /// A part of the text of the decision.
    pub policy: Option<String>,
    /// Whether scans are listed like other flows.
    pub scans: bool,
    /// The maximum number of flows.
    pub limit: usize,
}

/// The scans that are not listed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Scans {
    /// Their sampled packets.
    pub count: u64,
    /// Their sources. Each host counts them for itself.
    pub addresses: usize,
    /// The most frequent ports, with their packets.
    pub ports: BTreeMap<String, u64>,
}

/// All broadcast and multicast flows, also those that are listed.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Broadcasts {
    /// Their number.
    pub flows: usize,
    /// Their sampled packets and connections.
    pub count: u64,
}

/// The exact number of packets that one rule has denied.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Total {
    /// The rule.
    #[serde(flatten)]
    pub decision: Decision,
    /// The packets.
    pub packets: u64,
}

/// The traffic of one host, or of several.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostTraffic {
    /// The most important flows first.
    pub flows: Vec<Flow>,
    /// The number of the other flows.
    pub more_flows: usize,
    /// The scans that are not in `flows`.
    pub scans: Scans,
    /// The exact number of denied packets, whatever the filter says apart from the time.
    pub denied: u64,
    /// How many of them were sampled.
    pub sampled: u64,
    /// The denied packets by rule, the highest number first.
    pub totals: Vec<Total>,
    /// The connections and samples for which the host had no memory.
    pub omitted: u64,
    /// The time that the host has data for, if that is less than the filter asks.
    pub seconds: u32,
    /// The sum of the broadcasts. They come last in `flows`.
    #[serde(skip_serializing_if = "Broadcasts::is_empty")]
    pub broadcasts: Broadcasts,
}

impl Key {
    /// `443/tcp`, `icmp type 8` or `protocol 47`.
    pub fn service(&self) -> String {
        service(self.protocol, self.port)
    }

    /// Whether the flow consists of echo requests.
    pub fn is_ping(&self) -> bool {
        matches!(
            (self.protocol, u8::try_from(self.port)),
            (ICMP, Ok(ECHO_REQUEST)) | (ICMP_V6, Ok(ECHO_REQUEST_V6))
        )
    }

    /// Whether the flow works without any answer, as those of VRRP, OSPF and VXLAN do.
    pub fn needs_no_answer(&self) -> bool {
        has_no_ports(self.protocol) || is_one_way(self.protocol, self.port)
    }

    /// Whether the packets go to all hosts of a link or of a multicast group, as those of NetBIOS, mDNS and SSDP do. A protocol without
    /// ports does not count, because a denied packet of VRRP or OSPF breaks a service of the host.
    pub fn is_broadcast(&self, network: &HostNetwork) -> bool {
        !has_no_ports(self.protocol) && network.is_group(self.destination)
    }
}

impl Description {
    /// All commands that admit the flow, as scripts get them.
    pub fn remedies(&self) -> Vec<String> {
        let further = self.advice.iter().flat_map(|advice| &advice.further);
        self.remedy.iter().cloned().chain(further.map(Remedy::command_line)).collect()
    }
}

impl Broadcasts {
    fn is_empty(&self) -> bool {
        self.flows == 0
    }
}

/// Whether a protocol has neither ports nor the types of ICMP.
pub(super) fn has_no_ports(protocol: u8) -> bool {
    ProtocolName::ALL.iter().all(|known| known.number() != protocol)
}

pub(crate) fn service(protocol: u8, port: u16) -> String {
    match ProtocolName::ALL
        .iter()
        .find(|known| known.number() == protocol)
        .map(|known| known.as_str().to_lowercase())
    {
        Some(name) if [ICMP, ICMP_V6].contains(&protocol) => format!("{name} type {port}"),
        Some(name) => format!("{port}/{name}"),
        None => format!("protocol {protocol}"),
    }
}

impl Decision {
    /// What has decided in an evaluation.
    pub fn of(verdict: Outcome, evaluation: &Evaluation<'_>) -> Decision {
        let each_rule = false;
        match evaluation.decided_by().and_then(|stage| steps(stage, each_rule).pop()) {
            Some(step) => Decision {
                verdict,
                tier: step.tier,
                policy: step.policy,
                rule: step.rule,
                check: step.check,
                foreign: None,
            },
            None => Decision::by(verdict, Check::NoPolicy),
        }
    }

    /// The decision of something that is no rule.
    pub fn by(verdict: Outcome, check: Check) -> Decision {
        Decision { verdict, check: Some(check), ..Decision::default() }
    }

    /// The decision of another program. `check` has its whole text.
    pub fn of_foreign(drop: ForeignDrop) -> Decision {
        let check = Check::Other(drop.to_string());
        Decision { foreign: Some(Arc::new(drop)), ..Decision::by(Outcome::Deny, check) }
    }

    /// The decision of a rule in the kernel.
    pub fn of_step(verdict: Outcome, step: live_trace::Step) -> Decision {
        Decision {
            verdict,
            tier: step.tier,
            policy: step.policy,
            rule: step.rule,
            check: step.check,
            foreign: None,
        }
    }

    /// The decision in the form that can be put into words. It lacks the command of the rule and whether the port is SSH, which only the
    /// policy knows.
    pub fn cause(&self) -> VerdictCause<'_> {
        VerdictCause {
            is_allowed: self.verdict == Outcome::Allow,
            tier: self.tier.as_deref(),
            policy: self.policy.as_ref(),
            rule: self.rule,
            check: self.check.as_ref(),
            ..VerdictCause::default()
        }
    }

    /// Whether this has decided instead of a rule.
    pub fn is(&self, check: Check) -> bool {
        self.check == Some(check)
    }
}

/// `default/web rule 1`, or `end of tier default`.
impl fmt::Display for Decision {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Reference { namespace, name, .. }) = &self.policy else {
            return match (&self.check, &self.tier) {
                (Some(Check::End), _) => formatter.write_str("no policy or profile"),
                (Some(check), Some(tier)) => write!(formatter, "{check} {tier}"),
                (Some(check), None) => write!(formatter, "{check}"),
                (None, tier) => formatter.write_str(tier.as_deref().unwrap_or_default()),
            };
        };
        for part in [&self.tier, namespace].into_iter().flatten() {
            write!(formatter, "{part}/")?;
        }
        formatter.write_str(name)?;
        if let Some(rule) = self.rule {
            write!(formatter, " rule {rule}")?;
        }
        if let Some(check) = &self.check {
            write!(formatter, ", {check}")?;
        }
        Ok(())
    }
}

impl Flow {
    /// A flow without any packet.
    pub fn new(direction: Direction, key: Key, decision: Decision) -> Flow {
        Flow {
            host: String::new(),
            direction,
            key,
            domain: None,
            decision,
            count: 0,
            answered: 0,
            open: 0,
            per_minute: Vec::new(),
            first_seconds_ago: 0,
            last_seconds_ago: 0,
            answered_seconds_ago: None,
            allowed_now: false,
            is_scan: false,
            is_broadcast: false,
            description: Description::default(),
        }
    }

    /// Whether it can be needed although a suggested policy has no rule for it: it is forwarded, or of a protocol such as VRRP.
    pub fn needs_own_rule(&self) -> bool {
        if self.answered > 0 {
            self.direction == Direction::Forwarded
        } else {
            has_no_ports(self.key.protocol)
        }
    }

    /// The key by which a list is sorted. The denials of known clients come first, and among them those that have worked before, and then the
    /// new ones. Scans and broadcasts come last.
    fn rank(&self, is_between_hosts: bool) -> impl Ord + use<> {
        let is_denied = self.decision.verdict != Outcome::Allow;
        let is_noise = self.decision.is(Check::ConnectionTracking)
            || self.decision.is(Check::Cluster)
            || (self.key.destination.is_multicast() && !has_no_ports(self.key.protocol));
        // `false` sorts first, so each of these properties moves a flow down the list. An earlier one weighs more.
        let group = (
            self.is_broadcast,
            self.is_scan,
            !is_denied,
            self.allowed_now,
            is_noise,
            is_denied && !is_between_hosts,
            self.answered_seconds_ago.is_none(),
        );

        (
            group,
            if is_denied { self.first_seconds_ago / 60 } else { 0 },
            Reverse(self.count.saturating_add(self.open)),
            self.key,
        )
    }
}

impl Filter {
    /// Whether a flow is wanted.
    pub fn matches(&self, key: &Key, decision: &Decision) -> bool {
        (self.verdicts.is_empty() || self.verdicts.contains(&decision.verdict))
            && self.address.is_none_or(|net| net.contains(&key.source) || net.contains(&key.destination))
            && self.port.is_none_or(|port| port == key.port && ![ICMP, ICMP_V6].contains(&key.protocol))
            && self.protocol.is_none_or(|protocol| protocol == key.protocol)
            && (!self.ping || key.is_ping())
            && self.policy.as_ref().is_none_or(|text| decision.to_string().contains(text))
    }

    /// Whether scans are listed. A user who asks for an address or a port wants all its flows.
    pub fn lists_scans(&self) -> bool {
        self.scans || self.names_flows()
    }

    /// Whether it asks for an address, a port, ping, or a protocol without ports.
    pub fn names_flows(&self) -> bool {
        self.address.is_some() || self.port.is_some() || self.ping || self.protocol.is_some_and(has_no_ports)
    }
}

impl HostTraffic {
    /// Adds another host. Its numbers may be claims of a restricted host.
    pub fn add(&mut self, other: HostTraffic) {
        self.flows.extend(other.flows);
        for (sum, value) in [
            (&mut self.scans.count, other.scans.count),
            (&mut self.broadcasts.count, other.broadcasts.count),
            (&mut self.denied, other.denied),
            (&mut self.sampled, other.sampled),
            (&mut self.omitted, other.omitted),
        ] {
            *sum = sum.saturating_add(value);
        }

        self.more_flows = self.more_flows.saturating_add(other.more_flows);
        self.broadcasts.flows = self.broadcasts.flows.saturating_add(other.broadcasts.flows);
        self.scans.addresses = self.scans.addresses.saturating_add(other.scans.addresses);
        self.seconds = self.seconds.max(other.seconds);
        for (port, count) in other.scans.ports {
            let sum = self.scans.ports.entry(port).or_default();
            *sum = sum.saturating_add(count);
        }
        other.totals.into_iter().for_each(|total| self.add_total(total));
    }

    /// Adds packets that one rule has denied.
    pub fn add_total(&mut self, total: Total) {
        match self.totals.binary_search_by(|known| known.decision.cmp(&total.decision)) {
            Ok(at) => self.totals[at].packets = self.totals[at].packets.saturating_add(total.packets),
            Err(at) => self.totals.insert(at, total),
        }
    }

    /// Keeps the most important flows.
    pub fn keep_first(&mut self, limit: usize, is_between_hosts: &dyn Fn(&Flow) -> bool) {
        self.flows.sort_unstable_by_key(|flow| flow.rank(is_between_hosts(flow)));
        self.more_flows =
            self.more_flows.saturating_add(self.flows.drain(limit.min(self.flows.len())..).count());
    }

    /// Keeps the most important flows, totals and ports of scans. Nothing can be added afterwards.
    pub fn finish(&mut self, limit: usize, is_between_hosts: &dyn Fn(&Flow) -> bool) {
        /// The totals, and the ports of scans.
        const LISTED_MAX: usize = 20;

        self.keep_first(limit, is_between_hosts);
        self.totals.sort_unstable_by_key(|total| Reverse(total.packets));
        self.totals.truncate(LISTED_MAX);

        // Keep the ports with the most packets. `least` is the count of the last port that fits, and `room` limits the ports with that count.
        let mut counts: Vec<u64> = self.scans.ports.values().copied().collect();
        counts.sort_unstable();
        let least = counts.iter().rev().nth(LISTED_MAX - 1).copied().unwrap_or(0);
        let mut room = LISTED_MAX;
        for (port, count) in std::mem::take(&mut self.scans.ports) {
            if count > least {
                self.scans.ports.insert(port, count);
            } else if count == least && room > 0 {
                room -= 1;
                self.scans.ports.insert(port, count);
            }
        }
    }
}
