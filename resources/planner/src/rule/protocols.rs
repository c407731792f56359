//! Warnings about rules for protocols that do not work as users expect: FTP needs further ports, a TFTP server answers from a new port, and
//! no rule closes IGMP.

use appliance_resources::command::WarningReason;
use appliance_resources::packet::IGMP;
use appliance_resources::protection::Outgoing;
use appliance_resources::services::TFTP_PORT;
use appliance_resources::{Action, Message, PolicyType, ProtocolName};

use super::id::RuleId;
use crate::fleet::Host;
use crate::plan::ObjectPlan;
use crate::ports::Ports;
use crate::text::command;

const FTP_PORT: u16 = 21;

/// The passive ports of FTP in a suggested command. They are only an example, because each server has its own range.
const PASSIVE_PORTS: Ports = Ports::Range { first: 40_000, last: 40_100, protocol: Some(ProtocolName::Tcp) };

/// A TFTP client can send from any port, and its server answers from any other.
const ALL_UDP_PORTS: Ports = Ports::Range { first: 1, last: u16::MAX, protocol: Some(ProtocolName::Udp) };

/// Adds the warnings about FTP and IGMP. `all_ports` are those of the whole command.
pub(crate) fn explain(id: &RuleId, all_ports: &[Ports], plan: &mut ObjectPlan) {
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

/// Suggests a second rule for TFTP. The server answers from a new port, so its answer is a new connection in the other direction.
pub(crate) fn explain_tftp(id: &RuleId, hosts: &[&Host], plan: &mut ObjectPlan) {
    let is_tftp = id.ports.has(ProtocolName::Udp, TFTP_PORT)
        && matches!(id.ports, Ports::Range { first, last, .. } if first == last);
    if id.action != Action::Allow || id.forward.is_some() || !is_tftp {
        return;
    }

    let closes_outgoing = hosts.iter().any(|host| Outgoing::of(host.labels()) == Outgoing::Closed);
    let direction = match id.direction {
        PolicyType::Ingress if closes_outgoing => PolicyType::Egress,
        PolicyType::Ingress => return,
        PolicyType::Egress => PolicyType::Ingress,
    };

    let advice = "a TFTP server answers from a new port, which this rule does not cover";
    let message = if id.is_for_everybody() {
        let flags = if direction == PolicyType::Egress { "--out --to CLIENTS" } else { "--from SERVER" };
        Message::from(format!("{advice}; unless another rule does, you also need `allow any/udp {flags}`"))
    } else {
        let answers = RuleId { ports: ALL_UDP_PORTS, direction, ..id.clone() };
        Message::from(format!("{advice}; unless another rule does, you also need: "))
            .then(command(answers.arguments()))
    };
    plan.warn(WarningReason::Kept, message);
}
