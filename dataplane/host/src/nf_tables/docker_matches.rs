//! Reduces a decoded rule to the few conditions by which Docker's rules are recognised, such as its interfaces and its destination. Any
//! other condition becomes `Match::Other`.

use appliance_resources::network::docker::Match;

use super::expression::{Expression, Loaded, Operator};
use super::extensions::{MatchKind, port};
use crate::netlink::wire::{ip_address, text};

/// The conditions in the expressions of a rule.
pub fn read(rule: &[Expression]) -> Vec<Match> {
    let mut matches = Vec::new();
    let mut loaded = None;

    for expression in rule {
        match expression {
            Expression::Counter { .. } | Expression::Constant { .. } | Expression::Verdict(_) => {}
            Expression::Load { value, .. } => loaded = Some(*value),
            Expression::Compare { operator, value, .. } => {
                matches.push(comparison(loaded.take(), *operator, value).unwrap_or(Match::Other));
            }
            Expression::Match(found) => matches.push(match found.kind {
                MatchKind::Payload => Match::Payload,
                MatchKind::Ipsec => Match::Ipsec,
                MatchKind::Ports(first) => Match::Port(first),
                _ => Match::Other,
            }),
            _ => matches.push(Match::Other),
        }
    }
    matches
}

/// Interprets the comparison of the last loaded field with a constant. `None` if it is none of the known conditions.
fn comparison(loaded: Option<Loaded>, operator: Operator, value: &[u8]) -> Option<Match> {
    use Loaded::{ArrivingName, LeavingName, Network, Protocol, Transport};
    use Operator::{Equal, NotEqual};

    // A name without a zero at its end is a prefix.
    let name = || Some(text(&value[..value.iter().position(|byte| *byte == 0)?]));

    // The offsets are those of the destination address in IPv4 (16) and IPv6 (24), the protocol in IPv4 (9), and the destination port (2).
    Some(match (loaded?, operator) {
        (ArrivingName, Equal) => Match::Arriving(name()?),
        (ArrivingName, NotEqual) => Match::NotArriving(name()?),
        (LeavingName, Equal) => Match::Leaving(name()?),
        (Network { offset: 16, length: 4 } | Network { offset: 24, length: 16 }, Equal) => {
            Match::Destination(ip_address(value)?)
        }
        (Protocol | Network { offset: 9, length: 1 }, Equal) => Match::Protocol,
        (Transport { offset: 2, length: 2 }, Equal) => Match::Port(port(value)?),
        _ => return None,
    })
}
