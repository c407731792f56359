//! One rule of `port-forward` or `masquerade`: its name, its command and its NatPolicy.
//!
//! The ports, the address, the clients and the hosts identify a forward, so a command with another target replaces it. In the same way,
//! another `--source` or `--except` replaces a masquerading. A forward has one object for each IP version.
//! A rule with an end has an object of its own, so the permanent rule applies again afterwards.
//!
//! `port-forward any` gives a *whole address* of the host to another machine. It has a second object with the same command, the *leaving
//! half*: a masquerading that gives the machine's own connections that address.

use std::borrow::Cow;
use std::net::IpAddr;

use appliance_resources::command::NatSpec;
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::expiry::EXPIRES;
use appliance_resources::kinds::nat_policy::{MasqueradeSpec, NatPolicy, NatPolicySpec, PortForwardSpec};
use appliance_resources::nat::{Masquerading, Nat, NatAction, PortForward};
use appliance_resources::packet::TCP;
use appliance_resources::protection::{self, COMMAND, COMMENT, short_hash};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::interface::ANY;
use appliance_resources::{AnyResource, Kind, ResourceKey, parse_net};

use crate::interfaces;
use crate::peers::Peers;
use crate::plan::metadata;
use crate::ports::Ports;
use crate::rule_command::{RuleCommand, joined_field, list_field};
use crate::source::{PlanError, Source};
use crate::text::slug;

/// A NAT with the hosts that have it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NatRule {
    /// Hosts, labels or `all`.
    pub(crate) at: Peers,
    /// The translation. Its field `name` is not used. In a removal, a forward can lack its target.
    pub(crate) nat: Nat,
    /// For a whole address: the interfaces at which its machine leaves with it. Empty until the planner has chosen them.
    pub(crate) exits: Vec<String>,
    /// Whether this is the second object of a whole address.
    pub(crate) is_leaving_half: bool,
}

/// The part of an object's name that distinguishes the objects with the same ports, clients and hosts. Mostly it is the IP version of the
/// target.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    Ipv4,
    Ipv6,
    ThisHost,
    /// The object lets the target of a whole address leave.
    Leaving,
    /// The rule masquerades.
    None,
}

impl NatRule {
    pub(super) fn new(at: Peers, nat: Nat) -> NatRule {
        NatRule { at, nat, exits: Vec::new(), is_leaving_half: false }
    }

    /// The rule of an object that a command has written. `None` if the object was edited since.
    pub(crate) fn of(object: &AnyResource) -> Option<NatRule> {
        let AnyResource::NatPolicy(policy) = object else { return None };
        let words = Vec::from_iter(policy.metadata.annotations.get(COMMAND)?.split(' '));
        let values = |flag: &str| {
            Vec::from_iter(words.windows(2).filter(|pair| pair[0] == flag).map(|pair| pair[1].to_owned()))
        };
        let items = |flag: &str| {
            Vec::from_iter(values(flag).iter().flat_map(|value| value.split(',')).map(str::to_owned))
        };

        let nat = Nat { name: String::new(), ..Nat::of(policy)? };
        let mut rule = NatRule::new(Peers::parse("", &values("--at")).ok()?, nat);

        // The masquerading of a whole address has the clients of the forward only in its command.
        if let (Some(&"port-forward"), Some(masquerading)) = (words.first(), rule.nat.masquerading()) {
            let public = *masquerading.sources.first()?;
            let target = rule.nat.from.first()?.addr();
            let forward =
                PortForward::whole_address(Some(public), Some(target), words.contains(&"--masquerade"));

            rule.nat.action = NatAction::Forward(forward);
            rule.nat.from = items("--from").iter().map(|net| parse_net(net)).collect::<Option<_>>()?;
            rule.nat.on = items("--on");
            rule.is_leaving_half = true;
        }
        if rule.whole_address().is_some() {
            rule.exits = exits(interfaces::parse("", Some(&values("--out-on")), interfaces::ANY).ok()??);
        }

        let is_unedited = rule.key() == object.key() && rule.spec() == policy.spec;
        is_unedited.then_some(rule)
    }

    /// The address and its machine, if the rule forwards all of that address.
    pub(super) fn whole_address(&self) -> Option<(IpAddr, IpAddr)> {
        let forward = self.nat.forward().filter(|forward| forward.is_whole_address())?;

        forward.public.zip(forward.address)
    }

    /// The translation that the rule's object performs. For a leaving half, that is the masquerading, although `nat` has the forward.
    pub(super) fn effect(&self) -> Cow<'_, Nat> {
        let Some((public, target)) = self.whole_address().filter(|_| self.is_leaving_half) else {
            return Cow::Borrowed(&self.nat);
        };

        let masquerading =
            Masquerading { out_on: self.exits.clone(), sources: vec![public], except: Vec::new() };
        Cow::Owned(Nat {
            from: vec![target.into()],
            on: Vec::new(),
            action: NatAction::Masquerade(masquerading),
            ..self.nat.clone()
        })
    }

    /// Whether a host can get the rule later, by joining the cluster or through a label.
    pub(super) fn has_later_hosts(&self) -> bool {
        self.at.all || !self.at.labels.is_empty()
    }

    pub(crate) fn key(&self) -> ResourceKey {
        self.key_for(self.target(), self.nat.end.is_some())
    }

    /// The keys of the other objects that this rule replaces. A forward to the host itself covers both IP versions, so it and a forward to
    /// another machine replace each other. A permanent rule also replaces a timed one.
    pub(crate) fn replaced_keys(&self) -> Vec<ResourceKey> {
        let is_timed = self.nat.end.is_some();
        let competes = |target: &Target| {
            *target == self.target() || [*target, self.target()].contains(&Target::ThisHost)
        };

        let mut keys = Vec::new();
        for target in self.targets().iter().copied().filter(competes) {
            // The timed object of this target, and for a permanent rule also the permanent one.
            keys.push(self.key_for(target, true));
            if !is_timed {
                keys.push(self.key_for(target, false));
            }
        }
        keys.retain(|key| *key != self.key());
        keys
    }

    /// All objects with the same ports, clients and hosts.
    pub(super) fn all_keys(&self) -> Vec<ResourceKey> {
        self.targets()
            .iter()
            .flat_map(|target| [false, true].map(|is_timed| self.key_for(*target, is_timed)))
            .collect()
    }

    /// Whether this removal is for a stored rule. Without `--to`, it is for each target.
    pub(super) fn names_target_of(&self, stored: &NatRule) -> bool {
        let target = |rule: &NatRule| rule.nat.forward().map(|forward| (forward.address, forward.port));

        let lacks_target = target(self) == Some((None, None));
        lacks_target || target(self) == target(stored)
    }

    /// The stored rules that somebody may have meant with this removal, which names other clients or hosts.
    pub(super) fn similar(&self, source: &dyn Source) -> Result<Vec<NatRule>, PlanError> {
        let is_similar = |other: &NatRule| match (self.nat.forward(), other.nat.forward()) {
            (Some(own), Some(other)) => own.shares_port_with(other),
            (own, other) => own.is_none() && other.is_none(),
        };

        Ok(source.list(Kind::NatPolicy, "")?.iter().filter_map(NatRule::of).filter(is_similar).collect())
    }

    /// Builds the NatPolicy. Without a `comment`, that of the stored object stays, and an empty one removes it.
    pub(crate) fn object(&self, comment: Option<&str>, stored: Option<&AnyResource>) -> AnyResource {
        let mut metadata = metadata(&self.key().name, stored);
        let annotations = &mut metadata.annotations;
        annotations.insert(COMMAND.to_owned(), self.to_command().to_words().join(" "));
        annotations.extend(self.nat.end.map(|end| (EXPIRES.to_owned(), end.to_string())));

        if comment == Some("") {
            annotations.remove(COMMENT);
        } else if let Some(comment) = comment {
            annotations.insert(COMMENT.to_owned(), comment.to_owned());
        }
        NatPolicy { metadata, spec: self.spec() }.into()
    }

    /// The command without its comment and its end, for a shell.
    pub(crate) fn command(&self) -> String {
        self.to_command().to_string()
    }

    /// The same as data.
    pub(crate) fn to_command(&self) -> RuleCommand {
        let Nat { name: _, from, on, end: _, past_docker, action } = &self.nat;
        let common = NatSpec {
            on: joined_field(on),
            from: joined_field(&Vec::from_iter(from.iter().map(net_text))),
            past_docker: past_docker.then_some(true),
            at: list_field(self.at.values()),
            ..NatSpec::default()
        };

        match action {
            NatAction::Forward(forward) => RuleCommand::PortForward(NatSpec {
                ports: vec![ports_text(forward)],
                to: (forward.address.is_some() || forward.port.is_some())
                    .then(|| vec![forward.target_text()]),
                address: forward.public.map(|address| vec![address.to_string()]),
                out_on: (!self.exits.is_empty()).then(|| vec![interfaces_text(&self.exits)]),
                masquerade: forward.masquerades,
                ..common
            }),
            NatAction::Masquerade(Masquerading { out_on, sources, except }) => {
                RuleCommand::Masquerade(NatSpec {
                    out_on: Some(vec![interfaces_text(out_on)]),
                    source: joined_field(&texts(sources)),
                    except: joined_field(&Vec::from_iter(except.iter().map(net_text))),
                    ..common
                })
            }
        }
    }

    /// What the command reports.
    pub(super) fn result(&self, is_changed: bool) -> ResultLine {
        let nat = self.effect();
        let mut clients = match &nat.from[..] {
            [] => "anywhere".to_owned(),
            nets => Vec::from_iter(nets.iter().map(net_text)).join(","),
        };
        if !nat.on.is_empty() {
            clients += &format!(" on {}", nat.on.join(","));
        }
        let hosts = if self.at.all { "all hosts".to_owned() } else { self.at.to_string() };

        let (action, mut subject) = match &nat.action {
            NatAction::Forward(forward) => {
                let target = match forward.address {
                    Some(_) => forward.target_text(),
                    None => format!("its port {}", &forward.target_text()[1..]),
                };
                let at = forward.public.map(|address| format!(" at {address}")).unwrap_or_default();
                let ports = match forward.is_whole_address() {
                    true => "all ports and protocols".to_owned(),
                    false => ports_text(forward),
                };
                (ResultAction::Forward, format!("{ports} of {hosts}{at} from {clients} to {target}"))
            }
            NatAction::Masquerade(Masquerading { out_on, sources, except }) => {
                let mut subject =
                    format!("connections from {clients} that leave {hosts} on {}", interfaces_text(out_on));
                if !sources.is_empty() {
                    subject += &format!(" as {}", texts(sources).join(" or "));
                }
                if !except.is_empty() {
                    subject += &format!(
                        ", except those to {}",
                        Vec::from_iter(except.iter().map(net_text)).join(",")
                    );
                }
                (ResultAction::Masquerade, subject)
            }
        };
        if self.nat.past_docker {
            subject += ", past Docker";
        }
        ResultLine::new(action, subject, is_changed).until(self.nat.end)
    }

    /// The selector for its hosts.
    pub(super) fn selector(&self) -> String {
        if self.at.all {
            return "all()".to_owned();
        }

        let of_labels = |labels: &Vec<(String, String)>| {
            Vec::from_iter(labels.iter().map(|(key, value)| format!("{key} == '{value}'"))).join(" && ")
        };
        let named = self.at.names.iter().map(|name| protection::selector(name));
        Vec::from_iter(named.chain(self.at.labels.iter().map(of_labels))).join(" || ")
    }

    fn spec(&self) -> NatPolicySpec {
        let nat = self.effect();
        let mut spec = NatPolicySpec {
            selector: self.selector(),
            from: nat.from.iter().map(ToString::to_string).collect(),
            on: nat.on.clone(),
            past_docker: nat.past_docker,
            ..NatPolicySpec::default()
        };

        match &nat.action {
            NatAction::Masquerade(Masquerading { out_on, sources, except }) => {
                spec.masquerade = Some(MasqueradeSpec {
                    out_on: out_on.clone(),
                    source: texts(sources),
                    except: texts(except),
                });
            }
            NatAction::Forward(forward) => {
                let whole_address = forward.is_whole_address();
                spec.port_forward = Some(PortForwardSpec {
                    protocol: protocol_name(forward).map(str::to_uppercase),
                    address: forward.public.map(|address| address.to_string()),
                    whole_address,
                    port: (!whole_address).then(|| *forward.ports.start()),
                    end_port: (forward.ports.len() > 1 && !whole_address).then(|| *forward.ports.end()),
                    to_address: forward.address.map(|address| address.to_string()),
                    to_port: forward.port,
                    masquerade: forward.masquerades,
                });
            }
        }
        spec
    }

    /// The command without its target. Stored names contain its hash, so it must never change.
    fn identity(&self) -> Vec<String> {
        self.to_command().without_options().map(|rule| rule, |nat| NatSpec { to: None, ..nat }).to_words()
    }

    fn key_for(&self, target: Target, is_timed: bool) -> ResourceKey {
        let target = match target {
            Target::Ipv4 => "ipv4",
            Target::Ipv6 => "ipv6",
            Target::ThisHost => "local",
            Target::Leaving => "leaving",
            Target::None => "",
        };
        let identity = self.identity().join(" ");
        let hash = short_hash(&format!("{identity} {target} {is_timed}"));

        ResourceKey::global(Kind::NatPolicy, format!("{}-{hash}", slug(&identity)))
    }

    fn target(&self) -> Target {
        match self.nat.forward().map(|forward| forward.address) {
            _ if self.is_leaving_half => Target::Leaving,
            Some(Some(IpAddr::V4(_))) => Target::Ipv4,
            Some(Some(IpAddr::V6(_))) => Target::Ipv6,
            Some(None) => Target::ThisHost,
            None => Target::None,
        }
    }

    /// The targets that the objects of this rule can have in their names. `target` is the one of this object.
    fn targets(&self) -> &'static [Target] {
        match self.nat.forward() {
            None => &[Target::None],
            Some(forward) if forward.is_whole_address() => &[Target::Ipv4, Target::Ipv6, Target::Leaving],
            Some(_) => &[Target::Ipv4, Target::Ipv6, Target::ThisHost],
        }
    }
}

/// The patterns for a parsed `--out-on`, which is empty for `any`.
pub(super) fn exits(out_on: Vec<String>) -> Vec<String> {
    if out_on.is_empty() { vec![ANY.to_owned()] } else { out_on }
}

/// `8080/tcp`, `2456-2457/udp`, `53` for both protocols, or `any`.
pub(super) fn ports_text(forward: &PortForward) -> String {
    if forward.is_whole_address() {
        return Ports::Any.to_string();
    }

    let mut text = forward.ports.start().to_string();
    if forward.ports.len() > 1 {
        text += &format!("-{}", forward.ports.end());
    }

    text + &protocol_name(forward).map(|name| format!("/{name}")).unwrap_or_default()
}

fn protocol_name(forward: &PortForward) -> Option<&'static str> {
    match forward.protocols[..] {
        [TCP] => Some("tcp"),
        [_] => Some("udp"),
        _ => None,
    }
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

fn interfaces_text(patterns: &[String]) -> String {
    if patterns == [ANY] { interfaces::ANY.to_owned() } else { patterns.join(",") }
}
