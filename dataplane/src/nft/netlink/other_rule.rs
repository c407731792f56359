//! Decodes a rule of another table, as far as it concerns drops. The numbers are those of `linux/netfilter/nf_tables.h`.

use appliance_host::netlink::wire::{Message, attribute, attributes, be32, be64, text};
use appliance_host::nf_tables::{RULE_CHAIN, RULE_EXPRESSIONS, docker_matches, has_drop};
use appliance_resources::network::docker::Match;

use crate::nft::netlink::counters::{COUNTER_PACKETS, VERDICT_CHAIN};
use crate::nft::netlink::handles::{EXPRESSION_DATA, EXPRESSION_NAME};
use crate::nft::netlink::{RULE_HANDLE, comment};

const LOOKUP_SET: u16 = 1;
const LOOKUP_RESULT_REGISTER: u16 = 3;
const LOOKUP_IS_INVERTED: u16 = 5;
const VERDICT_REGISTER: u32 = 0;
const CMP_OPERATOR: u16 = 2;
const EQUAL: u32 = 0;
/// The header, the offset and the length that `payload` loads.
const PAYLOAD_PLACE: [u16; 3] = [2, 3, 4];
const NETWORK_HEADER: u32 = 1;
const MATCH_NAME: u16 = 1;
const MATCH_DATA: u16 = 3;
const LIMIT_FLAGS: u16 = 5;
const LIMIT_OVER: u32 = 1;
/// The offset of the flags in `xt_set_info`, and two of their bits.
const IPSET_FLAGS: usize = 3;
const IPSET_INVERTED: u8 = 1;
const IPSET_SOURCE: u8 = 2;

/// A rule of another table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OtherRule {
    pub(crate) chain: String,
    pub(crate) handle: u64,
    pub(crate) comment: String,
    pub(crate) drops: bool,
    /// The chain to which it jumps or goes.
    pub(crate) target: Option<String>,
    /// The map from which it takes its verdict.
    pub(crate) verdict_map: Option<String>,
    /// Whether it counts exactly the packets that get its verdict.
    pub(crate) is_counted: bool,
    /// Whether it applies only to listed source addresses, or beyond a rate.
    pub(crate) picks_clients: bool,
    pub(crate) docker_matches: Vec<Match>,
}

impl OtherRule {
    pub(super) fn read(message: &Message<'_>) -> Option<OtherRule> {
        let encoded = message.attribute(RULE_EXPRESSIONS).unwrap_or_default();
        let all = expressions(message);
        let named =
            |wanted: &'static str| all.iter().filter(move |(name, _)| name == wanted).map(|(_, data)| *data);

        let iptables_comment = named("match").find(|data| match_name(data) == "comment");
        let iptables_comment = iptables_comment
            .and_then(|data| attribute(data, MATCH_DATA)?.split(|byte| *byte == 0).next().map(text));
        let target = named("immediate").find_map(|data| VERDICT_CHAIN.into_iter().try_fold(data, attribute));
        let map = named("lookup").find(|data| number(data, LOOKUP_RESULT_REGISTER) == Some(VERDICT_REGISTER));

        Some(OtherRule {
            chain: text(message.attribute(RULE_CHAIN)?),
            handle: be64(message.attribute(RULE_HANDLE)?)?,
            comment: comment(message).or(iptables_comment).unwrap_or_default(),
            drops: has_drop(encoded),
            target: target.map(text),
            verdict_map: map.and_then(|data| attribute(data, LOOKUP_SET)).map(text),
            is_counted: counted_packets(message).is_some(),
            picks_clients: picks_clients(&all),
            docker_matches: docker_matches::read(encoded),
        })
    }
}

/// The value of a counter that follows all conditions of the rule.
pub(super) fn counted_packets(rule: &Message<'_>) -> Option<u64> {
    let is_action = |name: &str| matches!(name, "immediate" | "reject" | "target" | "log");
    let (name, data) = expressions(rule).into_iter().rfind(|(name, _)| !is_action(name))?;

    if name == "counter" { be64(attribute(data, COUNTER_PACKETS)?) } else { None }
}

/// The name and the data of each expression.
fn expressions<'a>(rule: &Message<'a>) -> Vec<(String, &'a [u8])> {
    let read = |(_, expression)| {
        let data = attribute(expression, EXPRESSION_DATA).unwrap_or_default();
        Some((text(attribute(expression, EXPRESSION_NAME)?), data))
    };
    attributes(rule.attribute(RULE_EXPRESSIONS).unwrap_or_default()).filter_map(read).collect()
}

/// A network or a negated address does not count, because it can stand for all clients of a service.
fn picks_clients(expressions: &[(String, &[u8])]) -> bool {
    let mut has_source = false;
    let mut is_masked = false;

    expressions.iter().any(|(name, data)| match name.as_str() {
        "payload" => {
            has_source |= loads_source(data);
            is_masked = false;
            false
        }
        "bitwise" => {
            is_masked = true;
            false
        }
        "cmp" | "range" => {
            let is_single = name == "cmp" && !is_masked && number(data, CMP_OPERATOR) == Some(EQUAL);
            std::mem::take(&mut has_source) && is_single
        }
        "lookup" => std::mem::take(&mut has_source) && number(data, LOOKUP_IS_INVERTED) != Some(1),
        "dynset" => std::mem::take(&mut has_source),
        "limit" => number(data, LIMIT_FLAGS).is_some_and(|flags| flags & LIMIT_OVER != 0),
        "connlimit" => true,
        "match" => match match_name(data).as_str() {
            "set" => finds_source_in_ipset(data),
            name => matches!(name, "recent" | "hashlimit" | "connlimit"),
        },
        _ => false,
    })
}

fn finds_source_in_ipset(data: &[u8]) -> bool {
    let flags = attribute(data, MATCH_DATA).and_then(|info| info.get(IPSET_FLAGS));
    flags.is_some_and(|flags| flags & (IPSET_INVERTED | IPSET_SOURCE) == IPSET_SOURCE)
}

/// Whether it loads a whole source address of IPv4 or IPv6.
fn loads_source(payload: &[u8]) -> bool {
    let place = PAYLOAD_PLACE.map(|kind| number(payload, kind).unwrap_or(0));
    matches!(place, [NETWORK_HEADER, 12, 4] | [NETWORK_HEADER, 8, 16])
}

/// The name of an extension of iptables.
fn match_name(data: &[u8]) -> String {
    attribute(data, MATCH_NAME).map(text).unwrap_or_default()
}

fn number(data: &[u8], kind: u16) -> Option<u32> {
    attribute(data, kind).and_then(be32)
}
