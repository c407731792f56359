//! Parses nft's JSON listing of the table. Used where netlink cannot list it.
//!
//! The types of the `nftables` crate cannot parse every table, for example none with a named verdict map. Here, an
//! object that cannot be parsed is known to exist but has unknown content, so it is written again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::nft::actual::{Actual, ActualHook, ActualRule, ActualSet};
use crate::nft::family::{nfproto_name, nfproto_number};
use crate::nft::fingerprint::Fingerprint;
use crate::nft::ruleset::{
    DEFAULT_DYNAMIC_SIZE, DNS, Element, Elements, Family, Hook, HookPoint, Set, SetKind, Verdict, VerdictMap,
};
use crate::nft::script;

/// All kinds of sets.
const KINDS: [SetKind; 8] = [
    SetKind::Addresses(Family::V4),
    SetKind::Addresses(Family::V6),
    SetKind::Nets(Family::V4),
    SetKind::Nets(Family::V6),
    SetKind::AddressPorts(Family::V4),
    SetKind::AddressPorts(Family::V6),
    SetKind::ProtocolPorts,
    SetKind::Families,
];
const HOOKS: [HookPoint; 5] =
    [HookPoint::Prerouting, HookPoint::Input, HookPoint::Forward, HookPoint::Output, HookPoint::Postrouting];

/// The text is not a listing.
#[derive(Debug, thiserror::Error)]
#[error("cannot parse nft's listing: {0}")]
pub struct ListingError(String);

#[derive(Deserialize)]
struct Listing {
    /// Each object under the name of its kind.
    nftables: Vec<BTreeMap<String, Object>>,
}

/// One object of the listing. Members and expressions are most of a listing, and as `Value`s they would need twenty times the memory of
/// their text. So members have a compact type, and expressions are skipped.
#[derive(Deserialize)]
struct Object {
    #[serde(default)]
    elem: Vec<Member>,
    #[serde(default, rename = "expr")]
    _expr: IgnoredAny,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(from = "Value")]
enum Member {
    Address(IpAddr),
    Prefix(IpNet),
    Other(Box<Value>),
}

impl From<Value> for Member {
    fn from(value: Value) -> Member {
        let address = |value: &Value| value.as_str()?.parse().ok();
        let prefix = |prefix: &Value| {
            IpNet::new(address(&prefix["addr"])?, prefix["len"].as_u64()?.try_into().ok()?).ok()
        };
        // nft before 1.0.6 lists the prefix at the end of the address space as a range.
        let range = |range: &Value| {
            let (first, last) = (address(&range[0])?, address(&range[1])?);
            let mut prefixes = (0..=128).filter_map(|length| IpNet::new(first, length).ok());
            prefixes.find(|net| (net.network(), net.broadcast()) == (first, last))
        };
        let net = || prefix(&value["prefix"]).or_else(|| range(&value["range"]));
        let known = address(&value).map(Member::Address).or_else(|| net().map(Member::Prefix));
        known.unwrap_or_else(|| Member::Other(Box::new(value)))
    }
}

impl Member {
    fn other(&self) -> Option<&Value> {
        match self {
            Member::Other(value) => Some(value),
            Member::Address(_) | Member::Prefix(_) => None,
        }
    }
}

/// Parses `text`, a listing with `table`. Other tables are ignored.
pub fn parse(table: &str, text: &str) -> Result<Actual, ListingError> {
    let listing: Listing = serde_json::from_str(text).map_err(|error| ListingError(error.to_string()))?;
    let mut actual = Actual::default();
    for (kind, object) in listing.nftables.into_iter().flatten() {
        let table_field = if kind == "table" { "name" } else { "table" };
        if object.fields.get(table_field).is_some_and(|name| name == table) {
            read(&mut actual, &kind, &object);
        }
    }
    Ok(actual)
}

fn read(actual: &mut Actual, kind: &str, Object { fields, elem, .. }: &Object) {
    let text = |field: &str| fields.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    match kind {
        "table" => actual.table = true,
        "chain" => {
            actual.chains.entry(text("name")).or_default().hook = hook(fields);
        }
        "rule" => actual.chains.entry(text("chain")).or_default().rules.push(rule(fields)),
        "set" => {
            actual.sets.insert(text("name"), set(fields, elem));
        }
        "map" => {
            actual.maps.insert(text("name"), map(fields, elem));
        }
        other => {
            actual.foreign_objects.insert((other.to_owned(), text("name")));
        }
    }
}

fn hook(fields: &Map<String, Value>) -> ActualHook {
    let text = |field: &str| fields.get(field).and_then(Value::as_str);
    let Some(point) = text("hook") else { return ActualHook::None };
    let point = HOOKS.into_iter().find(|known| script::hook_point(*known) == point);
    let priority =
        fields.get("prio").and_then(Value::as_i64).and_then(|priority| i32::try_from(priority).ok());
    let could_be_ours = text("policy") == Some("accept") && !fields.contains_key("dev");
    match (point, priority) {
        (Some(point), Some(priority)) if could_be_ours => {
            Hook::of_type(text("type").unwrap_or_default(), point, priority)
                .map_or(ActualHook::Unknown, ActualHook::Known)
        }
        _ => ActualHook::Unknown,
    }
}

fn rule(fields: &Map<String, Value>) -> ActualRule {
    let fingerprint = fields.get("comment").and_then(Value::as_str).and_then(Fingerprint::parse);
    match (fingerprint, fields.get("handle").and_then(Value::as_u64)) {
        (Some(fingerprint), Some(handle)) => ActualRule::Listed { fingerprint, handle },
        _ => ActualRule::Unknown,
    }
}

fn set(fields: &Map<String, Value>, members: &[Member]) -> ActualSet {
    if let Some(kind) = dynamic_kind(fields) {
        return ActualSet::Known(Set::timed(kind));
    }
    let Some(empty) = empty_set(fields) else { return ActualSet::Unknown };
    let members = members.iter().map(|member| {
        if !empty.timed {
            return element(empty.kind, member);
        }
        // A member without a timeout does not belong into a timed set.
        let timed = member.other()?.get("elem").filter(|it| it.get("timeout").is_some())?;
        element(empty.kind, &timed.get("val")?.clone().into())
    });
    match members.collect::<Option<Elements>>() {
        Some(elements) => ActualSet::Known(Set { elements, ..empty }),
        None => ActualSet::Unreadable(empty),
    }
}

/// The kind of a set that the kernel fills. nft 1.0.6 does not list its flag `dynamic`, so the size identifies it.
fn dynamic_kind(fields: &Map<String, Value>) -> Option<SetKind> {
    if !list(fields, "flags").iter().any(|flag| *flag == "timeout") {
        return None;
    }
    let size = match fields.get("size") {
        Some(size) => usize::try_from(size.as_u64()?).ok()?,
        // Such a set has no size until a rule adds members to it.
        None if fields.get("name")?.as_str()?.starts_with(DNS) => DEFAULT_DYNAMIC_SIZE,
        None => return None,
    };
    let types = key_types(fields)?;
    let of_addresses =
        Family::ALL.into_iter().flat_map(|family| [SetKind::Sources(family), SetKind::Learned(family)]);
    of_addresses
        .chain([SetKind::RecordedFamilies])
        .chain(SetKind::of_packets())
        .find(|kind| kind.dynamic_size() == Some(size) && script::set_types(*kind) == types)
}

fn key_types(fields: &Map<String, Value>) -> Option<Vec<&str>> {
    match fields.get("type")? {
        Value::String(one) => Some(vec![one]),
        Value::Array(several) => Some(several.iter().filter_map(Value::as_str).collect()),
        _ => None,
    }
}

/// The set without its members; `None` if this program never creates such a set.
fn empty_set(fields: &Map<String, Value>) -> Option<Set> {
    let known = ["family", "name", "table", "type", "handle", "flags"];
    if fields.keys().any(|field| !known.contains(&&field[..])) {
        // This program never creates sets with a timeout for all members, a size or a comment.
        return None;
    }
    let types = key_types(fields)?;
    let flags: BTreeSet<&str> = list(fields, "flags").into_iter().filter_map(Value::as_str).collect();
    let timed = flags.contains("timeout");
    let is_same = |kind: &SetKind| {
        script::set_types(*kind) == types && flags == script::set_flags(*kind, timed).into_iter().collect()
    };
    let kind = KINDS.into_iter().find(is_same)?;
    Some(Set { timed, ..Set::new(kind, Elements::new()) })
}

/// A list. nft writes a list with one value as this value.
fn list<'a>(fields: &'a Map<String, Value>, field: &str) -> Vec<&'a Value> {
    match fields.get(field) {
        None => Vec::new(),
        Some(Value::Array(values)) => values.iter().collect(),
        Some(value) => vec![value],
    }
}

fn element(kind: SetKind, member: &Member) -> Option<Element> {
    match (kind, member) {
        (SetKind::Families, Member::Other(member)) => {
            let is_family =
                |family: &Family| **member == nfproto_name(*family) || **member == nfproto_number(*family);
            Family::ALL.into_iter().find(is_family).map(Element::Family)
        }
        (SetKind::Addresses(_) | SetKind::Nets(_), Member::Address(address)) => {
            Some(Element::address(*address))
        }
        (SetKind::Nets(_), Member::Prefix(net)) => Some(Element::Net(*net)),
        (SetKind::AddressPorts(_) | SetKind::ProtocolPorts, Member::Other(member)) => {
            concat(kind, member.get("concat")?.as_array()?)
        }
        _ => None,
    }
}

fn concat(kind: SetKind, fields: &[Value]) -> Option<Element> {
    let (address, rest) = match kind {
        SetKind::AddressPorts(_) => (Some(fields.first()?.as_str()?.parse().ok()?), fields.get(1..)?),
        _ => (None, fields),
    };
    let [protocol, port] = rest else { return None };
    let (protocol, port) = (u8::try_from(protocol.as_u64()?).ok()?, u16::try_from(port.as_u64()?).ok()?);
    Some(match address {
        Some(address) => Element::AddressPort { address, protocol, port },
        None => Element::ProtocolPort { protocol, port },
    })
}

fn map(fields: &Map<String, Value>, members: &[Member]) -> Option<VerdictMap> {
    // This program never creates maps with a timeout, a size or flags.
    let known = ["family", "name", "table", "type", "handle", "map"];
    let plain = fields.keys().all(|field| known.contains(&&field[..]));
    if !plain || fields.get("type")? != "ifname" || fields.get("map")? != "verdict" {
        return None;
    }
    let pair = |entry: &Member| {
        let [key, to] = &entry.other()?.as_array()?[..] else { return None };
        Some((unescape_interface(key.as_str()?), verdict(to)?))
    };
    members.iter().map(pair).collect()
}

fn verdict(value: &Value) -> Option<Verdict> {
    let (word, target) = value.as_object()?.iter().next()?;
    let chain = || Some(target.get("target")?.as_str()?.to_owned());
    match &word[..] {
        "accept" => Some(Verdict::Accept),
        "drop" => Some(Verdict::Drop),
        "return" => Some(Verdict::Return),
        "jump" => Some(Verdict::Jump(chain()?)),
        "goto" => Some(Verdict::Goto(chain()?)),
        _ => None,
    }
}

/// Removes the backslash that nft writes before a `*` at the end of a name.
fn unescape_interface(name: &str) -> String {
    match name.strip_suffix("\\*") {
        Some(prefix) => format!("{prefix}*"),
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = r#"{"nftables": [
        {"metainfo": {"version": "1.0.6", "json_schema_version": 1}},
        {"table": {"family": "inet", "name": "t", "handle": 1}},
        {"map": {"family": "inet", "name": "m", "table": "t", "type": "ifname", "handle": 4, "map": "verdict",
                 "elem": [["eth0", {"goto": {"target": "c"}}]]}},
        {"map": {"family": "inet", "name": "strange", "table": "t", "type": "ifname", "handle": 4, "map": "mark"}},
        {"set": {"family": "inet", "name": "nets", "table": "t", "type": "ipv4_addr", "handle": 5, "flags": ["interval"],
                 "elem": [{"prefix": {"addr": "10.0.0.0", "len": 8}}, "192.168.1.1"]}},
        {"set": {"family": "inet", "name": "ranged", "table": "t", "type": "ipv4_addr", "handle": 5,
                 "flags": ["interval"], "elem": [{"range": ["10.0.0.1", "10.0.0.5"]}]}},
        {"set": {"family": "inet", "name": "timed", "table": "t", "type": "ipv4_addr", "handle": 5, "timeout": 60}},
        {"set": {"family": "inet", "name": "filled", "table": "t", "type": "nf_proto", "handle": 5, "flags": ["timeout"],
                 "elem": [{"elem": {"val": 2, "timeout": 65, "expires": 60}}]}},
        {"set": {"family": "inet", "name": "lasting", "table": "t", "type": "nf_proto", "handle": 5, "flags": ["timeout"],
                 "elem": [{"elem": {"val": 2, "timeout": 65, "expires": 60}}, "ipv6"]}},
        {"set": {"family": "inet", "name": "np", "table": "t", "type": ["ipv4_addr", "inet_proto", "inet_service"],
                 "handle": 7, "elem": [{"concat": ["10.0.0.1", 6, 80]}]}},
        {"counter": {"family": "inet", "name": "stray", "table": "t", "handle": 9, "packets": 0, "bytes": 0}},
        {"chain": {"family": "inet", "table": "t", "name": "c", "handle": 1}},
        {"chain": {"family": "inet", "table": "t", "name": "b", "handle": 2, "type": "filter", "hook": "input",
                   "prio": -5, "policy": "accept"}},
        {"chain": {"family": "inet", "table": "t", "name": "d", "handle": 2, "type": "filter", "hook": "input",
                   "prio": -5, "policy": "drop"}},
        {"rule": {"family": "inet", "table": "t", "chain": "c", "handle": 9, "comment": "0123456789abcdef label",
                  "expr": [{"drop": null}]}},
        {"rule": {"family": "inet", "table": "t", "chain": "c", "handle": 10, "expr": [{"drop": null}]}},
        {"rule": {"family": "inet", "table": "other", "chain": "c", "handle": 10, "expr": [{"drop": null}]}}]}"#;

    #[test]
    fn range_that_is_a_prefix_is_read_as_one() {
        let read = |first, last| match Member::from(serde_json::json!({"range": [first, last]})) {
            Member::Prefix(net) => Some(net.to_string()),
            Member::Address(_) | Member::Other(_) => None,
        };
        assert_eq!(read("240.0.0.0", "255.255.255.255").as_deref(), Some("240.0.0.0/4"));
        assert_eq!(read("ff00::", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff").as_deref(), Some("ff00::/8"));
        assert_eq!(read("10.0.0.1", "10.0.0.3"), None);
    }

    #[test]
    fn objects_that_cannot_be_parsed_are_unknown() {
        let actual = parse("t", LISTING).unwrap();
        assert!(actual.table);
        let elements =
            ["10.0.0.0/8", "192.168.1.1/32"].iter().map(|net| Element::Net(net.parse().unwrap())).collect();
        let nets = Set::new(SetKind::Nets(Family::V4), elements);
        assert_eq!(actual.sets["nets"], ActualSet::Known(nets));
        assert_eq!(
            actual.sets["ranged"],
            ActualSet::Unreadable(Set::new(SetKind::Nets(Family::V4), Elements::new()))
        );
        assert_eq!(actual.sets["timed"], ActualSet::Unknown);
        let timed = Set::timed(SetKind::Families);
        let elements = [Element::Family(Family::V4)].into_iter().collect();
        assert_eq!(actual.sets["filled"], ActualSet::Known(Set { elements, ..timed.clone() }));
        assert_eq!(actual.sets["lasting"], ActualSet::Unreadable(timed), "a member without a timeout");
        assert!(matches!(&actual.sets["np"], ActualSet::Known(set) if set.elements.len() == 1));
        assert_eq!(actual.maps["m"], Some([("eth0".to_owned(), Verdict::Goto("c".to_owned()))].into()));
        assert_eq!(actual.maps["strange"], None);
        assert_eq!(actual.foreign_objects, [("counter".to_owned(), "stray".to_owned())].into());
        let hook = Hook::filter(HookPoint::Input, -5);
        assert_eq!(actual.chains["b"].hook, ActualHook::Known(hook));
        assert_eq!(actual.chains["d"].hook, ActualHook::Unknown);
        let fingerprint = Fingerprint::parse("0123456789abcdef").unwrap();
        assert_eq!(
            actual.chains["c"].rules,
            [ActualRule::Listed { fingerprint, handle: 9 }, ActualRule::Unknown]
        );
    }

    #[test]
    fn other_text_is_an_error() {
        for text in ["", "{}", "[]", r#"{"nftables": 1}"#, "Error: no such file"] {
            assert!(parse("t", text).is_err(), "{text}");
        }
    }
}
