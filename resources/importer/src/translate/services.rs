//! Writes the protocols and ports of a set of packets as `allow` takes them, such as `53`, `8000-8010/tcp`, `ping` or `any`.

use appliance_resources::address::{Family, Ranges};
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::services::protocol_text;

use crate::model::packets::{Field, PING, Packets, SCTP};

/// A set with more protocols than this counts as "all protocols except some".
pub(super) const PROTOCOLS_MAX: usize = 128;

/// One word for each protocol and range of ports. Returns `None` if the packets have all protocols except some, which `allow` cannot say.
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
