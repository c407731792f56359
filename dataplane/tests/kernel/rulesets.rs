//! Rulesets for tests: one with every expression, and random ones.

use appliance_dataplane::nft::{
    Chain, CtState, Element, Elements, Expr, Family, Hook, HookPoint, KeyUse, LogPrefix, Op, PacketKey, Per,
    PortRange, RateLimit, Rule, Ruleset, Set, SetKind, SetUpdate, Side, Verdict, VerdictMap,
};
use appliance_resources::expiry::Time;
use ipnet::IpNet;
use proptest::prelude::*;

pub(crate) const TABLE: &str = "appliance";

pub(crate) fn nets(family: Family, nets: &[&str]) -> Set {
    set(SetKind::Nets(family), nets.iter().map(|net| Element::Net(net.parse().unwrap())))
}

pub(crate) fn set(kind: SetKind, elements: impl IntoIterator<Item = Element>) -> Set {
    Set::new(kind, elements.into_iter().collect::<Elements>())
}

/// One set of every kind, by name.
fn sets() -> Vec<(&'static str, Set)> {
    let named_port =
        |address: &str| Element::AddressPort { address: address.parse().unwrap(), protocol: 6, port: 80 };
    vec![
        ("addresses4", set(SetKind::Addresses(Family::V4), [Element::address([10, 0, 0, 1].into())])),
        ("addresses6", set(SetKind::Addresses(Family::V6), [Element::Net("fd00::1/128".parse().unwrap())])),
        (
            "nets4",
            nets(Family::V4, &["0.0.0.0/8", "10.0.0.0/25", "10.0.0.128/25", "192.0.2.1/32", "255.0.0.0/8"]),
        ),
        ("nets6", nets(Family::V6, &["fd00::/64", "fd00:0:0:1::/64", "2001:db8::1/128", "ff00::/8"])),
        ("ports4", set(SetKind::AddressPorts(Family::V4), [named_port("10.0.0.1")])),
        ("ports6", set(SetKind::AddressPorts(Family::V6), [named_port("fd00::1")])),
        ("failsafes", set(SetKind::ProtocolPorts, [(6, 22), (17, 68), (132, 7)].map(protocol_port))),
        ("families", set(SetKind::Families, Family::ALL.map(Element::Family))),
        ("timed", Set::timed(SetKind::Families)),
        ("recorded", Set::timed(SetKind::RecordedFamilies)),
        ("sources4", Set::timed(SetKind::Sources(Family::V4))),
        ("sources6", Set::timed(SetKind::Sources(Family::V6))),
        ("dns/learned4", Set::timed(SetKind::Learned(Family::V4))),
        ("dns/learned6", Set::timed(SetKind::Learned(Family::V6))),
        ("dns/unused", Set::timed(SetKind::Learned(Family::V4))),
        ("attempts", Set::timed(SetKind::Packets(Family::V4, PacketKey::ClientAndServer))),
        ("clients", Set::timed(SetKind::Packets(Family::V4, PacketKey::Client))),
        ("translations", Set::timed(SetKind::Packets(Family::V6, PacketKey::Translation))),
        ("empty", nets(Family::V4, &[])),
    ]
}

fn protocol_port((protocol, port): (u8, u16)) -> Element {
    Element::ProtocolPort { protocol, port }
}

/// One rule for every expression.
pub(crate) fn every_expression() -> Vec<Vec<Expr>> {
    let ports =
        |list: &[(u16, u16)]| list.iter().map(|(min, max)| PortRange { min: *min, max: *max }).collect();
    let mut rules = Vec::new();
    for op in [Op::Eq, Op::NotEq] {
        for side in [Side::Source, Side::Destination] {
            for list in [ports(&[(80, 80)]), ports(&[(80, 90)]), ports(&[(22, 22), (80, 90), (95, 100)])] {
                rules.push(vec![tcp(), Expr::Port { side, op, ports: list }]);
            }
            for (family, nets, set, named) in [
                (Family::V4, ["10.0.0.0/8", "192.0.2.1/32"], "nets4", "ports4"),
                (Family::V6, ["fd00::/8", "2001:db8::1/128"], "nets6", "ports6"),
            ] {
                let family_first = Expr::NfProto(family);
                for net in nets {
                    let net: IpNet = net.parse().unwrap();
                    rules.push(vec![family_first.clone(), Expr::Address { side, op, net }]);
                }
                rules
                    .push(vec![family_first.clone(), Expr::AddressSet { side, op, family, set: set.into() }]);
                rules.push(vec![family_first, Expr::AddressPortSet { side, op, family, set: named.into() }]);
            }
        }
        for family in Family::ALL {
            rules.push(vec![Expr::IcmpType { family, op, types: vec![1] }]);
            rules.push(vec![Expr::IcmpType { family, op, types: vec![1, 3, 200] }]);
            rules.push(vec![Expr::IcmpTypeCode { family, op, kind: 3, code: 1 }]);
        }
        rules.push(vec![Expr::L4Proto { op, protocol: 6 }]);
    }
    for (min, max) in [(80, 80), (80, 90)] {
        rules.push(vec![tcp(), Expr::OriginalPort(PortRange { min, max })]);
    }
    for (address, port) in
        [("", Some(80)), ("10.0.0.5", None), ("10.0.0.5", Some(80)), ("fd00::5", None), ("fd00::5", Some(80))]
    {
        rules.push(vec![tcp(), Expr::TranslateDestination { address: address.parse().ok(), port }]);
    }
    rules.extend(every_statement().into_iter().map(|expr| vec![expr]));
    rules
}

fn tcp() -> Expr {
    Expr::L4Proto { op: Op::Eq, protocol: 6 }
}

fn every_statement() -> Vec<Expr> {
    let states = [CtState::Invalid, CtState::Established, CtState::Related];
    let mut statements = vec![
        Expr::ProtocolPortSet { side: Side::Source, set: "failsafes".into() },
        Expr::ProtocolPortSet { side: Side::Destination, set: "failsafes".into() },
        Expr::NfProtoSet { set: "timed".into() },
        Expr::NoTrack,
        Expr::TcpSyn,
        Expr::Trace,
        Expr::MarkSet(0x1000_0000),
        Expr::Dnat,
        Expr::Severed,
        Expr::Established,
        Expr::HasInterface(Side::Source),
        Expr::HasInterface(Side::Destination),
        Expr::HasLabel(97),
        Expr::SetLabel(97),
        Expr::ForeignSource,
        Expr::OwnDestination,
        Expr::ClampMss,
        Expr::Masquerade,
        Expr::TranslateSource([192, 0, 2, 1].into()),
        Expr::TranslateSource([0xfd00, 0, 0, 0, 0, 0, 0, 1].into()),
        Expr::OriginalAddress("192.0.2.1/32".parse().unwrap()),
        Expr::OriginalAddress("192.0.2.8/29".parse().unwrap()),
        Expr::OriginalAddress("fd00::1/128".parse().unwrap()),
        Expr::OriginalAddress("fd00::/64".parse().unwrap()),
        Expr::Translated,
        Expr::ToIpsec,
        Expr::TcpAck,
        Expr::OtherInterface { side: Side::Source, name: "eth0".to_owned() },
        Expr::Reply,
        Expr::FirstPacket,
        Expr::Priority(0x6170_0010),
        Expr::NotRouted,
        Expr::Before(Time(7_000_000_000)),
        Expr::NotBefore(Time(1_800_000_000)),
        Expr::MarkClear(0x1000_0000),
        Expr::Dispatch { side: Side::Source, map: "in".into() },
        Expr::Dispatch { side: Side::Destination, map: "in".into() },
        Expr::CtState(states.to_vec()),
        Expr::SetMark { keep: 0x0000_ffff, set: 0x1000_0000 },
        Expr::SetMark { keep: 0xefff_ffff, set: 0 },
        Expr::SetMark { keep: u32::MAX, set: 0x2000_0000 },
        Expr::SetMark { keep: 0, set: 0xfedc_ba98 },
        Expr::Sample(LogPrefix::new("denied")),
        Expr::PayloadBegins([0xff; 8].into()),
        Expr::PayloadBegins([0].into()),
        Expr::UpdateSet { set: "dns/learned4".into(), addresses: Some(Family::V4), update: SetUpdate::Add },
        Expr::UpdateSet {
            set: "dns/learned6".into(),
            addresses: Some(Family::V6),
            update: SetUpdate::Delete,
        },
        Expr::UpdateSet { set: "recorded".into(), addresses: None, update: SetUpdate::Renew(2) },
        Expr::Copy,
        Expr::Counter,
        Expr::Reject,
        Expr::TcpReset,
        Expr::accept(),
        Expr::drop(),
        Expr::ret(),
        Expr::jump("target"),
        Expr::goto("target"),
    ];
    statements.extend(states.map(|state| Expr::CtState(vec![state])));
    for (side, name) in [(Side::Source, "eth0"), (Side::Destination, "eth0"), (Side::Source, "cali*")] {
        statements.push(Expr::Interface { side, name: name.into() });
    }
    for (family, set, limit) in
        [(Family::V4, "sources4", "6/30s"), (Family::V6, "sources6", "10000/17h per /64")]
    {
        statements.push(Expr::Uncounted { family, set: set.into(), limit: limit.parse().unwrap() });
        statements.push(Expr::RecordFamily { set: "recorded".into(), seconds: 600 });
        statements.push(Expr::OverLimit { family, set: set.into(), limit: limit.parse().unwrap() });
    }
    for usage in [KeyUse::Find, KeyUse::Renew(2), KeyUse::Delete, KeyUse::OverRate(5)] {
        statements.push(Expr::PacketSet {
            set: "attempts".into(),
            family: Family::V4,
            key: PacketKey::ClientAndServer,
            usage,
        });
    }
    let prefix = LogPrefix::new("a $prefix: {with} 'signs', \"quotes\" and ünïcode");
    statements.push(Expr::Log(prefix));
    let per = [Per::Second, Per::Minute, Per::Hour, Per::Day];
    statements.extend(per.map(|per| Expr::Limit(RateLimit { rate: 10, per, burst: 5 })));
    statements
}

/// The name of a variant. A new variant does not compile until it has a name here; add it to `every_expression` as
/// well.
pub(crate) fn name_every_variant(expr: &Expr) -> &'static str {
    match expr {
        Expr::Interface { .. } => "interface",
        Expr::Dispatch { .. } => "dispatch",
        Expr::NfProto(_) => "nfproto",
        Expr::NfProtoSet { .. } => "nfproto set",
        Expr::L4Proto { .. } => "l4proto",
        Expr::Address { .. } => "address",
        Expr::AddressSet { .. } => "address set",
        Expr::Port { .. } => "port",
        Expr::AddressPortSet { .. } => "address port set",
        Expr::ProtocolPortSet { .. } => "protocol port set",
        Expr::IcmpType { .. } => "icmp type",
        Expr::IcmpTypeCode { .. } => "icmp type and code",
        Expr::CtState(_) => "ct state",
        Expr::Dnat => "dnat",
        Expr::Severed => "severed",
        Expr::Established => "established",
        Expr::HasInterface(_) => "has interface",
        Expr::HasLabel(_) => "has label",
        Expr::SetLabel(_) => "set label",
        Expr::ForeignSource => "foreign source",
        Expr::OwnDestination => "own destination",
        Expr::OriginalPort(_) => "original port",
        Expr::TranslateDestination { .. } => "translate destination",
        Expr::Masquerade => "masquerade",
        Expr::TranslateSource(_) => "translate source",
        Expr::OriginalAddress(_) => "original address",
        Expr::Translated => "translated",
        Expr::ToIpsec => "to ipsec",
        Expr::TcpAck => "tcp ack",
        Expr::OtherInterface { .. } => "other interface",
        Expr::ClampMss => "clamp mss",
        Expr::Reply => "reply",
        Expr::NotRouted => "not routed",
        Expr::Priority(_) => "priority",
        Expr::FirstPacket => "first packet",
        Expr::Before(_) => "before",
        Expr::NotBefore(_) => "not before",
        Expr::OverLimit { .. } => "over limit",
        Expr::Uncounted { .. } => "uncounted",
        Expr::RecordFamily { .. } => "record family",
        Expr::PayloadBegins(_) => "payload begins",
        Expr::UpdateSet { .. } => "update set",
        Expr::PacketSet { .. } => "packet set",
        Expr::Copy => "copy",
        Expr::Hold => panic!("nft does not write this rule; the end-to-end tests of DNS names have it"),
        Expr::NoTrack => "notrack",
        Expr::TcpSyn => "tcp syn",
        Expr::Trace => "trace",
        Expr::MarkSet(_) => "mark set",
        Expr::MarkClear(_) => "mark clear",
        Expr::SetMark { .. } => "set mark",
        Expr::Limit(_) => "limit",
        Expr::Log(_) => "log",
        Expr::Sample(_) => "sample",
        Expr::Counter => "counter",
        Expr::Reject => "reject",
        Expr::TcpReset => "tcp reset",
        Expr::Verdict(_) => "verdict",
    }
}

/// The number of variants above.
pub(crate) const VARIANTS: usize = 57;

/// A table with every kind of object.
pub(crate) fn everything() -> Ruleset {
    let mut wanted = Ruleset::new(TABLE);
    wanted.sets = sets().into_iter().map(|(name, set)| (name.to_owned(), set)).collect();
    let verdicts = [
        ("eth0", Verdict::Goto("target".into())),
        ("eth1.100", Verdict::Jump("target".into())),
        ("a", Verdict::Accept),
        ("b", Verdict::Drop),
        ("c", Verdict::Return),
        ("fifteen-letters", Verdict::Drop),
        ("star*", Verdict::Drop),
    ];
    let elements = verdicts.into_iter().map(|(name, to)| (name.to_owned(), to)).collect();
    wanted.maps.insert("in".into(), elements);
    wanted.maps.insert("nothing".into(), VerdictMap::default());
    wanted.chains.insert("target".into(), Chain::new(vec![Rule::new("", vec![Expr::Counter])]));
    wanted.chains.insert("bare".into(), Chain::default());
    let all = every_expression().into_iter().enumerate();
    let rules = all.map(|(number, exprs)| Rule::new(format!("tier/policy rule {number}"), exprs)).collect();
    wanted.chains.insert("every_rule".into(), Chain::new(rules));
    for (name, point, priority) in [
        ("pre", HookPoint::Prerouting, -305),
        ("input", HookPoint::Input, -5),
        ("forward", HookPoint::Forward, -5),
        ("output", HookPoint::Output, -5),
        ("post", HookPoint::Postrouting, -155),
    ] {
        let hook = Hook::filter(point, priority);
        wanted.chains.insert(name.into(), Chain::base(hook, Vec::new()));
    }
    wanted.chains.insert("nat".into(), Chain::base(Hook::nat(HookPoint::Prerouting, -101), Vec::new()));
    wanted
}

/// Small random rulesets with the same few names, so that two of them differ in many ways.
pub(crate) fn any_ruleset() -> impl Strategy<Value = Ruleset> {
    let exprs = every_expression();
    let rule = (0..exprs.len(), 0..4u8).prop_map(move |(at, label)| (exprs[at].clone(), label));
    let rules = proptest::collection::vec(rule, 0..4);
    let kinds = proptest::collection::vec((any::<bool>(), proptest::collection::vec(0u32..24, 0..12)), 3);
    let map = proptest::collection::btree_map(0..4u8, 0..3u8, 0..4);
    (proptest::collection::btree_map(0..5u8, rules, 1..5), kinds, map, any::<bool>()).prop_map(assemble)
}

/// Chains, sets, map elements, and whether the optional objects exist.
type Parts = (
    std::collections::BTreeMap<u8, Vec<(Vec<Expr>, u8)>>,
    Vec<(bool, Vec<u32>)>,
    std::collections::BTreeMap<u8, u8>,
    bool,
);

fn assemble((chains, sets, map, has_optional): Parts) -> Ruleset {
    // The objects that the expressions use always exist.
    let mut wanted = everything();
    wanted.chains.remove("every_rule");
    for (number, (interval, members)) in sets.into_iter().enumerate() {
        let kind = if interval { SetKind::Nets(Family::V4) } else { SetKind::Addresses(Family::V4) };
        // A set of another kind needs another name, as in `rule_renderer`.
        let name = format!("s{number}_{interval}");
        wanted
            .sets
            .insert(name, set(kind, members.into_iter().filter_map(|member| element(interval, member))));
    }
    let nets = ["10.0.0.0/8", "10.0.0.0/9", "10.128.0.0/9", "172.16.0.0/12"];
    let covered = nets[..map.len().min(1)].iter().chain(nets[1..].iter().filter(|_| map.is_empty()));
    wanted.sets.insert("nets4".into(), self::nets(Family::V4, &covered.copied().collect::<Vec<_>>()));
    for (name, rules) in chains {
        let rule = |(exprs, label): (Vec<Expr>, u8)| Rule::new(format!("label {label}"), exprs);
        wanted.chains.insert(format!("c{name}"), Chain::new(rules.into_iter().map(rule).collect()));
    }
    let verdicts = [Verdict::Goto("target".into()), Verdict::Drop, Verdict::Jump("bare".into())];
    let elements = map.into_iter().map(|(key, to)| (format!("eth{key}"), verdicts[usize::from(to)].clone()));
    wanted.maps.insert("in".into(), elements.collect());
    if !has_optional {
        wanted.chains.remove("post");
        wanted.maps.remove("nothing");
    }
    wanted
}

/// A prefix for an interval set, or an address for a hash set.
fn element(interval: bool, number: u32) -> Option<Element> {
    let text = if interval { format!("10.{number}.0.0/16") } else { format!("10.0.0.{number}/32") };
    Some(Element::Net(text.parse().ok()?))
}
