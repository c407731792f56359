//! The exception of a `deny`: the peers to which the rule does not apply.
//!
//! It becomes the negated conditions of the rule itself. A Pass rule before it would also skip all other rules of `deny`.

use appliance_resources::address::Family;
use appliance_resources::rule::NETS_MAX;
use appliance_resources::rule::options::EXCEPT;
use appliance_resources::{EntityRule, Rule};
use ipnet::IpNet;

use crate::peers::{Resolved, SELECTORS_MAX};

pub(super) const DENIES_NOTHING: &str = "--except has all addresses of the rule, so it would deny nothing";

/// Refuses an exception that one rule cannot express.
pub(super) fn check(except: &Resolved) -> Result<(), String> {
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

/// The rules that match the packets of `rule` unless the exception has the address at `end`. `family` is the only IP version of the rule.
pub(super) fn exclude(
    rule: &Rule,
    family: Option<Family>,
    except: &Resolved,
    end: fn(&mut Rule) -> &mut EntityRule,
) -> Vec<Rule> {
    let mut rule = rule.clone();
    end(&mut rule).not_selector = [&except.selectors[..], &except.lists].concat().join(" || ");
    if except.nets.is_empty() {
        return vec![rule];
    }

    // A rule with networks matches only their IP version, so each version needs a rule of its own.
    let mut rules = Vec::new();
    for version in Family::ALL.into_iter().filter(|version| family.is_none_or(|only| only == *version)) {
        let nets = Vec::from_iter(except.nets.iter().filter(|net| Family::of(net) == version));
        if nets.iter().any(|net| net.prefix_len() == 0) {
            continue;
        }

        let mut of_version = Rule { ip_version: Some(version.version()), ..rule.clone() };
        end(&mut of_version).not_nets = nets.into_iter().map(IpNet::to_string).collect();
        rules.push(of_version);
    }
    rules
}

/// Adds the annotation with which a host or a list is an exception from another list. Older members do not know it, so it also tells
/// the cluster to refuse the rule until they are upgraded.
pub(super) fn annotate(rule: &mut Rule) {
    rule.metadata.get_or_insert_default().annotations.insert(EXCEPT.to_owned(), "true".to_owned());
}
