//! `deny --except`: the peers to which the rule does not apply, as in `deny 22/tcp --except 10.0.0.0/8`.
//!
//! The exception becomes the `notNets` and `notSelector` of the Deny rule itself. A Pass rule before it would not do, because that would
//! also skip all other rules of `deny`.
//!
//! The values are clients, or servers with `--out`. With `--forward`, they can be either, and `is_server` decides for each value on its
//! own, so that adding a value does not change the meaning of the others.

use appliance_resources::address::Family;
use appliance_resources::rule::NETS_MAX;
use appliance_resources::rule::options::EXCEPT;
use appliance_resources::{Action, AnyResource, EntityRule, PolicyType, Rule};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::id::{Ends, RuleId, families};
use crate::peers::{Peers, Resolved, SELECTORS_MAX};

const DENIES_NOTHING: &str = "--except has all addresses of the rule, so it would deny nothing";

/// An exception, divided by the ends of a connection.
#[derive(Default)]
pub(super) struct Sides<T> {
    pub(super) clients: T,
    pub(super) servers: T,
}

impl RuleId {
    /// The `rules` of this command, narrowed so that they leave its exception out.
    pub(super) fn with_exception(&self, rules: Vec<Rule>, ends: &Ends) -> Result<Vec<Rule>, String> {
        check(&ends.except)?;
        if !ends.excepts_only_servers {
            self.check_ends_of_exception()?;
        }

        let Sides { clients, servers } = self.resolved_exception(ends);
        let rules = rules.into_iter().flat_map(|rule| exclude(rule, &clients, |rule| &mut rule.source));
        let rules =
            Vec::from_iter(rules.flat_map(|rule| exclude(rule, &servers, |rule| &mut rule.destination)));
        if rules.is_empty() {
            return Err(DENIES_NOTHING.to_owned());
        }
        Ok(rules)
    }

    /// Refuses an exception that covers all addresses of its end, or none of them.
    ///
    /// This also runs when a stored rule is recognised, so it must not become stricter. A new check belongs in `unmatched.rs`, as a
    /// warning.
    fn check_ends_of_exception(&self) -> Result<(), String> {
        let Some(except) = &self.except else { return Ok(()) };
        let Sides { clients, servers } = self.exception();

        let end = match &self.forward {
            Some(forward) if self.excepts_servers() => &forward.to,
            _ => &self.other,
        };
        let has_one_side = clients.is_anywhere() || servers.is_anywhere();
        if has_one_side && !end.is_anywhere() && end.are_addresses_within(except) {
            return Err(DENIES_NOTHING.to_owned());
        }

        if self.forward.is_some() && clients.are_addresses_outside(&self.other) {
            return Err("--except has none of the clients in --from. To except servers, add a --to that contains them, such as \
                        --to 0.0.0.0/0,::/0"
                .to_owned());
        }
        Ok(())
    }

    /// Whether the command has `--except`.
    pub fn has_exception(&self) -> bool {
        self.except.is_some()
    }

    /// Whether the exception names servers, and no clients.
    pub fn excepts_servers(&self) -> bool {
        let Sides { clients, servers } = self.exception();

        clients.is_anywhere() && !servers.is_anywhere()
    }

    /// Divides the values of `--except` into clients and servers. A side without values has no exception, although `is_anywhere` is true
    /// for it.
    pub(super) fn exception(&self) -> Sides<Peers> {
        let mut except = self.except.clone().unwrap_or_default();
        if self.direction == PolicyType::Egress {
            return Sides { clients: Peers::default(), servers: except };
        }

        let servers = Peers::of_nets(except.nets.iter().copied().filter(|net| self.is_server(net)));
        except.nets.retain(|net| !self.is_server(net));
        Sides { clients: except, servers }
    }

    /// The same in the terms of a policy.
    pub(super) fn resolved_exception(&self, ends: &Ends) -> Sides<Resolved> {
        let mut except = ends.except.clone();
        if self.direction == PolicyType::Egress || ends.excepts_only_servers {
            return Sides { clients: Resolved::default(), servers: except };
        }

        let nets = except.nets.extract_if(.., |net| self.is_server(net)).collect();
        Sides { clients: except, servers: Resolved { nets, ..Resolved::default() } }
    }

    /// Whether an excepted network names servers. That is possible only with `--forward`, and only if the network is within `--to`.
    ///
    /// If it is also within `--from`, it names clients, unless the exception would then cover all clients. Nobody means that, so in
    /// `--from LAN --to 0.0.0.0/0 --except LAN`, the exception names servers.
    fn is_server(&self, net: &IpNet) -> bool {
        let has_all_clients =
            || self.except.as_ref().is_some_and(|except| self.other.are_addresses_within(except));

        self.forward.as_ref().is_some_and(|forward| forward.to.has_net(net))
            && (!self.other.has_net(net) || has_all_clients())
    }

    /// Whether a stored policy takes all values for servers, although some are clients. Version 0.6.0 did that if one value was a
    /// server, and all were within `--to`.
    pub(super) fn has_clients_as_servers(&self, policy: &AnyResource) -> bool {
        let (Some(forward), Some(except)) = (&self.forward, &self.except) else { return false };
        let Sides { clients, servers } = self.exception();

        !clients.is_anywhere()
            && !servers.is_anywhere()
            && except.are_addresses_within(&forward.to)
            && policy.rules().all(|rule| rule.source.not_nets.is_empty())
    }

    /// Prepares an outgoing rule for being rewritten with `--forward`, where an exception names servers only if it is within `--to`. So a
    /// rule for any server gets `--to 0.0.0.0/0,::/0`. `None` if the exception is not within the servers.
    pub fn with_servers_around_exception(&self) -> Option<RuleId> {
        let mut rule = self.clone();
        let Some(except) = &self.except else { return Some(rule) };

        if rule.other.is_anywhere() {
            rule.other.nets.extend([IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())]);
        }
        except.are_addresses_within(&rule.other).then_some(rule)
    }

    /// The same `deny` with an exception for the peers of an `allow`. `None` if no exception can name them.
    pub fn with_exception_for(&self, allow: &RuleId) -> Option<RuleId> {
        let is_same_way =
            self.direction == allow.direction && self.forward.is_some() == allow.forward.is_some();
        if (self.action, allow.action) != (Action::Deny, Action::Allow) || !is_same_way {
            return None;
        }

        // Each end of a forwarded connection can be the exception. A candidate has the peers of the `allow` at one end, those of the
        // `deny` at the same end, and whether they are servers. The first one that is read as meant and leaves peers to deny wins.
        let clients = (&allow.other, &self.other, self.direction == PolicyType::Egress);
        let servers =
            allow.forward.iter().zip(&self.forward).map(|(allowed, denied)| (&allowed.to, &denied.to, true));

        std::iter::once(clients).chain(servers).find_map(|(allowed, denied, are_servers)| {
            let mut except = self.except.clone().unwrap_or_default();
            except.add(allowed.clone());

            let leaves_peers =
                denied.is_anywhere() || !(denied == allowed || denied.are_addresses_within(&except));
            let narrower = RuleId { except: Some(except), ..self.clone() };

            let Sides { clients, servers } =
                RuleId { except: Some(allowed.clone()), ..self.clone() }.exception();
            let read_at_this_end = if are_servers { servers } else { clients };
            let is_meant = !allowed.is_anywhere() && *allowed == read_at_this_end;

            (is_meant && leaves_peers && narrower.except != self.except).then_some(narrower)
        })
    }

    /// Adds the annotation [`EXCEPT`], with which an excepted host or list stays excepted even if a denied list has its addresses.
    pub(super) fn annotate_exception(&self, rules: &mut [Rule]) {
        if self.except.is_none() {
            return;
        }

        for rule in rules {
            rule.switch_on(EXCEPT);
        }
    }
}

/// Refuses an exception that one rule cannot express.
fn check(except: &Resolved) -> Result<(), String> {
    if let Some(name) = except.domains.first() {
        return Err(format!(
            "--except {name:?} is no host of this cluster and no list, and `deny` takes no names in DNS; write its addresses"
        ));
    }
    if except.nets.len() > NETS_MAX || except.selectors.len() + except.lists.len() > SELECTORS_MAX {
        return Err(format!(
            "--except takes at most {NETS_MAX} addresses, and {SELECTORS_MAX} hosts, labels and lists; use a label or a list for more"
        ));
    }
    Ok(())
}

/// Narrows a rule so that it does not match the addresses of `except`. `end` selects the source or the destination.
fn exclude(mut rule: Rule, except: &Resolved, end: fn(&mut Rule) -> &mut EntityRule) -> Vec<Rule> {
    end(&mut rule).not_selector = [&except.selectors[..], &except.lists].concat().join(" || ");
    if except.nets.is_empty() {
        return vec![rule];
    }

    // A rule with networks matches only their IP version, so each version needs a rule of its own.
    let mut rules = Vec::new();
    let only_version = families(&rule).first().map(|family| family.version()).or(rule.ip_version);
    for family in
        Family::ALL.into_iter().filter(|family| only_version.is_none_or(|only| only == family.version()))
    {
        let nets = Vec::from_iter(except.nets.iter().filter(|net| Family::of(net) == family));
        if nets.iter().any(|net| net.prefix_len() == 0) {
            continue;
        }

        let mut of_version = Rule { ip_version: Some(family.version()), ..rule.clone() };
        end(&mut of_version).not_nets = nets.into_iter().map(IpNet::to_string).collect();
        rules.push(of_version);
    }
    rules
}
