//! The tables, sets and chains in nft's JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use appliance_resources::address::Family;
use appliance_resources::host::other_firewalls::{owner_of, owner_of_chain};
use serde_json::Value;

use super::nft_match::Matcher;
use super::nft_rule;
use crate::model::firewall::{Backend, Base, Chain, Condition, Firewall, Hook, Origin, Rule, Table, Target};

/// JSON, with protocols as numbers.
pub(super) const JSON_FLAGS: &str = "-jp";
/// Text with handles, and without the values of counters.
pub(super) const TEXT_FLAGS: &str = "-as";

/// Upper limit for the rules of a table. Each element of a verdict map or of a set of pairs counts as one.
const RULES_MAX: usize = 200_000;

/// So many unknown rules of a table are looked up in the script. The others are named by their chain.
const SEARCHES_MAX: usize = 100;

/// A network in the rule of firewalld against invalid 6to4 addresses.
const SIX_TO_FOUR: &str = "2002:e000::/19";

/// Reads two listings of the same tables. `script` has made them, if they come from a file.
pub(super) fn read(json: &str, text: &str, script: &[Origin], firewall: &mut Firewall) -> Result<(), String> {
    let mut tables: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for object in objects(json)? {
        if let Some(content) = ["chain", "set", "map", "rule"].iter().find_map(|kind| object.get(kind)) {
            tables.entry(table_of(content)).or_default().push(object);
        }
    }
    for (name, objects) in tables {
        let families: &[Family] = match name.split(' ').next() {
            Some("inet") => &Family::ALL,
            Some("ip") => &[Family::V4],
            Some("ip6") => &[Family::V6],
            _ => &[],
        };
        let start = format!("table {name} {{");
        let lines = text.lines().skip_while(|line| !line.starts_with(&start)).take_while(|line| *line != "}");
        let listing: String = lines.map(|line| format!("{line}\n")).collect();
        let add = |family, chains, firewall: &mut Firewall| {
            firewall.tables.push(Table {
                backend: Backend::Nft(listing.clone()),
                name: name.clone(),
                family,
                chains,
            });
        };
        if families.is_empty() {
            firewall.notes.insert(format!(
                "The table {name} filters below IP. It is not imported, but saved with the NAT rules."
            ));
            add(Family::V4, BTreeMap::new(), firewall);
        }
        for family in families {
            let mut chains = chains(&objects, firewall);
            add_rules(&objects, &listing, script, *family, &mut chains, &mut firewall.notes)?;
            add(*family, chains, firewall);
        }
    }
    Ok(())
}

pub(super) fn objects(json: &str) -> Result<Vec<Value>, String> {
    let mut document: BTreeMap<String, Vec<Value>> =
        serde_json::from_str(json).map_err(|error| format!("nft has printed invalid JSON: {error}"))?;
    Ok(document.remove("nftables").unwrap_or_default())
}

/// `inet filter`.
pub(super) fn table_of(object: &Value) -> String {
    format!("{} {}", word(object, "family"), word(object, "table"))
}

/// Whether iptables-nft has listed this chain already.
pub(super) fn is_of_iptables(firewall: &Firewall, chain: &Value) -> bool {
    let backend = Backend::Iptables(format!("{}tables-nft", word(chain, "family")));
    let mut tables =
        firewall.tables.iter().filter(|table| table.backend == backend && table.name == word(chain, "table"));
    tables.any(|table| table.chains.get(word(chain, "name")).is_some_and(|chain| chain.base.is_some()))
}

fn chains(objects: &[Value], firewall: &Firewall) -> BTreeMap<String, Chain> {
    let mut chains = BTreeMap::new();
    for chain in objects.iter().filter_map(|object| object.get("chain")) {
        let hook = if is_of_iptables(firewall, chain) {
            None
        } else {
            Hook::parse(&word(chain, "hook").to_uppercase().replace("INGRESS", "PREROUTING"))
        };
        let base = hook.map(|hook| Base {
            hook,
            priority: chain["prio"].as_i64().and_then(|priority| priority.try_into().ok()).unwrap_or(0),
            is_nat: chain["type"] == "nat",
            drops: chain["policy"] == "drop" && owner_of(word(chain, "table")).is_none(),
        });
        let mut rules = Vec::new();
        // Such a chain applies only to some devices, which older versions of nft do not list.
        if chain["hook"] == "ingress" {
            let origin = Origin {
                place: table_of(chain),
                text: format!("chain {} with the hook ingress", word(chain, "name")),
            };
            rules.push(Rule {
                conditions: vec![Condition::Unknown],
                target: Target::Accept,
                origin: origin.into(),
                ..Rule::default()
            });
        }
        chains.insert(word(chain, "name").to_owned(), Chain { base, rules });
    }
    chains
}

fn add_rules(
    objects: &[Value],
    listing: &str,
    script: &[Origin],
    family: Family,
    chains: &mut BTreeMap<String, Chain>,
    notes: &mut BTreeSet<String>,
) -> Result<(), String> {
    let lines = listing.lines().skip(1).filter_map(|line| line.trim().rsplit_once(" # handle "));
    let texts: BTreeMap<&str, &str> = lines.map(|(text, handle)| (handle, text)).collect();
    let (matcher, mut count, mut searches) = (Matcher::new(family, objects), 0, 0);
    for object in objects.iter().filter_map(|object| object.get("rule")) {
        let (chain, table) = (word(object, "chain"), table_of(object));
        let text = texts
            .get(&*object["handle"].to_string())
            .map_or_else(|| object["expr"].to_string(), |text| (*text).to_owned());
        if table == "inet firewalld" && text.contains(SIX_TO_FOUR) {
            notes.insert("The rule of firewalld against invalid 6to4 addresses is left out.".to_owned());
            continue;
        }
        let mut origin = Origin { place: format!("table {table}, chain {chain}"), text };
        let rules = nft_rule::parse(&object["expr"], &matcher);
        let is_unknown =
            |rule: &Rule| rule.target == Target::Unknown || rule.conditions.contains(&Condition::Unknown);
        if searches < SEARCHES_MAX && rules.iter().any(is_unknown) {
            searches += 1;
            origin.place = most_similar(script, &origin.text).unwrap_or(origin.place);
        }
        count += rules.len();
        if count > RULES_MAX {
            return Err(origin.error(format!("with this rule, the table has more than {RULES_MAX}")));
        }
        let (origin, comment) = (Rc::new(origin), object["comment"].as_str().map(Rc::from));
        let owner = owner_of_chain(word(object, "table"), chain);
        let complete = |rule| Rule { origin: origin.clone(), comment: comment.clone(), owner, ..rule };
        chains.entry(chain.to_owned()).or_default().rules.extend(rules.into_iter().map(complete));
    }
    Ok(())
}

/// The place of the line that has made a rule. nft does not record it, and prints the rule without variables.
fn most_similar(script: &[Origin], rule: &str) -> Option<String> {
    fn words(text: &str) -> BTreeSet<&str> {
        text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty()).collect()
    }
    let wanted = words(rule);
    let distance = |line: &&Origin| {
        let found = words(&line.text);
        (wanted.difference(&found).count(), found.len())
    };
    Some(script.iter().min_by_key(distance)?.place.clone())
}

fn word<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}
