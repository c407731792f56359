//! The reference page of the stages, from the table in `appliance_resources::packet::stage`. `docs/yaml/concepts.md`, `ARCHITECTURE.md` and this page have
//! the same diagram.

use std::path::Path;

use appliance_resources::packet::stage::{
    AnyInterface, AtTheEnd, EndpointKind, Failsafes, InterfaceSide, OnAllow, OnDeny, PolicyClass, Stage,
    StageInfo,
};
use appliance_tests::manual::read;

const ABOUT: &str = "\
# Where policy applies

A packet meets policy at several places, the stages. It passes if no stage on its way denies it. Each stage has a chain with its
name in the table `inet appliance`, as far as it is needed; `nft list table inet appliance` shows it.
";

const NOTES: &str = "
- Priorities are lower than those of other firewalls, so this policy comes first. With `chainInsertMode: Append` in the
  [FelixConfiguration](felixconfiguration.md), it comes last: each priority is 10 higher.
- A `HostEndpoint` with `interfaceName: \"*\"` applies to interfaces without an endpoint of their own.
- The chain `blocks` comes just before `pre-dnat`, on every host that has [blocks](../everyday/allow-and-block.md#block-an-address).
- `published` exists only on a [protected host](../everyday/allow-and-block.md#protect-a-host). It evaluates new connections to an address of the host
  before NAT, instead of `input`.
- `untracked-ingress` and `pre-dnat` also open the failsafe ports of hosts behind this one.
- *Replies* of failsafe connections need a rule before connection tracking, because nothing else shows that they are replies.
";

/// The whole page.
pub(super) fn page() -> String {
    let rows: String = Stage::ALL.into_iter().map(|stage| row(&stage.info())).collect();
    let details: String = Stage::ALL.into_iter().map(|stage| detail(&stage.info())).collect();
    format!(
        "{ABOUT}\n```text\n{}```\n\n\
         | stage | hook, priority | endpoint | policies |\n|---|---|---|---|\n{rows}\n\
         | stage | Allow | Deny | no rule matches | open before policy | applies to `*` endpoints |\n|---|---|---|---|---|---|\n{details}{NOTES}",
        diagram("docs/yaml/concepts.md")
    )
}

fn row(info: &StageInfo) -> String {
    let hook = format!("{:?}", info.hook).to_lowercase();
    let place = match info.interface {
        InterfaceSide::Arriving => "where the packet arrives",
        InterfaceSide::Leaving => "where the packet leaves",
    };
    let endpoint = match info.endpoint {
        EndpointKind::Host => "HostEndpoint",
        EndpointKind::Workload => "WorkloadEndpoint",
    };
    let policies = match info.policies {
        PolicyClass::Untracked => "`doNotTrack`",
        PolicyClass::PreDnat => "`preDNAT`",
        PolicyClass::Normal => "all others",
        PolicyClass::Forward => "`applyOnForward`",
    };
    let direction = if info.is_ingress() { "ingress" } else { "egress" };
    format!(
        "| `{}` | {hook}, {} | {endpoint} {place} | {policies}, {direction} |\n",
        info.name, info.priority
    )
}

fn detail(info: &StageInfo) -> String {
    let allow = match info.allow {
        OnAllow::NextStage => "next stage",
        OnAllow::SkipHostEndpoint => "skips later stages of the HostEndpoint",
        OnAllow::SkipHostEndpointUntracked => {
            "skips later stages of the HostEndpoint, and connection tracking ignores it"
        }
        OnAllow::EndpointToHostAction => "`defaultEndpointToHostAction` decides",
    };
    let deny = match info.deny {
        OnDeny::Drop => "drop",
        OnDeny::DenyAction => "`nftablesFilterDenyAction`",
    };
    let end = match info.end {
        AtTheEnd::NextStage => "next stage",
        AtTheEnd::Tiers => "default action of the tier, then next stage",
        AtTheEnd::TiersAndProfiles => "default action of the tier, then profiles, then deny",
    };
    let open = match info.failsafes {
        Failsafes::None => "",
        Failsafes::Ports => "failsafe ports",
        Failsafes::PortsAndReplies => "failsafe ports, and replies",
    };
    let any = match info.any_interface {
        AnyInterface::Nowhere => "no",
        AnyInterface::HostInterfaces => "interfaces of the host",
        AnyInterface::AllInterfaces => "all interfaces",
        AnyInterface::WithoutPolicy => "all interfaces without such a policy",
    };
    format!("| `{}` | {allow} | {deny} | {end} | {open} | {any} |\n", info.name)
}

/// The diagram of a page: the first code block that names the stages.
fn diagram(page: &str) -> String {
    let text = read(Path::new(page));
    let blocks = text.split("```text\n").skip(1).filter_map(|rest| rest.split_once("```"));
    let found = blocks.map(|(block, _)| block).find(|block| block.contains(Stage::PreDnat.info().name));
    found.unwrap_or_else(|| panic!("{page} has no diagram of the stages")).to_owned()
}

#[test]
fn diagram_has_every_stage_and_is_the_same_on_all_pages() {
    let concepts = diagram("docs/yaml/concepts.md");
    assert_eq!(concepts, diagram("ARCHITECTURE.md"));
    for stage in Stage::ALL {
        assert!(concepts.contains(stage.info().name), "{} is missing", stage.info().name);
    }
}
