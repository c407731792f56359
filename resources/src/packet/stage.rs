//! The stages: every place on the path of a packet where policy applies.
//!
//! ```text
//!                                                                     ┌─► Input or WorkloadToHost ─► process
//!  interface ─► UntrackedIngress ─► PreDnat ─► Published ─► routing ──┤
//!                                                                     └─► ForwardIngress ─► WorkloadEgress
//!                                                                          ─► WorkloadIngress ─► ForwardEgress ─► interface
//!  process ─► UntrackedEgress ─► Output ─► OutputTranslated ─► interface
//! ```
//!
//! A packet to an address of its own host leaves through `lo` and arrives there again, so it takes two of these paths. A
//! packet passes if no stage on its path denies it. The evaluator, the rules in the kernel, the documentation and the
//! tests read this table, so a new stage begins here.

use crate::{PolicySpec, PolicyType};

/// A place on the path of a packet where the policy of one endpoint applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stage {
    /// Packets that arrive, before connection tracking.
    UntrackedIngress,
    /// Packets that arrive, before their destination is translated.
    PreDnat,
    /// Packets to an address of a protected host, before their destination is translated. The stage decides in place of `Input`.
    Published,
    /// Packets to a process of this host.
    Input,
    /// Packets from a workload to a process of this host.
    WorkloadToHost,
    /// Forwarded packets, at the host interface where they arrive.
    ForwardIngress,
    /// Forwarded packets from a workload of this host.
    WorkloadEgress,
    /// Forwarded packets to a workload of this host.
    WorkloadIngress,
    /// Forwarded packets, at the host interface where they leave.
    ForwardEgress,
    /// Packets from a process of this host, before connection tracking.
    UntrackedEgress,
    /// Packets from a process of this host.
    Output,
    /// Packets from a process of this host whose destination was translated. Their interface is not known earlier.
    OutputTranslated,
}

/// The properties of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StageInfo {
    /// The name in traces, reports and the documentation.
    pub name: &'static str,
    /// The netfilter hook.
    pub hook: HookPoint,
    /// The priority at the hook; lower runs earlier.
    pub priority: i32,
    /// Whose endpoint applies: that of the arriving or that of the leaving interface.
    pub interface: InterfaceSide,
    /// The kind of that endpoint.
    pub endpoint: EndpointKind,
    /// Which packets meet the stage.
    pub packets: PacketClass,
    /// Which of its policies apply.
    pub policies: PolicyClass,
    /// Where the HostEndpoint `*` applies.
    pub any_interface: AnyInterface,
    /// What an Allow rule does.
    pub allow: OnAllow,
    /// What a Deny rule does.
    pub deny: OnDeny,
    /// What happens to a packet that no rule has decided.
    pub end: AtTheEnd,
    /// Which failsafe ports are accepted before any policy.
    pub failsafes: Failsafes,
    /// ICMPv6 types that are always accepted, also from interfaces without an endpoint.
    pub icmp_v6: &'static [u8],
}

/// A netfilter hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HookPoint {
    /// Every packet that arrives.
    Prerouting,
    /// Packets to this host.
    Input,
    /// Packets that this host forwards.
    Forward,
    /// Packets from this host.
    Output,
    /// Every packet that leaves, after routing.
    Postrouting,
}

/// One of the two interfaces of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InterfaceSide {
    /// Where the packet arrives.
    Arriving,
    /// Where the packet leaves.
    Leaving,
}

/// The kind of endpoint whose policy applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EndpointKind {
    /// A HostEndpoint: an interface of this host.
    Host,
    /// A WorkloadEndpoint: an interface to a container or virtual machine.
    Workload,
}

/// The packets that meet a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PacketClass {
    /// All packets at the hook.
    All,
    /// Packets whose destination was not translated (DNAT).
    NotTranslated,
    /// Packets from a process of this host whose destination was translated.
    TranslatedFromHost,
    /// Packets from the network to an address of a protected host whose destination will be translated. The kernel cannot know
    /// that in advance, so it decides about the other packets to these addresses here too, as `Input` would.
    Published,
}

/// The policies that apply in a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PolicyClass {
    /// With `doNotTrack`.
    Untracked,
    /// With `preDNAT`.
    PreDnat,
    /// Without `doNotTrack` and `preDNAT`.
    Normal,
    /// Normal policies with `applyOnForward`.
    Forward,
}

/// Where the HostEndpoint `*` applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AnyInterface {
    /// Nowhere.
    Nowhere,
    /// At interfaces without an endpoint of their own, except those of workloads.
    HostInterfaces,
    /// At interfaces without an endpoint of their own, and at those of workloads.
    AllInterfaces,
    /// As `AllInterfaces`, and also at interfaces whose own endpoint has no policy of the stage's class.
    WithoutPolicy,
}

/// What an Allow rule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OnAllow {
    /// The packet continues with the next stage.
    NextStage,
    /// The packet skips the later stages of HostEndpoints on the same side, arriving or leaving. The stages of workloads
    /// and of the other side still apply.
    SkipHostEndpoint,
    /// As `SkipHostEndpoint`, and the packet is not tracked: NAT does not apply to it, and replies need a rule of their own.
    SkipHostEndpointUntracked,
    /// `defaultEndpointToHostAction` decides.
    EndpointToHostAction,
}

/// What a Deny rule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OnDeny {
    /// It drops the packet.
    Drop,
    /// It drops or rejects the packet, as `nftablesFilterDenyAction` says.
    DenyAction,
}

/// What happens to a packet that no rule has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AtTheEnd {
    /// It continues with the next stage. Tiers have no default action.
    NextStage,
    /// Each tier with a policy in this direction applies its default action. After the last tier, the packet continues
    /// with the next stage.
    Tiers,
    /// As `Tiers`, but after the last tier, the profiles decide. Without a decision, the packet is denied.
    TiersAndProfiles,
}

/// Which failsafe ports a stage accepts. These are ports such as SSH, which no policy can close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failsafes {
    /// None.
    None,
    /// The ports of the stage's direction.
    Ports,
    /// As `Ports`, and also replies from the ports of the other direction. Before connection tracking, only the port shows that a packet is
    /// a reply.
    PortsAndReplies,
}

/// The priorities at the hooks. They are just before those of iptables, Docker and firewalld, so that these rules see a
/// packet first.
const RAW: i32 = -305;
const MANGLE: i32 = -155;
const FILTER: i32 = -5;

/// After the mangle rules and before DNAT. A router with two uplinks routes by the mark that its mangle rules give a connection, so the TCP
/// reset for a rejected connection needs that mark too.
const BEFORE_DNAT: i32 = -125;

/// What a workload needs for IPv6: multicast listener messages, router solicitations, and neighbour solicitations and
/// advertisements.
const MULTICAST_AND_NEIGHBOUR_DISCOVERY: &[u8] = &[130, 131, 132, 133, 135, 136];

impl Stage {
    /// All stages, in the order in which a packet can meet them.
    pub const ALL: [Stage; 12] = [
        Stage::UntrackedIngress,
        Stage::PreDnat,
        Stage::Published,
        Stage::Input,
        Stage::WorkloadToHost,
        Stage::ForwardIngress,
        Stage::WorkloadEgress,
        Stage::WorkloadIngress,
        Stage::ForwardEgress,
        Stage::UntrackedEgress,
        Stage::Output,
        Stage::OutputTranslated,
    ];

    /// The properties of this stage.
    pub const fn info(self) -> StageInfo {
        match self {
            Stage::UntrackedIngress => StageInfo {
                name: "untracked-ingress",
                hook: HookPoint::Prerouting,
                priority: RAW,
                interface: InterfaceSide::Arriving,
                endpoint: EndpointKind::Host,
                packets: PacketClass::All,
                policies: PolicyClass::Untracked,
                any_interface: AnyInterface::Nowhere,
                allow: OnAllow::SkipHostEndpointUntracked,
                deny: OnDeny::Drop,
                end: AtTheEnd::NextStage,
                failsafes: Failsafes::PortsAndReplies,
                icmp_v6: &[],
            },
            Stage::PreDnat => StageInfo {
                name: "pre-dnat",
                priority: MANGLE,
                policies: PolicyClass::PreDnat,
                any_interface: AnyInterface::WithoutPolicy,
                allow: OnAllow::SkipHostEndpoint,
                failsafes: Failsafes::Ports,
                ..Stage::UntrackedIngress.info()
            },
            Stage::Published => StageInfo {
                name: "published",
                hook: HookPoint::Prerouting,
                priority: BEFORE_DNAT,
                packets: PacketClass::Published,
                ..Stage::Input.info()
            },
            Stage::Input => StageInfo {
                name: "input",
                hook: HookPoint::Input,
                priority: FILTER,
                interface: InterfaceSide::Arriving,
                endpoint: EndpointKind::Host,
                packets: PacketClass::All,
                policies: PolicyClass::Normal,
                any_interface: AnyInterface::HostInterfaces,
                allow: OnAllow::NextStage,
                deny: OnDeny::DenyAction,
                end: AtTheEnd::TiersAndProfiles,
                failsafes: Failsafes::Ports,
                icmp_v6: &[],
            },
            Stage::WorkloadToHost => StageInfo {
                name: "workload-to-host",
                endpoint: EndpointKind::Workload,
                any_interface: AnyInterface::Nowhere,
                allow: OnAllow::EndpointToHostAction,
                failsafes: Failsafes::None,
                icmp_v6: MULTICAST_AND_NEIGHBOUR_DISCOVERY,
                ..Stage::Input.info()
            },
            Stage::ForwardIngress => StageInfo {
                name: "forward-ingress",
                hook: HookPoint::Forward,
                policies: PolicyClass::Forward,
                any_interface: AnyInterface::AllInterfaces,
                end: AtTheEnd::Tiers,
                failsafes: Failsafes::None,
                ..Stage::Input.info()
            },
            Stage::WorkloadEgress => StageInfo {
                name: "workload-egress",
                hook: HookPoint::Forward,
                allow: OnAllow::NextStage,
                icmp_v6: &[],
                ..Stage::WorkloadToHost.info()
            },
            Stage::WorkloadIngress => StageInfo {
                name: "workload-ingress",
                interface: InterfaceSide::Leaving,
                ..Stage::WorkloadEgress.info()
            },
            Stage::ForwardEgress => StageInfo {
                name: "forward-egress",
                interface: InterfaceSide::Leaving,
                ..Stage::ForwardIngress.info()
            },
            Stage::UntrackedEgress => StageInfo {
                name: "untracked-egress",
                hook: HookPoint::Output,
                interface: InterfaceSide::Leaving,
                ..Stage::UntrackedIngress.info()
            },
            Stage::Output => StageInfo {
                name: "output",
                hook: HookPoint::Output,
                interface: InterfaceSide::Leaving,
                packets: PacketClass::NotTranslated,
                ..Stage::Input.info()
            },
            Stage::OutputTranslated => StageInfo {
                name: "output-translated",
                hook: HookPoint::Postrouting,
                priority: MANGLE,
                packets: PacketClass::TranslatedFromHost,
                deny: OnDeny::Drop,
                ..Stage::Output.info()
            },
        }
    }
}

impl StageInfo {
    /// Whether the ingress rules of the policies apply. At the interface of a workload, a packet that arrives at the host
    /// has left the workload, so its egress rules apply.
    pub fn is_ingress(&self) -> bool {
        (self.interface == InterfaceSide::Arriving) == (self.endpoint == EndpointKind::Host)
    }

    /// The direction of the rules that apply.
    pub fn direction(&self) -> PolicyType {
        if self.is_ingress() { PolicyType::Ingress } else { PolicyType::Egress }
    }

    /// Whether the stage sees the destination address and port before their translation (DNAT).
    pub fn is_before_translation(&self) -> bool {
        matches!(self.policies, PolicyClass::Untracked | PolicyClass::PreDnat)
            || self.packets == PacketClass::Published
    }
}

impl OnAllow {
    /// Whether the packet skips the later stages of HostEndpoints on this side.
    pub fn skips_host_endpoint(self) -> bool {
        matches!(self, OnAllow::SkipHostEndpoint | OnAllow::SkipHostEndpointUntracked)
    }
}

impl PolicyClass {
    /// All classes, in the order in which a packet can meet them.
    pub const ALL: [PolicyClass; 4] =
        [PolicyClass::Untracked, PolicyClass::PreDnat, PolicyClass::Normal, PolicyClass::Forward];

    /// Whether a policy belongs to this class.
    pub fn contains(self, policy: &PolicySpec) -> bool {
        match self {
            PolicyClass::Untracked => policy.do_not_track,
            PolicyClass::PreDnat => policy.pre_dnat && !policy.do_not_track,
            PolicyClass::Normal => !policy.do_not_track && !policy.pre_dnat,
            PolicyClass::Forward => policy.apply_on_forward && PolicyClass::Normal.contains(policy),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_of_the_right_direction_apply() {
        let infos = Stage::ALL.into_iter().map(Stage::info);
        let ingress = infos.filter(|info| info.direction() == PolicyType::Ingress);
        let ingress: Vec<&str> = ingress.map(|info| info.name).collect();
        assert_eq!(
            ingress,
            ["untracked-ingress", "pre-dnat", "published", "input", "forward-ingress", "workload-ingress"]
        );
    }
}
