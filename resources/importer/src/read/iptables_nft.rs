//! Reads a table of iptables-nft from the kernel, to which nft may have written too.
//!
//! Neither program can read all of such a table. The JSON of nft has only the names of iptables' extensions, without their values.
//! `iptables-save` prints a rule of nft without the parts that it does not know, such as a set of addresses, or refuses the table.
//! So nft provides the chains and the order of their rules, and the output of iptables counts only for the rules that it has written.
//!
//! An *extension* is a match or a target of iptables that nftables only wraps (`xt` in the JSON), such as `-m recent`.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::Family;
use serde_json::Value;

use super::nft::{self, Listing};
use super::system::{Input, System};
use super::{docker, iptables, nft_script};
use crate::model::firewall::{Backend, Firewall, Hook, Origin, Rule, Table};

/// The statements without an extension that iptables writes and prints completely, apart from matches.
const PLAIN_STATEMENTS: [&str; 8] = ["counter", "accept", "drop", "return", "jump", "goto", "limit", "log"];

/// The fields that iptables matches without an extension.
const PLAIN_FIELDS: [&str; 8] =
    ["saddr", "daddr", "protocol", "sport", "dport", "iifname", "oifname", "l4proto"];

/// The extensions that the text listing of nft translates completely.
const TRANSLATED_EXTENSIONS: &str = "tcp udp icmp icmp6 multiport iprange conntrack state addrtype comment REJECT LOG MASQUERADE SNAT DNAT REDIRECT";

/// The rules of each chain as nft lists them.
type Objects<'a> = BTreeMap<&'a str, Vec<&'a Value>>;

/// The IP version and the short name of a table such as `ip filter`. `None` if iptables does not use that table.
pub(super) fn split_name(table: &str) -> Option<(Family, &str)> {
    let (family, name) = table.split_once(' ')?;
    let family = Family::ALL.into_iter().find(|known| known.select("ip", "ip6") == family)?;

    iptables::is_table(name).then_some((family, name))
}

/// Adds the table `name`, such as `filter`, to the firewall.
pub(super) fn read(
    system: &dyn System,
    family: Family,
    name: &str,
    firewall: &mut Firewall,
) -> Result<(), String> {
    let iptables = Iptables { system, family, table: name };
    let full_name = format!("{} {name}", family.select("ip", "ip6"));

    let mut listing = match Listing::of_table(system, &full_name) {
        Ok(listing) => listing,
        Err(why) => {
            let table = iptables.whole_table(&mut firewall.notes).ok_or(why)?;
            firewall.tables.push(table);
            firewall.notes.insert(format!(
                "nft cannot list the table {full_name}, so it is read as iptables prints it. If you have added rules to it with nft, \
                 compare them with the result."
            ));
            return Ok(());
        }
    };

    if nft::is_dormant(&listing.text) {
        return nft::read(&listing, &[], firewall);
    }

    let mut saved = iptables.whole_table(&mut firewall.notes);
    if has_only_iptables(&listing.objects)
        && let Some(table) = saved.take()
    {
        firewall.tables.push(table);
        return Ok(());
    }

    // The table is mixed. Read all of it from nft, and then replace the rules that iptables has written and printed.
    let mut printed = iptables.rules_by_handle(saved, &listing.objects, &mut firewall.notes);
    translate_extensions(system, &full_name, &mut listing, &printed);
    let first_new_table = firewall.tables.len();
    nft::read(&listing, &[], firewall)?;
    docker::mark_rules(&mut firewall.tables);

    for table in &mut firewall.tables[first_new_table..] {
        let is_shared = !printed.is_empty()
            || table.has_policy_of_docker()
            || table.rules().any(|rule| rule.owner.is_some());
        for chain in table.chains.values_mut() {
            replace_rules(&mut chain.rules, &mut printed);
        }
        if is_shared && let Backend::Nft(text) = &table.backend {
            table.backend = Backend::Shared(text.clone());
        }
    }
    Ok(())
}

/// The program iptables-nft for one table.
struct Iptables<'a> {
    system: &'a dyn System,
    family: Family,
    table: &'a str,
}

impl Iptables<'_> {
    /// `None` if iptables is missing, or refuses the table.
    fn whole_table(&self, notes: &mut BTreeSet<String>) -> Option<Table> {
        let program = format!("{}-save", self.program());
        let text = self.system.run(&program, &["-t", self.table], "").ok()?;

        self.parse(&Input::new(program, text), notes)
    }

    /// The rules that iptables has written, as it prints them. If it refuses the table, it can still print the chains that have only
    /// its own rules.
    fn rules_by_handle(
        &self,
        mut saved: Option<Table>,
        objects: &[Value],
        notes: &mut BTreeSet<String>,
    ) -> BTreeMap<u64, Rule> {
        let mut rules = BTreeMap::new();
        for (name, listed) in by_chain(objects) {
            let chain = match &mut saved {
                Some(table) => table.chains.remove(name),
                None if listed.iter().all(|rule| is_of_iptables(rule)) => {
                    self.one_chain(name, notes).and_then(|mut table| table.chains.remove(name))
                }
                None => None,
            };

            // Only the position connects the two listings, and a program can add a rule between them.
            let Some(chain) = chain.filter(|chain| chain.rules.len() == listed.len()) else { continue };
            for (object, rule) in listed.into_iter().zip(chain.rules) {
                if is_of_iptables(object)
                    && let Some(handle) = object["handle"].as_u64()
                {
                    rules.insert(handle, Rule { handle: Some(handle), ..rule });
                }
            }
        }
        rules
    }

    fn one_chain(&self, chain: &str, notes: &mut BTreeSet<String>) -> Option<Table> {
        let rules = self.system.run(&self.program(), &["-t", self.table, "-S", chain], "").ok()?;

        self.parse(&Input::new(self.program(), format!("*{}\n{rules}COMMIT\n", self.table)), notes)
    }

    fn parse(&self, output: &Input, notes: &mut BTreeSet<String>) -> Option<Table> {
        let mut firewall = Firewall::default();
        iptables::read_output(self.system, output, self.family, self.program(), &mut firewall).ok()?;

        notes.append(&mut firewall.notes);
        firewall.tables.pop()
    }

    fn program(&self) -> String {
        format!("{}-nft", iptables::program(self.family))
    }
}

fn by_chain(objects: &[Value]) -> Objects<'_> {
    let mut chains = Objects::new();
    for rule in objects.iter().filter_map(|object| object.get("rule")) {
        chains.entry(rule["chain"].as_str().unwrap_or_default()).or_default().push(rule);
    }
    chains
}

/// Whether iptables can print the table completely, and write it back.
fn has_only_iptables(objects: &[Value]) -> bool {
    let is_known = |(kind, content): (&String, &Value)| match kind.as_str() {
        "metainfo" | "table" => true,
        "rule" => is_of_iptables(content),
        "chain" => {
            let name = content["name"].as_str().unwrap_or_default();
            let hook = content["hook"].as_str().map(str::to_uppercase);
            // In iptables, a built-in chain has the name of its hook, and no other chain has a hook.
            hook.as_deref() == Hook::parse(name).map(|_| name)
        }
        _ => false,
    };
    objects.iter().filter_map(Value::as_object).flatten().all(is_known)
}

/// Whether iptables has written a rule, or would have written the same. nft cannot write an extension, and iptables gives each of its
/// rules a counter.
fn is_of_iptables(rule: &Value) -> bool {
    let statements = rule["expr"].as_array().map_or(&[][..], Vec::as_slice);
    let has = |kind: &str| statements.iter().any(|statement| statement.get(kind).is_some());

    has("xt") || (has("counter") && statements.iter().all(is_plain))
}

/// Whether iptables can write this statement without an extension.
fn is_plain(statement: &Value) -> bool {
    let Some(test) = statement.get("match") else {
        let has_other_limit =
            statement["limit"]["inv"] == true || statement["limit"]["rate_unit"].is_string();
        return !has_other_limit && PLAIN_STATEMENTS.iter().any(|kind| statement.get(kind).is_some());
    };
    let payload = &test["left"]["payload"];
    let field = payload["field"].as_str().or(test["left"]["meta"]["key"].as_str()).unwrap_or_default();
    let is_port = field.ends_with("port");

    let has_one_value = match &test["right"] {
        Value::String(text) => !text.starts_with('@'),
        Value::Number(_) => true,
        other => other.get(if is_port { "range" } else { "prefix" }).is_some(),
    };
    let has_known_header = payload["protocol"].as_str().is_none_or(|header| {
        if is_port { ["tcp", "udp"].contains(&header) } else { ["ip", "ip6"].contains(&header) }
    });
    PLAIN_FIELDS.contains(&field)
        && has_known_header
        && has_one_value
        && (test["op"] == "==" || test["op"] == "!=")
}

/// Replaces the extensions that iptables has not printed by the translation in the text listing. If nft cannot read that text again,
/// the rules stay unknown.
fn translate_extensions(
    system: &dyn System,
    table: &str,
    listing: &mut Listing,
    printed: &BTreeMap<u64, Rule>,
) {
    let is_translated = |name: &Value| TRANSLATED_EXTENSIONS.split(' ').any(|known| name == known);
    let texts = nft::texts_by_handle(&listing.text);

    // Write a script that has the same chains, and the text of each rule that needs a translation.
    let mut script = vec![format!("add table {table}")];
    for chain in listing.objects.iter().filter_map(|object| object["chain"]["name"].as_str()) {
        script.push(format!("add chain {table} {chain}"));
    }

    let mut rules = Vec::new();
    for rule in listing.objects.iter_mut().filter_map(|object| object.get_mut("rule")) {
        let handle = rule["handle"].as_u64().unwrap_or_default();
        let statements = rule["expr"].as_array().into_iter().flatten();
        let names = Vec::from_iter(statements.filter_map(|statement| Some(&statement.get("xt")?["name"])));

        if !names.is_empty()
            && names.into_iter().all(is_translated)
            && !printed.contains_key(&handle)
            && let (Some(chain), Some(text)) = (rule["chain"].as_str(), texts.get(&handle))
        {
            script.push(format!("add rule {table} {chain} {text}"));
            rules.push(rule);
        }
    }
    if rules.is_empty() {
        return;
    }

    // When nft loads that text, it lists native statements in place of the extensions.
    let script = Vec::from_iter(script.into_iter().map(|text| Origin { text, ..Origin::default() }));
    let Ok(translated) = nft_script::load(system, &script) else { return };
    let translated = Vec::from_iter(translated.objects.iter().filter_map(|object| object.get("rule")));
    if translated.len() == rules.len() {
        for (rule, translation) in rules.into_iter().zip(translated) {
            rule["expr"] = translation["expr"].clone();
        }
    }
}

/// Replaces the rules that were read from nft with those that iptables has `printed`. One rule of nft can have become several, which all give
/// way to the one with the same handle.
fn replace_rules(rules: &mut Vec<Rule>, printed: &mut BTreeMap<u64, Rule>) {
    let parts = rules.chunk_by(|one, next| one.handle == next.handle);
    let replaced = parts.flat_map(|parts| match parts[0].handle.and_then(|handle| printed.remove(&handle)) {
        Some(rule) => vec![rule],
        None => parts.to_vec(),
    });

    *rules = replaced.collect();
}
