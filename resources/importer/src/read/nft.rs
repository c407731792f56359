//! Reads the tables and chains of nftables into the model. [`nft_rule`] parses each single rule.
//!
//! It needs two listings of the same tables. The JSON has the meaning of the rules, and the text has the form in which messages quote them
//! and in which they are saved. The handle of a rule connects the two.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use appliance_resources::address::Family;
use appliance_resources::compact::CollectMap;
use appliance_resources::host::other_firewalls::{owner_of, owner_of_chain};
use serde_json::Value;

use super::nft_match::Matcher;
use super::nft_rule;
use super::system::{Input, System};
use crate::model::firewall::{
    Backend, Base, Chain, Condition, Firewall, Hook, Origin, Rule, Table, Target, note_about_set,
};

/// JSON, with protocols as numbers.
pub(super) const JSON_FLAGS: &str = "-jp";
/// Text with handles, and without the values of counters.
pub(super) const TEXT_FLAGS: &str = "-as";

/// Upper limit for the rules of a table. Each element of a verdict map or of a set of pairs counts as one.
const RULES_MAX: usize = 200_000;

/// Upper limit for the unknown rules of a table whose line is searched in the user's file. The others are named by their chain.
const SEARCHES_MAX: usize = 100;

/// Networks in the rule of firewalld against invalid 6to4 addresses.
const SIX_TO_FOUR: [&str; 2] = ["::ffff:0.0.0.0/96", "2002:e000::/19"];

/// The same tables as JSON and as text.
pub(super) struct Listing {
    pub(super) objects: Vec<Value>,
    pub(super) text: String,
}

impl Listing {
    /// Lists a table such as `inet filter` in the kernel.
    pub(super) fn of_table(system: &dyn System, table: &str) -> Result<Listing, String> {
        if table.contains([';', '\n']) {
            return Err(format!("nft cannot list the table {table:?}"));
        }

        let command = format!("list table {table}");
        let objects = objects(&run(system, &[JSON_FLAGS, &command])?)?;
        Ok(Listing { objects, text: run(system, &[TEXT_FLAGS, &command])? })
    }
}

/// The output of nft.
pub(super) fn run(system: &dyn System, arguments: &[&str]) -> Result<String, String> {
    let output = Input::of_program(system, "nft", arguments)?;

    Ok(output.ok_or("nft is missing; install the package nftables")?.text)
}

/// Adds the tables of a listing to the firewall. `script` has the lines of the file that has created them, and is empty for the live rules.
pub(super) fn read(all: &Listing, script: &[Origin], firewall: &mut Firewall) -> Result<(), String> {
    let mut tables: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for object in &all.objects {
        if let Some(content) = ["chain", "set", "map", "rule"].iter().find_map(|kind| object.get(kind)) {
            tables.entry(table_of(content)).or_default().push(object.clone());
        }
    }

    for (name, objects) in tables {
        let families: &[Family] = match name.split(' ').next() {
            Some("inet") => &Family::ALL,
            Some("ip") => &[Family::V4],
            Some("ip6") => &[Family::V6],
            _ => &[],
        };

        // Cut the text of this table out of the whole listing.
        let start = format!("table {name} {{");
        let lines =
            all.text.lines().skip_while(|line| !line.starts_with(&start)).take_while(|line| *line != "}");
        let listing: String = lines.map(|line| format!("{line}\n")).collect();
        if is_dormant(&listing) {
            firewall
                .notes
                .insert(format!("The table {name} is left out, because its flag `dormant` switches it off."));
            continue;
        }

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
            let mut chains = chains(&objects);
            add_rules(&objects, &listing, script, *family, &mut chains, firewall)?;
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

/// The table of a chain, a set or a rule, such as `inet filter`.
pub(super) fn table_of(object: &Value) -> String {
    format!("{} {}", word(object, "family"), word(object, "table"))
}

/// Whether no packet enters the table of this text. Some versions of nft have wrong flags in their JSON.
pub(super) fn is_dormant(listing: &str) -> bool {
    listing.lines().any(|line| line.starts_with("\tflags ") && line.contains("dormant"))
}

/// The rules in the text of one table.
pub(super) fn texts_by_handle(listing: &str) -> BTreeMap<u64, &str> {
    let lines = listing.lines().filter(|line| line.starts_with("\t\t"));
    let rules = lines.filter_map(|line| line.trim().rsplit_once(" # handle "));

    rules.filter_map(|(text, handle)| Some((handle.parse().ok()?, text))).collect_map()
}

/// The chains of a table, still without their rules.
fn chains(objects: &[Value]) -> BTreeMap<String, Chain> {
    let mut chains = BTreeMap::new();
    for chain in objects.iter().filter_map(|object| object.get("chain")) {
        let hook = Hook::parse(&word(chain, "hook").to_uppercase().replace("INGRESS", "PREROUTING"));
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

/// Parses the rules of one table for one IP version, and appends them to their chains.
fn add_rules(
    objects: &[Value],
    listing: &str,
    script: &[Origin],
    family: Family,
    chains: &mut BTreeMap<String, Chain>,
    firewall: &mut Firewall,
) -> Result<(), String> {
    let texts = texts_by_handle(listing);
    let matcher = Matcher::new(family, objects);
    let (mut count, mut searches) = (0, 0);
    for object in objects.iter().filter_map(|object| object.get("rule")) {
        let (chain, table) = (word(object, "chain"), table_of(object));
        let handle = object["handle"].as_u64();
        let text = handle
            .and_then(|handle| texts.get(&handle))
            .map_or_else(|| object["expr"].to_string(), |text| (*text).to_owned());
        if table == "inet firewalld" && SIX_TO_FOUR.iter().all(|net| text.contains(net)) {
            firewall.has_6to4_rule = true;
            continue;
        }

        let mut origin = Origin { place: format!("table {table}, chain {chain}"), text };
        let rules = nft_rule::parse(&object["expr"], &matcher);

        // A message will quote an unknown rule, so find its line in the user's file.
        let is_unknown = |rule: &Rule| rule.target == Target::Unknown || rule.has_unknown_match();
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
        for (name, is_empty) in matcher.sets_in(&origin.text) {
            // A file has the whole content of its sets, unless they are empty.
            let is_live = script.is_empty();
            if owner.is_none() && (is_empty || is_live) {
                firewall.notes.insert(note_about_set(name, is_empty));
            }
        }

        let complete =
            |rule| Rule { origin: origin.clone(), comment: comment.clone(), owner, handle, ..rule };
        chains.entry(chain.to_owned()).or_default().rules.extend(rules.into_iter().map(complete));
    }
    Ok(())
}

/// The place of the line in `script` that has most likely created a rule. nft does not record that line, and prints the rule without
/// variables, so the words are compared.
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
