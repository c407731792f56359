//! Writes transactions as JSON for `nft -j -f -`.
//!
//! New members are written into the declaration of their set or map, also if it exists already: for an `add element`
//! command, nft would first list every interval set on the host.

use appliance_resources::packet::stage::HookPoint;
use nftables::schema::{Chain, FlushObject, NfCmd, NfListObject, Table};
use nftables::types::{NfChainPolicy, NfChainType, NfFamily, NfHook};
use serde_json::{Value, json};

use crate::nft::family::nfproto_name;
use crate::nft::rule_text::escape_interface;
use crate::nft::ruleset::{Element, Hook, SetKind};
use crate::nft::script::{set_flags, set_types, whole_seconds};
use crate::nft::transaction::Operation;
use crate::nft::{fingerprint, statement};

/// The JSON document for one transaction. `None` if JSON cannot express it, so that the caller must use `script`. One such case is a rate
/// limit for each source: nft 1.0.6 refuses the flag of its set in JSON, and older versions ignore the limit, so that the rule would drop
/// every packet.
pub fn document(table: &str, transaction: &[Operation]) -> Option<String> {
    let mut texts = Vec::new();
    // As a `Value`, a command needs twenty times the memory of its text, so there is only one at a time.
    for operation in transaction {
        texts.extend(commands(table, operation)?.iter().map(Value::to_string));
    }
    Some(format!(r#"{{"nftables":[{}]}}"#, texts.join(",")))
}

fn commands(table: &str, operation: &Operation) -> Option<Vec<Value>> {
    let object = |name: &str| json!({ "family": "inet", "table": table, "name": name });
    let delete = |kind: &str, name: &str| vec![json!({ "delete": { kind: object(name) } })];
    Some(match operation {
        Operation::AddSet { set, .. } if set.kind.is_dynamic() => return None,
        Operation::AddTable => vec![json!(NfCmd::Add(whole_table(table)))],
        Operation::DeleteTable => vec![json!(NfCmd::Delete(whole_table(table)))],
        Operation::AddSet { name, set } => {
            vec![add_set(object(name), set.kind, set.timed, members(set.kind, set.elements.iter()))]
        }
        Operation::DeleteSet { name } => delete("set", name),
        Operation::ChangeSet { name, kind, delta } => {
            let removed = members(*kind, &delta.removed);
            let remove = (!removed.is_empty()).then(|| delete_elements(object(name), removed));
            let added = members(*kind, &delta.added);
            let is_timed = false;
            let add = (!added.is_empty()).then(|| add_set(object(name), *kind, is_timed, added));
            remove.into_iter().chain(add).collect()
        }
        Operation::RefillSet { name, set } => vec![
            json!({ "flush": { "set": object(name) } }),
            add_set(object(name), set.kind, set.timed, members(set.kind, set.elements.iter())),
        ],
        Operation::FillTimedSet { name, kind, members: new, timeout } => {
            let seconds = whole_seconds(*timeout);
            let with_timeout = |member| json!({ "elem": { "val": member, "timeout": seconds } });
            let new = members(*kind, new.iter()).into_iter().map(with_timeout).collect();
            let is_timed = true;
            vec![json!({ "flush": { "set": object(name) } }), add_set(object(name), *kind, is_timed, new)]
        }
        Operation::AddMap { name } => vec![add_map(object(name))],
        Operation::DeleteMap { name } => delete("map", name),
        Operation::AddMapElement { map, interface, verdict } => {
            let mut command = add_map(object(map));
            command["add"]["map"]["elem"] =
                json!([[escape_interface(interface), statement::verdict_to_json(verdict)]]);
            vec![command]
        }
        Operation::DeleteMapElement { map, interface } => {
            vec![delete_elements(object(map), vec![escape_interface(interface).into()])]
        }
        Operation::AddChain { name, hook } => {
            vec![json!(NfCmd::Add(NfListObject::Chain(chain(table, name, hook.as_ref()))))]
        }
        Operation::FlushChain { name } => {
            vec![json!(NfCmd::Flush(FlushObject::Chain(chain(table, name, None))))]
        }
        Operation::DeleteChain { name } => {
            vec![json!(NfCmd::Delete(NfListObject::Chain(chain(table, name, None))))]
        }
        Operation::AddRule { chain, rule } => {
            let exprs: Vec<Value> = rule.exprs.iter().map(statement::to_json).collect::<Option<_>>()?;
            let comment = fingerprint::comment(rule);
            let rule = json!({ "family": "inet", "table": table, "chain": chain, "expr": exprs, "comment": comment });
            vec![json!({ "add": { "rule": rule } })]
        }
        Operation::DeleteForeignObject { kind, name } => delete(kind, name),
    })
}

fn whole_table(name: &str) -> NfListObject<'_> {
    NfListObject::Table(Table { family: NfFamily::INet, name: name.into(), handle: None })
}

fn chain<'a>(table: &'a str, name: &'a str, hook: Option<&Hook>) -> Chain<'a> {
    let chain = Chain { family: NfFamily::INet, table: table.into(), name: name.into(), ..Chain::default() };
    let Some(Hook { point, priority, is_nat }) = hook else { return chain };
    let hook = match point {
        HookPoint::Prerouting => NfHook::Prerouting,
        HookPoint::Input => NfHook::Input,
        HookPoint::Forward => NfHook::Forward,
        HookPoint::Output => NfHook::Output,
        HookPoint::Postrouting => NfHook::Postrouting,
    };
    let _type = Some(if *is_nat { NfChainType::NAT } else { NfChainType::Filter });

    Chain { _type, hook: Some(hook), prio: Some(*priority), policy: Some(NfChainPolicy::Accept), ..chain }
}

/// Declares a set. Its members are added to those that it has.
fn add_set(mut set: Value, kind: SetKind, timed: bool, members: Vec<Value>) -> Value {
    set["type"] = match set_types(kind) {
        [one] => json!(one),
        several => json!(several),
    };
    let flags = set_flags(kind, timed);
    if !flags.is_empty() {
        set["flags"] = json!(flags);
    }
    // nft refuses an empty list.
    if !members.is_empty() {
        set["elem"] = members.into();
    }
    json!({ "add": { "set": set } })
}

/// Declares a verdict map with interface names as keys.
fn add_map(mut map: Value) -> Value {
    map["type"] = "ifname".into();
    map["map"] = "verdict".into();
    json!({ "add": { "map": map } })
}

fn delete_elements(mut set: Value, elements: Vec<Value>) -> Value {
    set["elem"] = elements.into();
    json!({ "delete": { "element": set } })
}

fn members<'a>(kind: SetKind, elements: impl IntoIterator<Item = &'a Element>) -> Vec<Value> {
    elements.into_iter().map(|element| member(kind, element)).collect()
}

fn member(kind: SetKind, element: &Element) -> Value {
    match element {
        Element::Net(net) if kind.is_interval() && net.prefix_len() < net.max_prefix_len() => {
            json!({ "prefix": { "addr": net.network(), "len": net.prefix_len() } })
        }
        Element::Net(net) => json!(net.addr()),
        Element::AddressPort { address, protocol, port } => json!({ "concat": [address, protocol, port] }),
        Element::ProtocolPort { protocol, port } => json!({ "concat": [protocol, port] }),
        Element::Family(family) => json!(nfproto_name(*family)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::nft::ruleset::{Elements, Family, Set, Verdict};

    #[track_caller]
    fn check(operation: Operation, expected: Value) {
        assert_eq!(commands("t", &operation).unwrap(), [expected]);
    }

    #[test]
    fn set_without_members_has_no_member_list() {
        let set = Set::new(SetKind::Nets(Family::V4), Elements::new());
        let object = json!({ "family": "inet", "table": "t", "name": "s", "type": "ipv4_addr", "flags": ["interval"] });
        check(Operation::AddSet { name: "s".into(), set }, json!({ "add": { "set": object } }));
    }

    #[test]
    fn members_of_a_timed_set_always_have_a_timeout() {
        let members: Elements = [Element::Family(Family::V6)].into_iter().collect();
        for (timeout, seconds) in [(0, 1), (4_000, 4), (4_001, 5)] {
            let operation = Operation::FillTimedSet {
                name: "s".into(),
                kind: SetKind::Families,
                members: members.clone(),
                timeout: Duration::from_millis(timeout),
            };
            let object = json!({ "family": "inet", "table": "t", "name": "s", "type": "nf_proto", "flags": ["timeout"],
                                 "elem": [{ "elem": { "val": "ipv6", "timeout": seconds } }] });
            let flush = json!({ "flush": { "set": { "family": "inet", "table": "t", "name": "s" } } });
            assert_eq!(commands("t", &operation).unwrap(), [flush, json!({ "add": { "set": object } })]);
        }
    }

    #[test]
    fn star_in_an_interface_name_is_escaped() {
        let (map, interface) = ("m".to_owned(), "eth*".to_owned());
        let object = json!({ "family": "inet", "table": "t", "name": "m", "type": "ifname", "map": "verdict",
                             "elem": [["eth\\*", { "drop": null }]] });
        let operation = Operation::AddMapElement { map, interface, verdict: Verdict::Drop };
        check(operation, json!({ "add": { "map": object } }));
    }
}
