//! Writes the expressions of a rule in nft's text syntax, such as `th dport 22 accept`. `statement` writes the same as JSON.
//!
//! The `fingerprint` by which a rule is compared with the kernel is a hash of this text. So if the text changes, every node writes its
//! rules once more after the upgrade.

use std::net::IpAddr;

use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::options::Limit;

use crate::nft::family::nfproto_name;
use crate::nft::ruleset::{
    CtState, DNS_QUEUE, Expr, Family, Op, Per, PortRange, RateLimit, SAMPLE_BYTES, SAMPLE_GROUP, SEEN_REPLY,
    SEVERED, SEVERED_MASK, SetUpdate, Side, Verdict,
};

/// `IPS_SRC_NAT` and `IPS_DST_NAT`, in the status of a connection.
const TRANSLATED: u32 = 0x30;

/// The expressions of a rule without its comment.
pub(crate) fn exprs(exprs: &[Expr]) -> String {
    exprs.iter().map(expr).collect::<Vec<_>>().join(" ")
}

fn expr(expr: &Expr) -> String {
    match expr {
        Expr::Interface { side, name } => format!("{} {}", interface_key(*side), quoted(name)),
        Expr::OtherInterface { side, name } => format!("{} != {}", interface_key(*side), quoted(name)),
        Expr::HasInterface(Side::Source) => "meta iif != 0".to_owned(),
        Expr::HasInterface(Side::Destination) => "meta oif != 0".to_owned(),
        Expr::Dispatch { side, map } => format!("{} vmap @{map}", interface_key(*side)),
        Expr::NfProto(family) => format!("meta nfproto {}", nfproto_name(*family)),
        Expr::NfProtoSet { set } => format!("meta nfproto @{set}"),
        Expr::L4Proto { op, protocol } => format!("meta l4proto{}{protocol}", operator(*op)),
        Expr::Address { side, op, net } => {
            format!("{}{}{net}", address_key(Family::of(net), *side), operator(*op))
        }
        Expr::AddressSet { side, op, family, set } => {
            format!("{}{}@{set}", address_key(*family, *side), operator(*op))
        }
        Expr::Port { side, op, ports } => {
            let mask = if needs_mask(*side, *op, ports) { " & 0xffff" } else { "" };
            let ports: Vec<String> = ports.iter().map(port_range).collect();
            format!("{}{mask}{}{}", port_key(*side), operator(*op), any_of(&ports))
        }
        Expr::AddressPortSet { side, op, family, set } => {
            let (address, port) = (address_key(*family, *side), port_key(*side));
            format!("{address} . meta l4proto . {port}{}@{set}", operator(*op))
        }
        Expr::ProtocolPortSet { side, set } => format!("meta l4proto . {} @{set}", port_key(*side)),
        Expr::IcmpType { family, op, types } => {
            format!("{} type{}{}", icmp(*family), operator(*op), any_of(types))
        }
        Expr::IcmpTypeCode { family, op, kind, code } => {
            let icmp = icmp(*family);
            format!("{icmp} type . {icmp} code{}{{ {kind} . {code} }}", operator(*op))
        }
        Expr::CtState(states) => {
            format!("ct state {}", states.iter().map(|state| ct_state(*state)).collect::<Vec<_>>().join(","))
        }
        Expr::NotRouted => "ip6 hoplimit 255".to_owned(),
        Expr::Priority(priority) => format!("meta priority {}", class_id(*priority)),
        Expr::Dnat => "ct status & dnat != 0".to_owned(),
        Expr::Translated => format!("ct status & {TRANSLATED:#x} != 0"),
        Expr::ToIpsec => "rt ipsec exists".to_owned(),
        Expr::Severed => format!("ct status & {SEVERED_MASK:#x} == {SEVERED:#x}"),
        Expr::Established => format!("ct status & {:#x} == {SEEN_REPLY:#x}", SEEN_REPLY | SEVERED),
        Expr::HasLabel(bit) => format!("ct label {bit}"),
        Expr::SetLabel(bit) => format!("ct label set {bit}"),
        Expr::ForeignSource => "fib saddr type != local".to_owned(),
        Expr::OriginalPort(ports) => format!("ct original proto-dst {}", port_range(ports)),
        Expr::OriginalAddress(net) => {
            format!("ct original {} {}", address_key(Family::of(net), Side::Destination), net_text(net))
        }
        Expr::OwnDestination => "fib daddr type local".to_owned(),
        Expr::Reply => "ct direction reply".to_owned(),
        Expr::FirstPacket => "ct status & confirmed == 0".to_owned(),
        Expr::Before(time) => format!("meta time < {}", time.0),
        Expr::NotBefore(time) => format!("meta time >= {}", time.0),
        Expr::OverLimit { family, set, limit } => {
            let (source, RateLimit { rate, per, burst }) = (source_key(*family, *limit), rate(*limit));
            let over = format!("limit rate over {rate}/{} burst {burst} packets", self::per(per));
            format!("update @{set} {{ {source} timeout {}s {over} }}", limit.seconds)
        }
        Expr::Uncounted { family, set, limit } => format!("{} != @{set}", source_key(*family, *limit)),
        Expr::RecordFamily { set, seconds } => format!("update @{set} {{ meta nfproto timeout {seconds}s }}"),
        Expr::PayloadBegins(bytes) => {
            let number = bytes.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte));
            format!("@th,64,{} {number:#x}", 8 * bytes.len())
        }
        Expr::UpdateSet { set, addresses, update } => {
            let member = match addresses {
                Some(Family::V4) => "ip saddr",
                Some(Family::V6) => "ip6 saddr",
                None => "meta nfproto",
            };
            match update {
                SetUpdate::Add => format!("add @{set} {{ {member} }}"),
                SetUpdate::Delete => format!("delete @{set} {{ {member} }}"),
                SetUpdate::Renew(seconds) => format!("update @{set} {{ {member} timeout {seconds}s }}"),
            }
        }
        Expr::PacketSet { set, family, key, usage } => key.text(*family, set, *usage),
        Expr::Hold => format!("queue num {DNS_QUEUE} bypass"),
        Expr::Copy => format!("log group {DNS_QUEUE}"),
        Expr::MarkSet(mask) => format!("meta mark & {mask:#010x} != 0x00000000"),
        Expr::MarkClear(mask) => format!("meta mark & {mask:#010x} == 0x00000000"),
        Expr::SetMark { keep: 0, set } => format!("meta mark set {set:#010x}"),
        Expr::SetMark { keep, set } => format!("meta mark set meta mark & {keep:#010x} | {set:#010x}"),
        Expr::Limit(RateLimit { rate, per, burst }) => {
            format!("limit rate {rate}/{} burst {burst} packets", self::per(*per))
        }
        Expr::Log(prefix) => format!("log prefix {} level info", quoted(prefix.as_str())),
        Expr::Sample(prefix) => {
            format!("log prefix {} group {SAMPLE_GROUP} snaplen {SAMPLE_BYTES}", quoted(prefix.as_str()))
        }
        Expr::TranslateDestination { address, port } => {
            let port = port.map(|port| format!(":{port}")).unwrap_or_default();
            match address {
                Some(IpAddr::V4(address)) => format!("dnat ip to {address}{port}"),
                Some(IpAddr::V6(address)) => format!("dnat ip6 to [{address}]{port}"),
                None => format!("redirect to {port}"),
            }
        }
        Expr::Masquerade => "masquerade".to_owned(),
        Expr::TranslateSource(IpAddr::V4(address)) => format!("snat ip to {address}"),
        Expr::TranslateSource(IpAddr::V6(address)) => format!("snat ip6 to [{address}]"),
        Expr::ClampMss => "tcp flags & syn != 0 tcp option maxseg size set rt mtu".to_owned(),
        Expr::Counter => "counter".to_owned(),
        Expr::NoTrack => "notrack".to_owned(),
        Expr::TcpSyn => "tcp flags & (syn | ack) == syn".to_owned(),
        Expr::TcpAck => "tcp flags & ack != 0".to_owned(),
        Expr::Trace => "meta nftrace set 1".to_owned(),
        Expr::Reject => "reject with icmpx port-unreachable".to_owned(),
        Expr::TcpReset => "reject with tcp reset".to_owned(),
        Expr::Verdict(to) => verdict(to),
    }
}

/// What a limit counts as one source.
fn source_key(family: Family, limit: Limit) -> String {
    let address = address_key(family, Side::Source);
    if limit.per_64 && family == Family::V6 {
        format!("{address} & ffff:ffff:ffff:ffff::")
    } else {
        address.to_owned()
    }
}

/// Converts a limit to a rate of nftables, which knows only some units of time. It takes the shortest unit that gives a whole number, or
/// else a day: 10 in 30 seconds becomes 20 per minute.
fn rate(Limit { connections, seconds, per_64: _ }: Limit) -> RateLimit {
    let mut units = [(Per::Second, 1), (Per::Minute, 60), (Per::Hour, 3_600)].into_iter();
    let (per, unit) =
        units.find(|(_, unit)| (connections * unit).is_multiple_of(seconds)).unwrap_or((Per::Day, 86_400));
    RateLimit { rate: connections * unit / seconds, per, burst: connections }
}

pub(crate) fn verdict(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Accept => "accept".to_owned(),
        Verdict::Drop => "drop".to_owned(),
        Verdict::Return => "return".to_owned(),
        Verdict::Jump(chain) => format!("jump {chain}"),
        Verdict::Goto(chain) => format!("goto {chain}"),
    }
}

/// The comparison, with the blanks around it.
fn operator(op: Op) -> &'static str {
    match op {
        Op::Eq => " ",
        Op::NotEq => " != ",
    }
}

fn any_of<T: ToString>(values: &[T]) -> String {
    match values {
        [one] => one.to_string(),
        many => format!("{{ {} }}", many.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
    }
}

fn interface_key(side: Side) -> &'static str {
    match side {
        Side::Source => "iifname",
        Side::Destination => "oifname",
    }
}

pub(crate) fn address_key(family: Family, side: Side) -> &'static str {
    match (family, side) {
        (Family::V4, Side::Source) => "ip saddr",
        (Family::V4, Side::Destination) => "ip daddr",
        (Family::V6, Side::Source) => "ip6 saddr",
        (Family::V6, Side::Destination) => "ip6 daddr",
    }
}

pub(crate) fn port_key(side: Side) -> &'static str {
    match side {
        Side::Source => "th sport",
        Side::Destination => "th dport",
    }
}

pub(crate) fn icmp(family: Family) -> &'static str {
    match family {
        Family::V4 => "icmp",
        Family::V6 => "icmpv6",
    }
}

/// Whether a match must be written with a mask that changes nothing: `th sport & 0xffff != 80`.
///
/// nft 1.0.6 joins `th sport != 80 th dport != 53` into one comparison of both ports. Such a rule also matches a packet that has
/// only one of the two ports. nft does not join a match with a mask.
pub(crate) fn needs_mask(side: Side, op: Op, ports: &[PortRange]) -> bool {
    matches!((side, op, ports), (Side::Source, Op::NotEq, [only]) if only.min == only.max)
}

fn port_range(range: &PortRange) -> String {
    if range.min == range.max { range.min.to_string() } else { format!("{}-{}", range.min, range.max) }
}

/// nft writes a priority as tc writes a class.
pub(crate) fn class_id(priority: u32) -> String {
    format!("{:x}:{:x}", priority >> 16, priority & 0xffff)
}

pub(crate) fn ct_state(state: CtState) -> &'static str {
    match state {
        CtState::Invalid => "invalid",
        CtState::Established => "established",
        CtState::Related => "related",
        CtState::New => "new",
        CtState::Untracked => "untracked",
    }
}

pub(crate) fn per(per: Per) -> &'static str {
    match per {
        Per::Second => "second",
        Per::Minute => "minute",
        Per::Hour => "hour",
        Per::Day => "day",
    }
}

/// Escapes an interface name, because nft reads a `*` at the end as a wildcard.
pub(crate) fn escape_interface(interface: &str) -> String {
    match interface.strip_suffix('*') {
        Some(prefix) => format!("{prefix}\\*"),
        None => interface.to_owned(),
    }
}

/// Quotes a text. nft has no escape for a quote inside quotes, and only an interface name can contain one. In a script,
/// such a name is replaced by one that no interface has. The JSON for the running program can express it.
pub(crate) fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "?"))
}
