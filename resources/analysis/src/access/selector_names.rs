//! Names the addresses behind each selector of a rule as a command would: by a label, a host, a list or a site. So a row says
//! `role=web (2 hosts)` instead of listing two addresses.

use std::collections::BTreeSet;

use appliance_resources::host::sites::{SITES, SITES_OF};
use appliance_resources::rule_text::{peers_text, selector_text};
use appliance_resources::{AnyResource, EntityRule, Kind};

use super::conditions::Collector;
use super::peers::Group;
use crate::evaluator::{AddressUnion, PlacedRule};
use crate::tracer::PreparedPolicy;

impl Collector<'_> {
    /// Names the address sets of one rule's selectors, for one state of the policy.
    pub(super) fn name_selectors(&mut self, state: usize, placed: &PlacedRule<'_>) {
        let policy = self.states[state].policy;
        for (end, [selected, excluded]) in placed.rule.selected_sets().into_iter().enumerate() {
            let stored = || {
                let rule = policy.object(placed.policy)?.rules_for(placed.direction).get(placed.index)?;
                Some([&rule.source, &rule.destination][end])
            };

            if let Some(addresses) = selected {
                let name = || stored().map(|entity| selection_text(policy, entity, excluded.is_none()));
                self.sets.name(addresses, Some(state), || selector_label(policy, name(), addresses));
            }
            if let Some(addresses) = excluded {
                let name = || stored().map(|entity| selector_text(&entity.not_selector));
                self.sets.name(addresses, Some(state), || selector_label(policy, name(), addresses));
            }
        }
    }
}

/// The selectors of one end of a rule, as a command has them.
fn selection_text(policy: &PreparedPolicy, entity: &EntityRule, has_exception: bool) -> String {
    let is_plain = entity.not_selector.is_empty() && !entity.selector.contains('(');
    if is_plain && entity.selector.contains(SITES) {
        let text = |term| site_text(policy, term).unwrap_or_else(|| selector_text(term));
        return Vec::from_iter(entity.selector.split(" || ").map(text)).join(" or ");
    }

    let selectors = EntityRule {
        selector: entity.selector.clone(),
        not_selector: if has_exception { entity.not_selector.clone() } else { String::new() },
        namespace_selector: entity.namespace_selector.clone(),
        service_accounts: entity.service_accounts.clone(),
        ..EntityRule::default()
    };
    peers_text(&selectors, "its namespace")
}

/// `site-of:web1`, if the selector is that of the set with the sites of some hosts.
fn site_text(policy: &PreparedPolicy, selector: &str) -> Option<String> {
    let name = selector.strip_prefix(SITES)?.strip_prefix(" == '")?.strip_suffix('\'')?;
    let mut sets = policy.of_kind(Kind::GlobalNetworkSet).map(AnyResource::meta);
    let set = sets.find(|set| set.labels.get(SITES).is_some_and(|value| value == name))?;

    Some(format!("site-of:{}", selector_text(set.annotations.get(SITES_OF)?)))
}

/// The group with this name. Only a label gets the number of its hosts. A label has an equals sign, which the name of a host or a list lacks,
/// and no colon, which that of a site has.
fn selector_label(policy: &PreparedPolicy, name: Option<String>, addresses: &AddressUnion) -> Group {
    let mut hosts = BTreeSet::new();
    let is_label = name.as_ref().is_some_and(|name| name.contains('=') && !name.contains(':'));
    if is_label {
        for (key, object) in policy.objects().of_kind(Kind::HostEndpoint) {
            if let AnyResource::HostEndpoint(endpoint) = object
                && let Some(own) = policy.objects().addresses(key)
                && !endpoint.spec.expected_ips.is_empty()
                && addresses.has_set(own)
            {
                hosts.insert(&endpoint.spec.node);
            }
        }
    }
    Group { name, hosts: (!hosts.is_empty()).then_some(hosts.len()), ..Group::default() }
}
