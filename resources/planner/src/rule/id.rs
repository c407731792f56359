//! [`RuleId`] identifies one rule of `allow` or `deny`, such as `allow 443/tcp --from 10.0.0.0/8 --to web1`. It converts between that
//! command and the GlobalNetworkPolicy that stores it. The name of the policy follows from the command, and an annotation has its words.
//!
//! An Allow is a policy without an order in the tier `default`, so all policies with an order come before it. A Deny is in an
//! earlier tier of its own, which passes all other packets on, so it closes nothing else. The same is true for a
//! forwarded Allow, in a later tier: in `default`, it would deny all other forwarded packets.
//!
//! A rule with `--address` applies to the host's own connections and to forwarded ones, because NAT can send a client either way.

use std::collections::BTreeSet;
use std::fmt;

use appliance_resources::address::Family;
use appliance_resources::command::RuleSpec;
use appliance_resources::kinds::policy_spec::DEFAULT_TIER;
use appliance_resources::network::is_pod_interface;
use appliance_resources::protection::{COMMAND, DENY_TIER, FORWARD_TIER, LOCAL_TIER, PROTECTED, short_hash};
use appliance_resources::rule::options::BEFORE_NAT;
use appliance_resources::rule::{domain, interface};
use appliance_resources::{
    Action, AnyResource, EntityRule, Kind, PolicySpec, PolicyType, ResourceKey, Rule, Selector,
};

use super::periods::Periods;
use crate::interfaces;
use crate::peers::{Meaning, Meanings, Peers, Resolved, list_name, list_selector, unknown_name};
use crate::ports::Ports;
use crate::rule_command::{RuleCommand, joined_field, list_field};
use crate::source::PlanError;
use crate::text::slug;

/// The flags with values in the annotation of a stored rule, in the order of [`RuleCommand::to_words`].
const FLAGS: [&str; 7] = ["--on", "--out-on", "--from", "--address", "--to", "--at", "--except"];

/// Local rules share a tier, in which a Deny comes first.
const LOCAL_DENY_ORDER: f64 = 1.0;

/// Everything that identifies a rule. Options such as `--limit` are not part of it, so a later command can change them.
#[derive(Clone, Debug)]
pub struct RuleId {
    pub(crate) action: Action,
    pub(crate) direction: PolicyType,
    pub(crate) ports: Ports,
    /// The hosts that enforce it.
    pub(crate) own: Peers,
    /// The other end. For forwarded connections, the clients.
    pub(crate) other: Peers,
    /// The value of `--address`: the destinations to which the clients connect, before NAT. Without it, the rule compares the destination
    /// that the packet has in the rule's stage.
    pub(crate) address: Peers,
    /// For `deny`: the peers to which the rule does not apply.
    pub(crate) except: Option<Peers>,
    /// The interfaces that lead to the other end. Empty for all.
    pub(crate) on: Vec<String>,
    /// `None` for the connections of the hosts themselves.
    pub(crate) forward: Option<Forward>,
    /// Whether only its host knows the rule.
    pub(crate) is_local: bool,
}

/// Where forwarded connections go.
#[derive(Clone, Debug, Default)]
pub(crate) struct Forward {
    /// The servers.
    pub(crate) to: Peers,
    /// The interfaces that lead to them. Empty for all.
    pub(crate) out_on: Vec<String>,
}

/// The peers of a [`RuleId`], resolved into networks and selectors.
#[derive(Default)]
pub(crate) struct Ends {
    pub(crate) own: Resolved,
    pub(crate) other: Resolved,
    /// The servers of forwarded connections.
    pub(crate) forwarded_to: Resolved,
    pub(crate) except: Resolved,
    /// For a policy of version 0.6.0: whether the clients in the exception count as servers.
    pub(crate) excepts_only_servers: bool,
}

impl RuleId {
    /// Parses the command in the annotation of a policy. Anybody can write that annotation, so the result is `None` unless the command
    /// leads to the name of this policy.
    pub fn of_policy(policy: &AnyResource) -> Option<RuleId> {
        let mut words = policy.meta().annotations.get(COMMAND)?.split(' ').peekable();
        let action = if words.next()? == "allow" { Action::Allow } else { Action::Deny };
        let ports = parse_ports(words.next()?)?;
        let is_outgoing = words.next_if_eq(&"--out").is_some();
        let is_forwarded = words.next_if_eq(&"--forward").is_some();

        // The flags have a fixed order, so each takes its values from the front of the remaining words.
        let [on, out_on, from, address, to, at, except] = FLAGS.map(|flag| {
            let mut values = Vec::new();
            while words.next_if_eq(&flag).is_some() {
                values.extend(words.next().map(str::to_owned));
            }
            values
        });

        // An invalid value counts as missing, which leads to another name.
        let [from, address, to, at, except] =
            [from, address, to, at, except].map(|values| Peers::parse("", &values).unwrap_or_default());
        let [on, out_on] = [on, out_on].map(|values| {
            interfaces::parse("", Some(&values), interfaces::ANY).ok().flatten().unwrap_or_default()
        });

        let (direction, own, other, forward) = match (is_forwarded, is_outgoing) {
            (true, _) => (PolicyType::Ingress, at, from, Some(Forward { to, out_on })),
            (false, true) => (PolicyType::Egress, from, to, None),
            (false, false) => (PolicyType::Ingress, to, from, None),
        };
        let id = RuleId {
            action,
            direction,
            ports,
            own,
            other,
            address,
            except: Some(except).filter(|peers| !peers.is_anywhere()),
            on,
            forward,
            is_local: words.next() == Some("--local"),
        };
        (id.key() == policy.key()).then_some(id)
    }

    /// The ports that [`RuleId::of_policy`] would find. This is much faster, so a search among all policies begins with it.
    pub(crate) fn ports_of_policy(policy: &AnyResource) -> Option<Ports> {
        parse_ports(policy.meta().annotations.get(COMMAND)?.split(' ').nth(1)?)
    }

    /// The ports of the rule.
    pub fn ports(&self) -> Ports {
        self.ports
    }

    /// The same as [`RuleId::of_policy`], unless the policy was edited since, so that the command would write something else.
    pub(crate) fn of_unedited(policy: &AnyResource) -> Option<RuleId> {
        let id = RuleId::of_policy(policy)?;
        let ends = id.ends_in(policy).ok()?;
        let spec = id.spec(&ends, &Periods::of(policy)).ok()?;
        (policy.policy() == Some(&spec)).then_some(id)
    }

    /// The ends with the meanings that their names have in a stored policy.
    pub(crate) fn ends_in(&self, policy: &AnyResource) -> Result<Ends, PlanError> {
        let domains: BTreeSet<&str> = policy.domains().map(String::as_str).collect();

        let ends = self.ends(&|name| {
            Ok(if uses_list(policy, list_name(name)) {
                Meaning::List
            } else if domains.contains(name) {
                Meaning::Domain
            } else {
                Meaning::Host
            })
        })?;
        Ok(Ends { excepts_only_servers: self.has_clients_as_servers(policy), ..ends })
    }

    /// Resolves all peers. `meanings` says whether a name is a host, a list or a DNS name.
    pub(crate) fn ends(&self, meanings: Meanings<'_>) -> Result<Ends, PlanError> {
        let own = self.own.resolve_with(meanings)?;
        // A DNS name gives no selector, so the rule would be for all protected hosts.
        if let Some(name) = own.domains.first() {
            return Err(unknown_name(name).into());
        }
        Ok(Ends {
            own,
            other: self.other.resolve_with(meanings)?,
            forwarded_to: match &self.forward {
                Some(forward) => forward.to.resolve_with(meanings)?,
                None => Resolved::default(),
            },
            except: match &self.except {
                Some(except) => except.resolve_with(meanings)?,
                None => Resolved::default(),
            },
            excepts_only_servers: false,
        })
    }

    /// The canonical command, without the options. Stored names contain its hash, so it must never change.
    pub fn command(&self) -> String {
        self.arguments().join(" ")
    }

    /// The rule without its ports and remote peers, except for `site-of:`. Rules that are equal in this form need the same tier and the
    /// same sets, so `sync` prepares those only once.
    pub(crate) fn without_ports_and_addresses(&self) -> RuleId {
        let sites = |peers: &Peers| Peers { sites: peers.sites.clone(), ..Peers::default() };
        let forward =
            self.forward.as_ref().map(|forward| Forward { to: sites(&forward.to), out_on: Vec::new() });
        RuleId {
            ports: Ports::Any,
            address: Peers::default(),
            other: sites(&self.other),
            except: self.except.as_ref().map(sites),
            forward,
            ..self.clone()
        }
    }

    /// The sort key in a rules file, which has the rules of the same hosts together, in the order of their ports.
    pub(crate) fn place_in_file(&self) -> impl Ord + use<> {
        let first_port = if let Ports::Range { first, .. } = self.ports { first } else { 0 };
        let is_outgoing = self.direction == PolicyType::Egress;
        (self.own.values(), self.forward.is_some(), is_outgoing, first_port, self.command())
    }

    pub(crate) fn key(&self) -> ResourceKey {
        ResourceKey::global(Kind::GlobalNetworkPolicy, policy_name(&self.command()))
    }

    /// The content of its policy, with all defaults.
    pub(crate) fn spec(&self, ends: &Ends, periods: &Periods) -> Result<PolicySpec, String> {
        self.check_domains(ends)?;
        let mut plain = self.rules(ends);
        if plain.is_empty() {
            let servers = if self.has_address() { "--address" } else { "--to" };
            return Err(format!("--from and {servers} have no addresses of the same IP version"));
        }
        if self.except.is_some() {
            plain = self.with_exception(plain, ends)?;
        }

        let mut spec = PolicySpec {
            tier: self.tier().to_owned(),
            apply_on_forward: self.forward.is_some() || self.has_address(),
            order: if self.is_local && self.action == Action::Deny {
                Some(LOCAL_DENY_ORDER)
            } else {
                periods.order()
            },
            selector: ends.selector(),
            types: vec![self.direction],
            ..PolicySpec::default()
        };

        let rules = if self.direction == PolicyType::Ingress { &mut spec.ingress } else { &mut spec.egress };
        for options in periods.options() {
            rules.extend(plain.iter().map(|rule| Rule { metadata: options.metadata(), ..rule.clone() }));
        }
        self.annotate_exception(rules);
        if self.has_address() {
            rules.iter_mut().for_each(|rule| rule.switch_on(BEFORE_NAT));
        }
        Ok(spec)
    }

    /// Refuses the DNS names that no host could enforce, in the words of the command.
    fn check_domains(&self, ends: &Ends) -> Result<(), String> {
        let Some(name) = ends.other.domains.iter().chain(&ends.forwarded_to.domains).next() else {
            return Ok(());
        };
        let wildcard = ends.other.domains.iter().find(|name| domain::is_wildcard(name));
        let (name, why) = match wildcard {
            _ if self.action == Action::Deny => (
                name,
                "only `allow` takes names in DNS, because a program can reach an address without a lookup of its name; allow the \
                 wanted names, and close the rest",
            ),
            _ if self.forward.is_some() => (
                name,
                "--forward takes no names in DNS, because a host does not see the lookups of other machines; write addresses",
            ),
            _ if self.has_address() => {
                (name, "a rule with --address takes no names in DNS; write the addresses of the clients")
            }
            Some(pattern) if self.direction == PolicyType::Ingress => (
                pattern,
                "--from takes only exact names in DNS, because the host looks them up; a pattern needs --out --to",
            ),
            _ => return Ok(()),
        };
        Err(format!("{name:?} is no host of this cluster and no list, and {why}"))
    }

    pub(crate) fn tier(&self) -> &'static str {
        match (self.action, &self.forward) {
            _ if self.is_local => LOCAL_TIER,
            (Action::Deny, _) => DENY_TIER,
            (_, Some(_)) => FORWARD_TIER,
            (_, None) => DEFAULT_TIER,
        }
    }

    /// The hosts and lists at all its ends.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        let of_servers = self.forward.iter().flat_map(|forward| &forward.to.names);
        let excepted = self.except.iter().flat_map(|except| &except.names);

        self.own.names.iter().chain(&self.other.names).chain(of_servers).chain(excepted)
    }

    /// Whether the rule names the address that its clients dial.
    pub(crate) fn has_address(&self) -> bool {
        !self.address.is_anywhere()
    }

    pub(crate) fn has_sites(&self) -> bool {
        !self.other.sites.is_empty()
            || self.except.as_ref().is_some_and(|except| !except.sites.is_empty())
            || self.forward.as_ref().is_some_and(|forward| !forward.to.sites.is_empty())
    }

    /// Whether this is a `deny` of all ports for some addresses, which is meant to win over the rules for everybody, as a block does.
    pub fn shuts_out_addresses(&self) -> bool {
        let has_all_ports =
            matches!(self.ports, Ports::Any | Ports::Range { first: 1, last: u16::MAX, protocol: None });
        let has_only_addresses = self.other.has_only_addresses();
        let is_for_some = !self.other.is_anywhere() && self.other.nets.iter().all(|net| net.prefix_len() > 0);

        self.action == Action::Deny
            && !self.is_local
            && !self.has_address()
            && has_all_ports
            && has_only_addresses
            && is_for_some
    }

    /// Whether this is an `allow` for the interfaces of pods, or for clients that include its own hosts, as Kubernetes needs them.
    pub fn admits_nodes_or_pods(&self) -> bool {
        let has_hosts = !self.own.labels.is_empty() || !self.own.names.is_empty();
        let admits_nodes = has_hosts
            && self.own.labels.is_subset(&self.other.labels)
            && self.own.names.is_subset(&self.other.names);
        let admits_pods = !self.on.is_empty() && self.on.iter().all(|name| is_pod_interface(name));

        self.action == Action::Allow && (admits_nodes || admits_pods)
    }

    /// Whether the rule names nobody at the other end.
    pub fn is_for_any_address(&self) -> bool {
        self.other.is_anywhere()
    }

    /// Whether neither an address nor an interface restricts the other end.
    pub(crate) fn is_for_everybody(&self) -> bool {
        self.other.is_anywhere() && self.on.is_empty()
    }

    /// The leaving interfaces of forwarded connections. Without any, their rule would match the host's own connections too.
    fn forwarded_at(&self) -> Vec<String> {
        match &self.forward {
            Some(forward) if forward.out_on.is_empty() => vec![interface::ANY.to_owned()],
            Some(forward) => forward.out_on.clone(),
            None => Vec::new(),
        }
    }

    /// The rules of the policy without options and exceptions: one for each combination of protocol, clients and servers that can match a
    /// packet.
    fn rules(&self, ends: &Ends) -> Vec<Rule> {
        // `own` is the end opposite `other`. It needs no condition if the selector of the policy chooses the hosts. Hosts that are named
        // by their addresses are not known in advance, so all protected ones get the rule, and the rule compares the address.
        let own = match &self.forward {
            Some(_) => ends.forwarded_to.entities(),
            None if self.has_address() => {
                Resolved { nets: self.address.nets.iter().copied().collect(), ..Resolved::default() }
                    .entities()
            }
            None if ends.own.selectors.is_empty() => ends.own.entities(),
            None => vec![EntityRule::default()],
        };

        let mut rules = Vec::new();
        for rule in self.ports.rules(self.action) {
            for own in &own {
                for other in ends.other.entities() {
                    let own = EntityRule { interfaces: self.forwarded_at(), ..own.clone() };
                    let other = EntityRule { interfaces: self.on.clone(), ..other };
                    let (source, mut destination) = self.client_and_server(own, other);
                    destination.ports.clone_from(&rule.destination.ports);
                    rules.push(Rule { source, destination, ..rule.clone() });
                }
            }
        }
        rules.retain(has_one_family);
        rules
    }

    /// The command without the options. `--local` is no field of a rule, so it is missing too.
    pub fn to_command(&self) -> RuleCommand {
        let RuleId { action, direction, ports, own, other, address, except, on, forward, is_local: _ } = self;
        let mut rule = RuleSpec {
            ports: vec![ports.to_string()],
            out: *direction == PolicyType::Egress,
            on: joined_field(on),
            address: list_field(address.values()),
            except: except.as_ref().map(Peers::values),
            ..RuleSpec::default()
        };

        let (from, to) = if let Some(Forward { to, out_on }) = forward {
            rule.forward = true;
            rule.out_on = joined_field(out_on);
            rule.at = list_field(own.values());
            (other, to)
        } else {
            self.client_and_server(own, other)
        };
        rule.from = list_field(from.values());
        rule.to = list_field(to.values());

        if *action == Action::Allow { RuleCommand::Allow(rule) } else { RuleCommand::Deny(rule) }
    }

    /// The words of the canonical command.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = self.to_command().to_words();
        if self.is_local {
            arguments.push("--local".to_owned());
        }
        arguments
    }

    fn client_and_server<T>(&self, own: T, other: T) -> (T, T) {
        if self.direction == PolicyType::Ingress { (other, own) } else { (own, other) }
    }
}

/// The name of the policy for a [`RuleId::command`].
pub(super) fn policy_name(command: &str) -> String {
    format!("{}-{}", slug(command), short_hash(command))
}

fn parse_ports(word: &str) -> Option<Ports> {
    Ports::parse(&[word.to_owned()], "").ok()?.first().copied()
}

/// `443/tcp from anywhere to web1`.
impl fmt::Display for RuleId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |peers: &Peers, names: &[String]| {
            if names.is_empty() { peers.to_string() } else { format!("{peers} on {}", names.join(",")) }
        };
        let ports = if self.ports == Ports::Any { "any port".to_owned() } else { self.ports.to_string() };
        let excepted = self.exception();
        let [of_clients, of_servers] = [excepted.clients, excepted.servers]
            .map(|peers| if peers.is_anywhere() { String::new() } else { format!(" except {peers}") });

        let (own, other) = (&self.own, at(&self.other, &self.on));
        match (&self.forward, self.direction) {
            (Some(Forward { to, out_on }), _) => {
                write!(
                    formatter,
                    "{ports} from {other}{of_clients} to {}{of_servers}, forwarded by {own}",
                    at(to, out_on)
                )
            }
            (None, PolicyType::Ingress) if self.has_address() => {
                write!(formatter, "{ports} from {other}{of_clients} to {} at {own}", self.address)
            }
            (None, PolicyType::Ingress) => write!(formatter, "{ports} from {other}{of_clients} to {own}"),
            (None, PolicyType::Egress) => {
                write!(formatter, "outgoing {ports} from {own} to {other}{of_servers}")
            }
        }
    }
}

impl Ends {
    /// The selector of the policy.
    pub(crate) fn selector(&self) -> String {
        if self.own.selectors.is_empty() {
            format!("has({PROTECTED})")
        } else {
            self.own.selectors.join(" || ")
        }
    }

    pub(crate) fn parsed_selector(&self) -> Result<Selector, String> {
        let selector = self.selector();
        selector.parse().map_err(|error| format!("{selector}: {error}"))
    }
}

/// Whether a rule of an object names this list in the way that commands do.
pub(crate) fn uses_list(object: &AnyResource, list: &str) -> bool {
    let selector = list_selector(list);
    let mut ends = object.rules().flat_map(|rule| [&rule.source, &rule.destination]);

    ends.any(|end| end.selector.contains(&selector) || end.not_selector.contains(&selector))
}

fn has_one_family(rule: &Rule) -> bool {
    let families = families(rule);

    families.iter().all(|family| *family == families[0])
}

/// The IP version of each part of a rule that has one.
pub(super) fn families(rule: &Rule) -> Vec<Family> {
    let first_nets = [&rule.source, &rule.destination].into_iter().filter_map(|end| end.nets.first());
    let of_nets = first_nets.map(|net| if net.contains(':') { Family::V6 } else { Family::V4 });
    let icmp = rule.protocol.filter(|_| rule.icmp.is_some());
    let of_protocol = icmp.map(|protocol| if protocol.is_icmp_v6() { Family::V6 } else { Family::V4 });

    of_nets.chain(of_protocol).collect()
}
