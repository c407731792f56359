//! The protocols and ports of some packets in the words of `allow`.

use appliance_resources::address::{Family, Ranges};
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::services::protocol_text;

use crate::model::packets::{Field, PING, Packets, SCTP};

/// With more protocols, a rule is for all of them with some exceptions.
pub(super) const PROTOCOLS_MAX: usize = 128;

/// `None` if the packets have all protocols except some.
pub(super) fn names(packets: &Packets) -> Option<Vec<String>> {
    let protocols = &packets[Field::Protocol];
    if protocols.values().count() > PROTOCOLS_MAX {
        return (*protocols == Packets::all(Family::V4)[Field::Protocol]).then(|| vec!["any".to_owned()]);
    }
    let (has_both, mut names) = (protocols.covers(&Ranges::of([TCP, UDP])), Vec::new());
    for protocol in protocols.values().map(|number| number as u8) {
        let suffix = match protocol {
            TCP if has_both => "",
            UDP if has_both => continue,
            TCP => "/tcp",
            UDP => "/udp",
            SCTP => "/sctp",
            _ => {
                names.push(if protocol == PING { "ping".to_owned() } else { protocol_text(protocol) });
                continue;
            }
        };
        for (first, last) in packets[Field::Port].iter() {
            names.push(if first == last {
                format!("{first}{suffix}")
            } else {
                format!("{first}-{last}{suffix}")
            });
        }
    }
    Some(names)
}
