//! What users must know about a rule for a certain protocol.

use appliance_resources::command::WarningReason;
use appliance_resources::packet::IGMP;
use appliance_resources::{Action, Message, ProtocolName};

use super::id::RuleId;
use crate::plan::Plan;
use crate::ports::Ports;
use crate::text::command;

const FTP_PORT: u16 = 21;

/// An example: each FTP server has its own range.
const PASSIVE_PORTS: Ports = Ports::Range { first: 40_000, last: 40_100, protocol: Some(ProtocolName::Tcp) };

/// `all_ports` are those of the whole command.
pub(crate) fn explain(id: &RuleId, all_ports: &[Ports], plan: &mut Plan) {
    let can_be_passive = |ports: &Ports| matches!(*ports, Ports::Range { first, last, .. } if FTP_PORT < first && first < last);
    if id.action == Action::Allow
        && id.ports.is_only_tcp_port(FTP_PORT)
        && !all_ports.iter().any(can_be_passive)
    {
        let example = command(RuleId { ports: PASSIVE_PORTS, ..id.clone() }.arguments());
        let advice = "FTP sends listings and files through passive ports, which this rule does not open. Set their range in the \
                      server, and allow it too, for example: ";
        plan.warn(WarningReason::Kept, Message::from(advice).then(example));
    }
    if id.action != Action::Deny || id.forward.is_some() {
        return;
    }
    if id.ports == Ports::Protocol(IGMP) {
        plan.warn(
            WarningReason::AlwaysOpen,
            "no rule closes IGMP, which keeps a host in its multicast groups",
        );
    }
}
