//! Warns of a new rule that no packet can match, and of an exception that leaves nobody out. Examples are a rule whose list is empty, and a
//! `deny` whose `--except` covers all of its clients.
//!
//! These rules are not refused, because most depend on the present content of lists and labels. The
//! check avoids false warnings: a peer whose addresses are unknown counts as a possible match.
//!
//! An *end* of a rule is one of its sides: `own` has the hosts that enforce it, `other` their peers, and `forwarded_to` the servers of a
//! rule with `--forward`.

use std::collections::BTreeSet;

use appliance_resources::address::Family;
use appliance_resources::command::WarningReason;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::{Action, Kind, Labels, Message, PolicyType, Selector};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::exception::Sides;
use super::id::{Ends, RuleId, families};
use crate::fleet::Fleet;
use crate::list;
use crate::nets::NetSet;
use crate::peers::{Peers, Resolved, list_name, list_selector};
use crate::plan::ObjectPlan;
use crate::source::PlanError;
use crate::text::{NAMED_MAX, command, first_names, quoted_words};

/// The hosts, network sets and workloads that the selectors of a rule can match, as they are after the plan.
struct Candidates<'a> {
    fleet: &'a Fleet<'a>,
    /// The labels and the networks of the sets and workloads. Without networks, the addresses are unknown.
    others: Vec<(Labels, Vec<IpNet>)>,
}

/// Adds the warnings. `ids` differ only in their ports. `flags` are the options that a suggested rule repeats.
pub(super) fn warn(
    fleet: &Fleet<'_>,
    ids: &[RuleId],
    ends: &Ends,
    flags: &[String],
    plan: &mut ObjectPlan,
) -> Result<(), PlanError> {
    let Some(first) = ids.first() else { return Ok(()) };
    if is_only_own_host(first, ends) {
        let message =
            "a protected host does not filter its connections to itself, so the rule matches nothing";
        plan.warn(WarningReason::NoMatch, message);
    }
    needless_exceptions(first, plan);

    let has_lists = [&ends.own, &ends.other, &ends.forwarded_to].iter().any(|end| !end.lists.is_empty());
    if first.except.is_none() && !has_lists {
        return Ok(());
    }

    let candidates = Candidates::read(fleet, ends, plan)?;
    candidates.empty_lists(first, ends, plan);

    // A rule can match only in an IP version in which both ends have peers. Check that without the exception, and then with it.
    let whole = candidates.versions(first, ends, &Sides::default())?;
    let remaining = candidates.versions(first, ends, &first.resolved_exception(ends))?;
    let is_unmatched = |versions: &[Family]| !ids.iter().any(|id| has_ports_in(id, versions));
    if is_unmatched(&whole) {
        let message = "the clients and the servers have no addresses of the same IP version, so the rule matches nothing";
        plan.warn(WarningReason::NoMatch, message);
    } else if is_unmatched(&remaining) {
        plan.warn(WarningReason::NoMatch, denies_nothing(ids, ends, flags));
    }
    Ok(())
}

/// Whether the other end is only loopback, or only the one host that enforces the rule.
fn is_only_own_host(id: &RuleId, ends: &Ends) -> bool {
    let is_loopback = |net: &IpNet| net.network().is_loopback() && net.broadcast().is_loopback();
    let has_only_loopback =
        id.other.has_only_addresses() && !id.other.is_anywhere() && id.other.nets.iter().all(is_loopback);
    let is_own_host =
        id.other == id.own && ends.own.hosts.first().is_some_and(|name| id.own == Peers::host(name.clone()));

    has_only_loopback || (is_own_host && id.forward.is_none() && !id.has_address())
}

/// Names the addresses in `--except` that the rule does not have anyway.
fn needless_exceptions(id: &RuleId, plan: &mut ObjectPlan) {
    let Sides { clients, servers } = id.exception();
    let (excepted, flag) =
        if id.direction == PolicyType::Egress { (servers, "--to") } else { (clients, "--from") };

    let outside = excepted.nets.iter().filter(|net| Peers::of_nets([**net]).are_addresses_outside(&id.other));
    let outside = first_names(outside.map(net_text), NAMED_MAX);
    if !outside.is_empty() {
        plan.warn(
            WarningReason::NoMatch,
            format!("{flag} does not contain {outside}, so that exception changes nothing"),
        );
    }
}

/// Whether the rule's protocol exists in one of these IP versions.
fn has_ports_in(id: &RuleId, versions: &[Family]) -> bool {
    let rules = id.ports.rules(id.action);

    versions.iter().any(|version| rules.iter().any(|rule| families(rule).iter().all(|only| only == version)))
}

/// The warning for a `deny` whose exception covers all of its peers.
///
/// If both flags name the same peers, the user wants to deny everybody else, and the warning has that command. This happens with `--list`,
/// which also adds its list to the denied peers.
fn denies_nothing(ids: &[RuleId], ends: &Ends, flags: &[String]) -> Message {
    let first = &ids[0];
    let (end, flag) =
        if first.direction == PolicyType::Egress { ("servers", "--to") } else { ("clients", "--from") };
    let words = |id: &RuleId| {
        let mut words = id.arguments();
        // The word after the verb has the ports.
        words[1] = Vec::from_iter(ids.iter().map(|id| id.ports.to_string())).join(",");
        words
    };

    if first.except.as_ref() != Some(&first.other) {
        let removal = command(words(first).into_iter().chain(["--remove".to_owned()]));
        return Message::from(
            "the rule denies nothing, because --except leaves out all of its connections. To remove it: ",
        )
        .then(removal);
    }

    let mut meant = words(&RuleId { other: Peers::default(), ..first.clone() });
    meant.extend_from_slice(flags);
    if !first.is_local {
        meant.extend(["--instead-of".to_owned(), quoted_words(words(first))]);
    }

    let cause =
        if ends.other.lists.is_empty() { String::new() } else { format!(" (--list counts as {flag})") };
    Message::from(format!("the rule denies nothing, because its only {end} are those in --except{cause}. "))
        .then("To deny all others instead: ")
        .then(command(meant))
}

impl<'a> Candidates<'a> {
    fn read(fleet: &'a Fleet<'a>, ends: &Ends, plan: &ObjectPlan) -> Result<Candidates<'a>, PlanError> {
        let all = [&ends.own, &ends.other, &ends.forwarded_to, &ends.except];
        let selectors = Vec::from_iter(all.into_iter().flat_map(selectors));
        let mut others = list::sets_after(fleet.source, plan, &|labels| matches(&selectors, labels))?;

        // Each named host has one selector. A further one can also match workloads and namespaced sets.
        let selects_more_than_hosts = ends.other.selectors.len() > ends.other.hosts.len();
        if selects_more_than_hosts {
            for kind in [Kind::WorkloadEndpoint, Kind::NetworkSet] {
                let objects = fleet.source.list(kind, "")?;
                others.extend(objects.iter().map(|object| (object.meta().labels.clone(), Vec::new())));
            }
        }
        Ok(Candidates { fleet, others })
    }

    /// Warns of each list of the rule that has no addresses. No command stores such a list, but one in YAML can be empty, or can wait for
    /// its first download.
    fn empty_lists(&self, id: &RuleId, ends: &Ends, plan: &mut ObjectPlan) {
        for name in BTreeSet::from_iter(id.names().map(|name| list_name(name))) {
            let selector = list_selector(name);
            let effect = if ends.except.lists.contains(&selector) {
                "makes no exception for it"
            } else if [&ends.own, &ends.other, &ends.forwarded_to]
                .iter()
                .any(|end| end.lists.contains(&selector))
            {
                if id.action == Action::Deny { "denies nothing for it" } else { "allows nothing for it" }
            } else {
                continue;
            };

            let parsed = Vec::from_iter(selector.parse().ok());
            if self.others.iter().all(|(labels, nets)| nets.is_empty() || !matches(&parsed, labels)) {
                plan.warn(
                    WarningReason::NoMatch,
                    format!("the list {name} has no addresses yet, so the rule {effect}"),
                );
            }
        }
    }

    /// The IP versions in which both ends have a peer that is no exception.
    fn versions(&self, id: &RuleId, ends: &Ends, except: &Sides<Resolved>) -> Result<Vec<Family>, PlanError> {
        let dialled = Resolved { nets: id.address.nets.iter().copied().collect(), ..Resolved::default() };
        let (clients, servers) = match id.direction {
            PolicyType::Egress => (&ends.own, &ends.other),
            PolicyType::Ingress if id.forward.is_some() => (&ends.other, &ends.forwarded_to),
            PolicyType::Ingress if id.has_address() => (&ends.other, &dialled),
            PolicyType::Ingress => (&ends.other, &ends.own),
        };

        let mut versions = self.versions_of_end(clients, &except.clients)?;
        let of_servers = self.versions_of_end(servers, &except.servers)?;
        versions.retain(|version| of_servers.contains(version));
        Ok(versions)
    }

    /// The IP versions in which one end has a peer that is no exception. In case of doubt, these are both.
    fn versions_of_end(&self, end: &Resolved, except: &Resolved) -> Result<Vec<Family>, PlanError> {
        let excepted = selectors(except);
        let mut nets = end.nets.clone();
        if !end.domains.is_empty() {
            return Ok(Family::ALL.into());
        }

        let excepted_nets = self.addresses(except)?;
        for selector in selectors(end) {
            let mut hosts = self.fleet.hosts.iter().filter(|host| selector.matches(host.labels())).peekable();
            let mut others = self.others.iter().filter(|(labels, _)| selector.matches(labels)).peekable();
            let matches_nothing_yet = hosts.peek().is_none() && others.peek().is_none();
            if matches_nothing_yet && !excepted.contains(&selector) {
                return Ok(Family::ALL.into());
            }

            // A host can get an address of the other IP version at any time.
            for host in hosts.filter(|host| !matches(&excepted, host.labels())) {
                let addresses = self.addresses_of(&host.name)?;
                if addresses.is_empty() || !excepted_nets.remove_from(addresses).is_empty() {
                    return Ok(Family::ALL.into());
                }
            }
            for (_, entries) in others.filter(|(labels, _)| !matches(&excepted, labels)) {
                if entries.is_empty() {
                    return Ok(Family::ALL.into());
                }
                nets.extend(entries);
            }
        }

        let is_anywhere = end.nets.is_empty() && end.selectors.is_empty() && end.lists.is_empty();
        if is_anywhere {
            nets = vec![IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())];
        }
        let remaining = excepted_nets.remove_from(nets);
        Ok(Family::ALL
            .into_iter()
            .filter(|version| remaining.iter().any(|net| Family::of(net) == *version))
            .collect())
    }

    /// The known addresses of an exception.
    fn addresses(&self, except: &Resolved) -> Result<NetSet, PlanError> {
        let selectors = selectors(except);
        let mut nets = except.nets.clone();

        for (_, entries) in self.others.iter().filter(|(labels, _)| matches(&selectors, labels)) {
            nets.extend(entries);
        }
        for host in self.fleet.hosts.iter().filter(|host| host.is_of_protect() && !host.is_open) {
            if matches(&selectors, host.labels()) {
                nets.extend(self.addresses_of(&host.name)?);
            }
        }
        Ok(NetSet::new(nets))
    }

    fn addresses_of(&self, host: &str) -> Result<Vec<IpNet>, PlanError> {
        Ok(self.fleet.source.addresses(host, "*")?.into_iter().map(IpNet::from).collect())
    }
}

fn selectors(end: &Resolved) -> Vec<Selector> {
    end.selectors.iter().chain(&end.lists).filter_map(|text| text.parse().ok()).collect()
}

fn matches(selectors: &[Selector], labels: &Labels) -> bool {
    selectors.iter().any(|selector| selector.matches(labels))
}
