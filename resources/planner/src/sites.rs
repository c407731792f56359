//! Plans `site-of:` in a rule, and warns of a rule that names a host behind NAT without it.
//!
//! Other hosts see a host behind NAT at the address of its router. So `allow 443/tcp --from site-of:shop1` admits that address, and with it
//! the whole *site* behind the router.
//!
//! The rule selects a network set with the addresses at which the cluster sees some hosts. The leader keeps the set up to date.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::command::WarningReason;
use appliance_resources::host::sites::{SITES, SITES_OF, Visibility};
use appliance_resources::protection::short_hash;
use appliance_resources::{AnyResource, GlobalNetworkSet, GlobalNetworkSetSpec, Kind, ResourceKey, Selector};

use crate::plan::{ObjectPlan, metadata};
use crate::source::{PlanError, Source, as_endpoint, in_force};
use crate::text::{NAMED_MAX, first_names, slug};

/// Comes before a host, a label or `all`.
pub(crate) const PREFIX: &str = "site-of:";

/// The network set of one `site-of:`.
#[derive(Clone, Debug)]
pub(crate) struct SiteSet {
    /// What follows the prefix.
    pub(crate) target: String,
    /// The selector for the endpoints of the hosts.
    pub(crate) hosts: String,
}

impl SiteSet {
    /// The selector of the rule.
    pub(crate) fn selector(&self) -> String {
        format!("{SITES} == '{}'", self.name())
    }

    /// Plans the set with the present addresses of the sites, unless the plan has it already.
    pub(crate) fn plan(&self, source: &dyn Source, plan: &mut ObjectPlan) -> Result<(), PlanError> {
        let key = ResourceKey::global(Kind::GlobalNetworkSet, self.name());
        if plan.decides(&key) {
            return Ok(());
        }
        let (stored, hosts) = (source.get(&key)?, selected(source, &self.hosts)?);
        let mut metadata = metadata(&key.name, stored.as_ref());
        metadata.labels.insert(SITES.to_owned(), key.name);
        metadata.annotations.insert(SITES_OF.to_owned(), self.hosts.clone());
        self.explain(&hosts, plan);
        plan.put(GlobalNetworkSet { metadata, spec: addresses(&hosts) }.into(), stored.as_ref());
        Ok(())
    }

    fn explain(&self, hosts: &BTreeMap<String, Visibility>, plan: &mut ObjectPlan) {
        let target = &self.target;
        let mut present = first_names(addresses(hosts).nets, NAMED_MAX);
        if present.is_empty() {
            present = "no address".to_owned();
        }
        let message = format!(
            "{PREFIX}{target} stands for the whole site: each machine behind the same NAT router, also guests. The rule follows the \
             address at which the cluster sees a protected host; now it has {present}"
        );
        plan.warn(WarningReason::OpensMore, message);
        if hosts.is_empty() {
            let message = format!(
                "{PREFIX}{target} matches nothing yet: there is no such host, or it is not protected"
            );
            plan.warn(WarningReason::NoMatch, message);
        }
        let relayed = hosts.iter().filter(|(_, seen)| **seen == Visibility::Relayed);
        let relayed = first_names(relayed.map(|(name, _)| name), NAMED_MAX);
        if !relayed.is_empty() {
            let message = format!(
                "{PREFIX}{target} misses {relayed}, whose address the cluster does not know; let them reach port 2380, or write the \
                 address of the site"
            );
            plan.warn(WarningReason::NoMatch, message);
        }
    }

    fn name(&self) -> String {
        format!("{}-{}", slug(&format!("{PREFIX}{}", self.target)), short_hash(&self.target))
    }
}

/// Updates the addresses in the network set of a `site-of:`. Returns whether they have changed. Other objects stay as they are.
pub fn refresh(source: &dyn Source, object: &mut AnyResource) -> Result<bool, PlanError> {
    // A set that is also a block is not updated, because no guard would check the newly blocked addresses.
    if object.block().is_some() {
        return Ok(false);
    }
    let AnyResource::GlobalNetworkSet(set) = object else { return Ok(false) };
    let Some(hosts) = set.metadata.annotations.get(SITES_OF) else { return Ok(false) };

    let present = addresses(&selected(source, hosts)?);
    let is_changed = present != set.spec;
    set.spec = present;
    Ok(is_changed)
}

/// Warns of the `named` hosts that one of the `enforcing` hosts does not see at their own addresses, because of NAT or a proxy.
pub(crate) fn warn_of_nat(
    source: &dyn Source,
    named: &BTreeSet<&String>,
    enforcing: &BTreeSet<&String>,
    plan: &mut ObjectPlan,
) -> Result<(), PlanError> {
    let (mut translated, mut relayed) = (Vec::new(), Vec::new());
    for host in named {
        let seen = source.visibility(host)?;
        if matches!(seen, Visibility::Direct(_)) || is_known_to_all(source, host, &seen, enforcing)? {
            continue;
        }
        if seen == Visibility::Relayed { relayed.push(host) } else { translated.push(host) }
    }
    if let Some(first) = translated.first() {
        let message = format!(
            "behind NAT: {}. The rule does not match their connections through the NAT router, and it can match a stranger who has the \
             same private address at another site. For the address of the whole site, write {PREFIX} before the host or the label: {PREFIX}{first}",
            first_names(&translated, NAMED_MAX)
        );
        plan.warn(WarningReason::NoMatch, message);
    }
    if !relayed.is_empty() {
        plan.warn(WarningReason::NoMatch, unknown_site(&first_names(relayed, NAMED_MAX)));
    }
    Ok(())
}

/// Whether each of the `others` recognises the host by its own addresses. `seen` says how the cluster sees the host.
fn is_known_to_all(
    source: &dyn Source,
    host: &str,
    seen: &Visibility,
    others: &BTreeSet<&String>,
) -> Result<bool, PlanError> {
    for other in others.iter().filter(|other| **other != host) {
        // A restricted host behind NAT has no verified address, even for its neighbours.
        if !seen.is_known_to(&source.visibility(other)?) || source.addresses(host, "*")?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn unknown_site(hosts: &str) -> String {
    format!(
        "the cluster sees {hosts} at an address that can be a proxy or a load balancer, so the rule may miss their connections, \
         or match a stranger with the same private address; write the address of the site instead"
    )
}

/// The hosts with an endpoint that matches. An invalid selector matches none.
fn selected(source: &dyn Source, selector: &str) -> Result<BTreeMap<String, Visibility>, PlanError> {
    let mut hosts = BTreeMap::new();
    let Ok(selector) = selector.parse::<Selector>() else { return Ok(hosts) };
    for endpoint in in_force(source, Kind::HostEndpoint, "")?.iter().filter_map(as_endpoint) {
        if selector.matches(&endpoint.metadata.labels) {
            hosts.insert(endpoint.spec.node.clone(), source.visibility(&endpoint.spec.node)?);
        }
    }
    Ok(hosts)
}

fn addresses(hosts: &BTreeMap<String, Visibility>) -> GlobalNetworkSetSpec {
    let addresses: BTreeSet<_> = hosts.values().flat_map(Visibility::addresses).collect();
    GlobalNetworkSetSpec { nets: addresses.iter().map(ToString::to_string).collect() }
}
