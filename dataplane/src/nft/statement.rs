//! Converts the expressions of a rule to JSON, with the types of the `nftables` crate.
//!
//! Version 0.6.3 of the crate has errors (github.com/namib-project/nftables-rs). The tests show those that matter here,
//! so that an upgrade finds the workarounds that are no longer needed:
//!
//! * `Operator::LT` and `Operator::GT` are swapped, and there is no `!`. Bit tests use `==` and `!=` instead.
//! * `meta time` is missing.
//! * `notrack` becomes a text instead of an object.
//! * Named verdict maps do not exist (issue 237), so `json` writes them without the crate.

use std::borrow::Cow;
use std::collections::HashSet;

use appliance_resources::expiry::Time;
use ipnet::IpNet;
use nftables::expr::{
    BinaryOperation, CT, Expression, Fib, FibFlag, FibResult, Meta, MetaKey, NamedExpression, Payload,
    PayloadField, Prefix, Range, SetItem,
};
use nftables::stmt::{self, Operator, Statement};
use nftables::types::RejectCode;
use serde_json::{Value, json};

use crate::nft::family::nfproto_name;
use crate::nft::rule_text::{self, address_key, icmp, port_key};
use crate::nft::ruleset::{
    DNS_QUEUE, Expr, Family, Op, PortRange, RateLimit, SAMPLE_BYTES, SAMPLE_GROUP, SEEN_REPLY, SEVERED,
    SEVERED_MASK, Side, Verdict,
};

/// One expression as nft's JSON. `None` if some supported version of nft does not accept it as JSON.
pub(crate) fn to_json(expr: &Expr) -> Option<Value> {
    // As a number, the time would be limited to 32 bits.
    let time = |op: &str, time: &Time| json!({"match": {"op": op, "left": {"meta": {"key": "time"}}, "right": time.0.to_string()}});
    match expr {
        Expr::Before(end) => Some(time("<", end)),
        Expr::NotBefore(start) => Some(time(">=", start)),
        _ => statement(expr).map(to_value),
    }
}

/// A verdict as nft's JSON.
pub(crate) fn verdict_to_json(verdict: &Verdict) -> Value {
    to_value(self::verdict(verdict))
}

fn to_value(statement: Statement<'_>) -> Value {
    // This can fail only for maps with keys that are no strings, and the crate has none.
    match serde_json::to_value(statement).unwrap_or(Value::Null) {
        Value::String(name) => json!({ name: null }),
        value => value,
    }
}

fn statement(expr: &Expr) -> Option<Statement<'static>> {
    Some(match expr {
        Expr::Before(_)
        | Expr::NotBefore(_)
        | Expr::OverLimit { .. }
        | Expr::Uncounted { .. }
        | Expr::RecordFamily { .. }
        | Expr::PayloadBegins(_)
        | Expr::UpdateSet { .. }
        | Expr::PacketSet { .. }
        | Expr::OriginalPort(_)
        | Expr::OriginalAddress(_)
        | Expr::Translated
        | Expr::ToIpsec
        | Expr::TranslateSource(_)
        | Expr::TranslateDestination { .. }
        | Expr::Masquerade
        | Expr::ClampMss
        | Expr::Hold => return None,
        Expr::Interface { side, name } => compare(interface_key(*side), Op::Eq, text(name)),
        Expr::OtherInterface { side, name } => compare(interface_key(*side), Op::NotEq, text(name)),
        Expr::HasInterface(Side::Source) => compare(meta(MetaKey::Iif), Op::NotEq, number(0_u32)),
        Expr::HasInterface(Side::Destination) => compare(meta(MetaKey::Oif), Op::NotEq, number(0_u32)),
        Expr::Dispatch { side, map } => Statement::VerdictMap(stmt::VerdictMap {
            key: interface_key(*side),
            data: text(format_args!("@{map}")),
        }),
        Expr::NfProto(family) => compare(meta(MetaKey::Nfproto), Op::Eq, text(nfproto_name(*family))),
        Expr::NfProtoSet { set } => compare(meta(MetaKey::Nfproto), Op::Eq, set_name(set)),
        Expr::L4Proto { op, protocol } => compare(meta(MetaKey::L4proto), *op, number(*protocol)),
        Expr::Address { side, op, net } => {
            compare(payload(address_key(Family::of(net), *side)), *op, self::net(net))
        }
        Expr::AddressSet { side, op, family, set } => {
            compare(payload(address_key(*family, *side)), *op, set_name(set))
        }
        Expr::Port { side, op, ports } => {
            let key = payload(port_key(*side));
            let key = if rule_text::needs_mask(*side, *op, ports) { and(key, number(u16::MAX)) } else { key };
            compare(key, *op, any_of(ports.iter().map(port_range)))
        }
        Expr::AddressPortSet { side, op, family, set } => {
            let (address, port) = (payload(address_key(*family, *side)), payload(port_key(*side)));
            compare(concat(vec![address, meta(MetaKey::L4proto), port]), *op, set_name(set))
        }
        Expr::ProtocolPortSet { side, set } => {
            let key = vec![meta(MetaKey::L4proto), payload(port_key(*side))];
            compare(concat(key), Op::Eq, set_name(set))
        }
        Expr::IcmpType { family, op, types } => {
            compare(field(icmp(*family), "type"), *op, any_of(types.iter().map(|kind| number(*kind))))
        }
        Expr::IcmpTypeCode { family, op, kind, code } => {
            let key = concat(vec![field(icmp(*family), "type"), field(icmp(*family), "code")]);
            compare(key, *op, set_of([concat(vec![number(*kind), number(*code)])]))
        }
        Expr::CtState(states) => Statement::Match(stmt::Match {
            left: ct("state"),
            right: Expression::List(states.iter().map(|state| text(rule_text::ct_state(*state))).collect()),
            op: Operator::IN,
        }),
        Expr::NotRouted => compare(field("ip6", "hoplimit"), Op::Eq, number(u8::MAX)),
        Expr::Priority(priority) => compare(
            meta(MetaKey::Priority),
            Op::Eq,
            Expression::String(rule_text::class_id(*priority).into()),
        ),
        // A bit is set if the result is not zero.
        Expr::Dnat => compare(and(ct("status"), text("dnat")), Op::NotEq, number(0_u32)),
        Expr::Severed => compare(and(ct("status"), number(SEVERED_MASK)), Op::Eq, number(SEVERED)),
        Expr::Established => {
            compare(and(ct("status"), number(SEEN_REPLY | SEVERED)), Op::Eq, number(SEEN_REPLY))
        }
        Expr::HasLabel(bit) => {
            Statement::Match(stmt::Match { left: ct("label"), right: number(*bit), op: Operator::IN })
        }
        Expr::SetLabel(bit) => Statement::Mangle(stmt::Mangle { key: ct("label"), value: number(*bit) }),
        Expr::ForeignSource => compare(address_type(FibFlag::Saddr), Op::NotEq, text("local")),
        Expr::OwnDestination => compare(address_type(FibFlag::Daddr), Op::Eq, text("local")),
        Expr::Reply => compare(ct("direction"), Op::Eq, text("reply")),
        Expr::FirstPacket => compare(and(ct("status"), text("confirmed")), Op::Eq, number(0_u32)),
        Expr::MarkSet(mask) => compare(and(meta(MetaKey::Mark), number(*mask)), Op::NotEq, number(0_u32)),
        Expr::MarkClear(mask) => compare(and(meta(MetaKey::Mark), number(*mask)), Op::Eq, number(0_u32)),
        Expr::SetMark { keep: 0, set } => {
            Statement::Mangle(stmt::Mangle { key: meta(MetaKey::Mark), value: number(*set) })
        }
        Expr::SetMark { keep, set } => Statement::Mangle(stmt::Mangle {
            key: meta(MetaKey::Mark),
            value: Expression::BinaryOperation(Box::new(BinaryOperation::OR(vec![
                and(meta(MetaKey::Mark), number(*keep)),
                number(*set),
            ]))),
        }),
        Expr::Limit(RateLimit { rate, per, burst }) => Statement::Limit(stmt::Limit {
            rate: *rate,
            rate_unit: None,
            per: Some(Cow::Borrowed(rule_text::per(*per))),
            burst: Some(*burst),
            burst_unit: None,
            inv: None,
        }),
        Expr::Log(prefix) => Statement::Log(Some(stmt::Log {
            prefix: Some(owned(prefix.as_str())),
            level: Some(stmt::LogLevel::Info),
            ..stmt::Log::new(None)
        })),
        Expr::Sample(prefix) => Statement::Log(Some(stmt::Log {
            prefix: Some(owned(prefix.as_str())),
            snaplen: Some(SAMPLE_BYTES),
            ..stmt::Log::new(Some(SAMPLE_GROUP.into()))
        })),
        Expr::Copy => Statement::Log(Some(stmt::Log::new(Some(DNS_QUEUE.into())))),
        Expr::Counter => Statement::Counter(stmt::Counter::Anonymous(None)),
        Expr::NoTrack => Statement::Notrack,
        Expr::TcpSyn => {
            let flags =
                Expression::BinaryOperation(Box::new(BinaryOperation::OR(vec![text("syn"), text("ack")])));
            compare(and(field("tcp", "flags"), flags), Op::Eq, text("syn"))
        }
        Expr::TcpAck => compare(and(field("tcp", "flags"), text("ack")), Op::NotEq, number(0_u32)),
        Expr::Trace => Statement::Mangle(stmt::Mangle { key: meta(MetaKey::Nftrace), value: number(1_u32) }),
        Expr::Reject => Statement::Reject(Some(stmt::Reject::new(
            Some(stmt::RejectType::ICMPX),
            Some(RejectCode::PortUnreach),
        ))),
        Expr::TcpReset => Statement::Reject(Some(stmt::Reject::new(Some(stmt::RejectType::TCPReset), None))),
        Expr::Verdict(verdict) => self::verdict(verdict),
    })
}

fn compare(left: Expression<'static>, op: Op, right: Expression<'static>) -> Statement<'static> {
    let op = match op {
        Op::Eq => Operator::EQ,
        Op::NotEq => Operator::NEQ,
    };
    Statement::Match(stmt::Match { left, right, op })
}

fn verdict(verdict: &Verdict) -> Statement<'static> {
    let target = |chain: &str| stmt::JumpTarget { target: owned(chain) };
    match verdict {
        Verdict::Accept => Statement::Accept(None),
        Verdict::Drop => Statement::Drop(None),
        Verdict::Return => Statement::Return(None),
        Verdict::Jump(chain) => Statement::Jump(target(chain)),
        Verdict::Goto(chain) => Statement::Goto(target(chain)),
    }
}

/// One value as itself, several as an anonymous set.
fn any_of(mut values: impl ExactSizeIterator<Item = Expression<'static>>) -> Expression<'static> {
    if values.len() == 1 {
        return values.next().unwrap_or(Expression::Number(0));
    }
    set_of(values)
}

fn set_of(values: impl IntoIterator<Item = Expression<'static>>) -> Expression<'static> {
    Expression::Named(NamedExpression::Set(values.into_iter().map(SetItem::Element).collect()))
}

fn and(left: Expression<'static>, right: Expression<'static>) -> Expression<'static> {
    Expression::BinaryOperation(Box::new(BinaryOperation::AND(left, right)))
}

fn meta(key: MetaKey) -> Expression<'static> {
    Expression::Named(NamedExpression::Meta(Meta { key }))
}

fn address_type(address: FibFlag) -> Expression<'static> {
    Expression::Named(NamedExpression::Fib(Fib { result: FibResult::Type, flags: HashSet::from([address]) }))
}

fn ct(key: &'static str) -> Expression<'static> {
    Expression::Named(NamedExpression::CT(CT { key: Cow::Borrowed(key), family: None, dir: None }))
}

/// A packet field as nft's text names it, for example `ip saddr`.
fn payload(name: &'static str) -> Expression<'static> {
    let (protocol, field) = name.split_once(' ').unwrap_or((name, ""));
    self::field(protocol, field)
}

fn field(protocol: &'static str, field: &'static str) -> Expression<'static> {
    let field = PayloadField { protocol: Cow::Borrowed(protocol), field: Cow::Borrowed(field) };
    Expression::Named(NamedExpression::Payload(Payload::PayloadField(field)))
}

fn interface_key(side: Side) -> Expression<'static> {
    match side {
        Side::Source => meta(MetaKey::Iifname),
        Side::Destination => meta(MetaKey::Oifname),
    }
}

fn net(net: &IpNet) -> Expression<'static> {
    if net.prefix_len() == net.max_prefix_len() {
        return text(net.addr());
    }
    let prefix = Prefix { addr: Box::new(text(net.network())), len: u32::from(net.prefix_len()) };
    Expression::Named(NamedExpression::Prefix(prefix))
}

fn port_range(range: &PortRange) -> Expression<'static> {
    if range.min == range.max {
        return number(range.min);
    }
    Expression::Range(Box::new(Range { range: [number(range.min), number(range.max)] }))
}

fn concat(fields: Vec<Expression<'static>>) -> Expression<'static> {
    Expression::Named(NamedExpression::Concat(fields))
}

fn set_name(set: &str) -> Expression<'static> {
    text(format_args!("@{set}"))
}

fn number(value: impl Into<u32>) -> Expression<'static> {
    Expression::Number(value.into())
}

fn text(value: impl ToString) -> Expression<'static> {
    Expression::String(Cow::Owned(value.to_string()))
}

fn owned(text: &str) -> Cow<'static, str> {
    Cow::Owned(text.to_owned())
}

#[cfg(test)]
mod tests {
    use nftables::schema::SetType;

    use super::*;
    use crate::nft::ruleset::CtState;

    #[track_caller]
    fn check(expr: Expr, expected: &str) {
        assert_eq!(to_json(&expr).unwrap().to_string(), expected);
    }

    #[test]
    fn bit_tests_compare_with_zero() {
        check(Expr::Dnat, r#"{"match":{"left":{"&":[{"ct":{"key":"status"}},"dnat"]},"right":0,"op":"!="}}"#);
        check(
            Expr::CtState(vec![CtState::Established, CtState::Related]),
            r#"{"match":{"left":{"ct":{"key":"state"}},"right":["established","related"],"op":"in"}}"#,
        );
    }

    #[test]
    fn several_ports_are_an_anonymous_set() {
        let ports = |ports: &[(u16, u16)]| Expr::Port {
            side: Side::Destination,
            op: Op::NotEq,
            ports: ports.iter().map(|(min, max)| PortRange { min: *min, max: *max }).collect(),
        };
        let key = r#"{"payload":{"protocol":"th","field":"dport"}}"#;
        check(ports(&[(80, 80)]), &format!(r#"{{"match":{{"left":{key},"right":80,"op":"!="}}}}"#));
        let set = r#"{"set":[22,{"range":[80,90]}]}"#;
        check(
            ports(&[(22, 22), (80, 90)]),
            &format!(r#"{{"match":{{"left":{key},"right":{set},"op":"!="}}}}"#),
        );
    }

    #[test]
    fn crate_has_no_named_verdict_maps() {
        let verdict = serde_json::from_str::<SetType>(r#""verdict""#);
        assert!(verdict.is_err(), "issue 237 is fixed: write maps with the crate");
    }

    #[test]
    fn crate_writes_notrack_as_a_text() {
        check(Expr::NoTrack, r#"{"notrack":null}"#);
        let written = serde_json::to_value(Statement::Notrack).unwrap();
        assert_eq!(written, "notrack", "changed in the crate: `to_value` needs no workaround");
    }

    #[test]
    fn only_the_operators_for_less_and_greater_are_wrong() {
        let operators = [Operator::EQ, Operator::NEQ, Operator::IN, Operator::LT, Operator::GT];
        let written = operators.map(|operator| serde_json::to_value(operator).unwrap());
        assert_eq!(written, ["==", "!=", "in", ">", "<"], "changed in the crate: update the comment above");
    }
}
