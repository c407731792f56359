//! Warns if a Deny rule or a failsafe port has stopped matching an interface because that interface has another name. For example,
//! `deny --on eth1` denies nothing after udev has renamed `eth1` to `ens4`.
//!
//! A missing interface alone causes no warning, because it may still appear, or belong to a VPN that is down. What a list of patterns has
//! matched is remembered among the `bindings`, which survive a reboot.

use std::collections::BTreeMap;

use appliance_host::interfaces::{Interface, Interfaces};
use appliance_resources::host::state::{Gap, GapKind};
use appliance_resources::protection::configuration_key;
use appliance_resources::rule::interface::{ANY, admits, matches};
use appliance_resources::rule_text::command_in_name;
use appliance_resources::{Action, Message, is_visible_to_others};

use crate::policy::bindings::{Binding, Bindings};
use crate::policy::desired::Structure;

/// Upper limit for the gaps in a report.
const GAPS_MAX: usize = 16;

/// The kind of rule that names some interfaces.
enum NamingRule<'a> {
    /// The first policy or profile with such a Deny rule.
    Deny(&'a str),
    Failsafe,
}

/// The warnings for the report, and the interfaces that each list of patterns has matched so far.
#[derive(Default)]
pub(super) struct Renamed {
    pub(super) gaps: Vec<Gap>,
    pub(super) bindings: Bindings,
}

impl Renamed {
    pub(super) fn find(
        node: &str,
        structure: &Structure,
        interfaces: &Interfaces,
        earlier: &Bindings,
    ) -> Renamed {
        let mut denied: BTreeMap<&[String], NamingRule<'_>> = BTreeMap::new();
        for rules in structure.rules().filter(|rules| !rules.is_staged()) {
            for rule in rules.ingress.iter().chain(&rules.egress).filter(|rule| rule.action == Action::Deny) {
                for patterns in [&rule.source.interfaces, &rule.destination.interfaces] {
                    denied.entry(patterns).or_insert(NamingRule::Deny(&rules.key.name));
                }
            }
        }

        let mut of_failsafes = Vec::new();
        if !structure.endpoints.is_empty() {
            of_failsafes
                .extend(structure.settings.failsafe_inbound.iter().filter_map(|open| open.interface.clone()));
            of_failsafes.sort();
            of_failsafes.dedup();
        }

        let mut renamed = Renamed::default();
        for (patterns, naming_rule) in [(&of_failsafes[..], NamingRule::Failsafe)].into_iter().chain(denied) {
            let matches_every_interface = admits(patterns, Some(ANY));
            if matches_every_interface {
                continue;
            }

            // The blank keeps this key apart from the names of endpoints.
            let key = format!("on {}", patterns.join(","));
            let mut binding = earlier.get(&key).cloned().unwrap_or_default();
            if let Some(change) = find_change(patterns, interfaces, &mut binding)
                && renamed.gaps.len() < GAPS_MAX
            {
                renamed.gaps.push(naming_rule.gap(node, &change));
            }
            renamed.bindings.insert(key, binding);
        }
        renamed
    }
}

/// Describes how an interface has stopped matching, and adds the present interfaces to the binding.
fn find_change(patterns: &[String], interfaces: &Interfaces, binding: &mut Binding) -> Option<String> {
    let (matching, others): (Vec<_>, Vec<_>) =
        interfaces.iter().partition(|(name, _)| admits(patterns, Some(name)));
    let (ports, matching): (Vec<_>, Vec<_>) =
        matching.into_iter().partition(|(_, one)| one.port_of.is_some());
    binding.add(&matching);

    // A remembered interface has a name that the patterns do not match.
    if let Some((name, _)) = others.iter().find(|(name, interface)| binding.has(name, Some(interface))) {
        return Some(format!("the interface {} is called {name} now", patterns.join(" or ")));
    }

    // A named interface has become a port of a bridge or a bond.
    for (name, port) in ports {
        if let Some(parent) = &port.port_of
            && patterns.contains(name)
            && !admits(patterns, Some(parent))
        {
            return Some(format!("the packets of {name} arrive at {parent}"));
        }
    }

    // A matched interface is gone, and a new one has appeared. They may be the same, because nothing identifies a virtual interface
    // after a reboot.
    let is_lost = |pattern: &&String| {
        binding.names.iter().any(|name| matches(pattern, name))
            && !interfaces.keys().any(|name| matches(pattern, name))
    };
    let mut others = others.into_iter().filter(|(_, interface)| has_address(interface)).map(|(name, _)| name);
    let Some(lost) = patterns.iter().find(is_lost) else {
        binding.add_others(others.cloned().collect());
        return None;
    };
    let new = others.find(|name| !binding.others.contains(*name))?;
    Some(format!("the interface {lost} is gone, and may be the new {new}"))
}

fn has_address(interface: &Interface) -> bool {
    interface.addresses.iter().any(is_visible_to_others)
}

impl NamingRule<'_> {
    fn gap(&self, node: &str, change: &str) -> Gap {
        let (name, consequence) = match self {
            NamingRule::Deny(policy) => {
                let name = (*policy).to_owned();
                let title = command_in_name(policy).map_or(name.clone(), |command| format!("\"{command}\""));
                let rule = Message::from("the rule ").then(title);
                (name, rule.then(" denies nothing there; remove it, and add it again with that name"))
            }
            NamingRule::Failsafe => (
                configuration_key(node).name,
                Message::from("SSH is no failsafe port there; give that name to ")
                    .mention("protect --ssh-on"),
            ),
        };
        Gap::new(GapKind::RenamedInterface, &name, Message::from(format!("{change}, so ")).then(consequence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result after the last boot. Each boot has interfaces as `name` or `name=hardware`.
    fn after(pattern: &str, boots: &[&str]) -> Option<String> {
        let interface = |word: &str| {
            let mut parts = word.split('=').map(str::to_owned);
            let name = parts.next().unwrap();
            let addresses = [[10, 0, 0, 1].into()].into();
            (name, Interface { hardware: parts.next(), addresses, ..Interface::default() })
        };
        let mut binding = Binding::default();
        let mut change = None;
        for boot in boots {
            binding = serde_json::from_value(serde_json::json!(binding)).unwrap();
            change =
                find_change(&[pattern.to_owned()], &boot.split(' ').map(interface).collect(), &mut binding);
        }
        change
    }

    #[test]
    fn new_name_is_found_after_each_boot() {
        for (pattern, boots, expected) in [
            ("eth*", ["eth0=a eth1=b", "eth0=a lan=b", "eth0=a lan=b"], "eth* is called lan now"),
            ("eth1", ["eth0=a eth1=b", "eth0=b eth1=a", "eth0=b eth1=a"], "eth1 is called eth0 now"),
            ("wg0", ["eth0 wg0", "eth0 vpn", "eth0 vpn"], "wg0 is gone, and may be the new vpn"),
        ] {
            assert_eq!(after(pattern, &boots), Some(format!("the interface {expected}")));
        }
    }

    #[test]
    fn interface_that_is_only_absent_or_has_its_name_again_is_no_gap() {
        assert_eq!(after("wg0", &["eth0", "eth0 eth1"]), None);
        assert_eq!(after("wg0", &["eth0 wg0", "eth0"]), None);
        assert_eq!(after("eth1", &["eth1=b", "lan=b", "eth1=b"]), None);
    }
}
