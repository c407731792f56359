//! The feature level: a number that says which objects all members of the cluster can enforce. It makes rolling upgrades safe.
//!
//! Each version supports a level, and each member reports it in its record. The level of the cluster is in the store, and rises when all
//! members support a higher one ([`crate::members::raise_feature_level`]). The API refuses objects that need a higher level than the
//! cluster has. For example, a rule with a DNS name is refused until all members support level 12.
//!
//! An operator can raise the level without members that are switched off. When such a member returns, it sees the higher level, and keeps
//! its last ruleset until it is upgraded. Versions that are too old for that, or that do not understand the messages of this level, are
//! refused by the transport ([`oldest_protocol`]), and receive no new policy.

use appliance_consensus::transport;
use appliance_resources::blocks::only_host;
use appliance_resources::kinds::nat_policy::NatPolicy;
use appliance_resources::nat::admission;
use appliance_resources::protection::{Opening, Scope};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{AnyResource, Kind, Message, ResourceKey, Rule};
use appliance_storage::{Fatal, Key, Reader};
use serde::{Deserialize, Serialize};

use crate::faults;
use crate::records::{self, MEMBERS, MemberRecord, Other};

/// The level that this version supports. Increase it, and add an entry to [`FEATURES`], when older versions must not
/// ignore something new, such as a field below `spec`.
const SUPPORTED: u32 = 16;

/// From this level on, many objects can be written in one revision.
pub const BULK_WRITES: u32 = 3;

/// From this level on, nodes report the settings that are no defaults.
pub(crate) const SETTINGS: u32 = 4;

/// From this level on, nodes outside of the Raft group can be replicas.
pub const REPLICAS: u32 = 2;

/// From this level on, each object can have the full size, changes of large objects are deltas, and the history has a limit in
/// bytes.
pub const LARGE_VALUES: u32 = 7;

/// From this level on, hosts can be restricted, client certificates can be revoked, and each CA has its own seal key.
pub const RESTRICTIONS: u32 = 8;

/// From this level on, there are protected hosts, blocks, and rules with options.
pub const PROTECTION: u32 = 9;

/// From this level on, a write that is too large for one command is uploaded in parts.
pub const UPLOADED_WRITES: u32 = 10;

/// From this level on, rules and failsafe ports can name interfaces, and a protected host filters its guests and can close forwarding.
pub const INTERFACES: u32 = 11;

/// From this level on, the history can lack changes of bans between the changes of policy.
pub const BANS: u32 = 11;

/// From this level on, lists can follow URLs, and the SafetySettings can name networks that are never blocked.
const LISTS: u32 = 11;

/// From this level on, a node can follow the cluster at an API port, and checks during its join whether it reaches a peer port.
pub(crate) const ENTRIES: u32 = 11;

/// From this level on, rules can have DNS names.
const DOMAINS: u32 = 12;

/// From this level on, there are port forwards and masquerading.
const NAT: u32 = 13;

/// From this level on, a stored policy can have the name that the hosts derive from a NatPolicy.
const SHARED_NAT_NAMES: u32 = 14;

/// From this level on, a block can be limited to one host. An older member would enforce it too.
const HOST_BLOCKS: u32 = 14;

/// From this level on, each host answers the inquiry of a diagnosis.
pub const DIAGNOSIS: u32 = 15;

/// From this level on, the leader records the hosts without a connection. An older leader would not delete such a record.
pub const SILENT_HOSTS: u32 = 14;

/// From this level on, a token can have the options of `protect` and can be ephemeral, and a removal can purge its host.
pub const FLEETS: u32 = 14;

/// From this level on, a protected host filters the pods at `cali…` interfaces.
pub const FILTERED_PODS: u32 = 15;

/// From this level on, `protect` closes forwarding, and each other opening that `appliance_resources::protection::Opening` lists.
pub const CLOSED_BY_DEFAULT: u32 = 16;

/// What members below a level cannot enforce completely. The last entry is for tests.
const FEATURES: &[Feature] = &[
    Feature { level: 3, name: "a NetworkSet", used_by: |object| object.kind() == Kind::NetworkSet },
    // Older versions evaluate it after all others.
    Feature {
        level: 4,
        name: "a Tier without spec.order",
        used_by: |object| matches!(object, AnyResource::Tier(tier) if tier.spec.order.is_none()),
    },
    Feature {
        level: 4,
        name: "policy for workloads, before connection tracking or before NAT",
        used_by: |object| match object {
            AnyResource::NetworkPolicy(_) => true,
            AnyResource::GlobalNetworkPolicy(policy) => policy.spec.do_not_track || policy.spec.pre_dnat,
            _ => false,
        },
    },
    // Older versions would write the objects of a trial while it is open.
    Feature { level: 5, name: "a Trial", used_by: |object| object.kind() == Kind::Trial },
    // Older versions would accept changes of policy that break a test.
    Feature { level: 6, name: "a PolicyTest", used_by: |object| object.kind() == Kind::PolicyTest },
    // Older versions would accept changes without a trial.
    Feature { level: 6, name: "SafetySettings", used_by: |object| object.kind() == Kind::SafetySettings },
    Feature { level: 6, name: "a Disarm", used_by: |object| object.kind() == Kind::Disarm },
    Feature {
        level: LARGE_VALUES,
        name: "spec.historyLimitMiB",
        used_by: |object| matches!(object, AnyResource::SafetySettings(settings) if settings.spec.history_limit_mib.is_some()),
    },
    Feature {
        level: RESTRICTIONS,
        name: "a ClusterAccess",
        used_by: |object| object.kind() == Kind::ClusterAccess,
    },
    Feature {
        level: PROTECTION,
        name: "a protected host",
        used_by: |object| matches!(object, AnyResource::HostEndpoint(endpoint) if endpoint.is_protected()),
    },
    Feature { level: PROTECTION, name: "a block", used_by: |object| object.block().is_some() },
    Feature {
        level: PROTECTION,
        name: "a rule that rejects, has a limit or expires",
        used_by: |object| object.rules().any(|rule| rule.options() != RuleOptions::default()),
    },
    Feature {
        level: INTERFACES,
        name: "a rule with interfaces",
        used_by: |object| object.rules().any(Rule::has_interfaces),
    },
    Feature {
        level: 11,
        name: "a limit per /64",
        used_by: |object| object.rules().filter_map(|rule| rule.options().limit).any(|limit| limit.per_64),
    },
    Feature {
        level: INTERFACES,
        name: "a failsafe port with an interface",
        used_by: |object| matches!(object, AnyResource::FelixConfiguration(own) if own.spec.has_failsafe_interfaces()),
    },
    Feature {
        level: INTERFACES,
        name: "a protected host with settings for guests or forwarding",
        used_by: |object| match object {
            AnyResource::HostEndpoint(endpoint) => Scope::of(endpoint).is_some_and(|scope| {
                scope.closes_forwarding() || !scope.inherits(Opening::Guests) || !scope.declared.is_empty()
            }),
            _ => false,
        },
    },
    Feature { level: LISTS, name: "a ListSource", used_by: |object| object.kind() == Kind::ListSource },
    Feature {
        level: LISTS,
        name: "spec.neverBlock",
        used_by: |object| matches!(object, AnyResource::SafetySettings(settings) if !settings.spec.never_block.is_empty()),
    },
    Feature {
        level: DOMAINS,
        name: "a rule with DNS names",
        used_by: |object| object.rules().any(Rule::has_domains),
    },
    Feature { level: NAT, name: "NAT", used_by: |object| object.kind() == Kind::NatPolicy },
    // Older versions derive an invalid policy from it, and close their host.
    Feature {
        level: 14,
        name: "NAT with a very long selector (--at), a repeated network or an end after the year 2200",
        used_by: admission::exceeds_policy_limits,
    },
    Feature {
        level: HOST_BLOCKS,
        name: "a block for one host",
        used_by: |object| only_host(object.meta()).is_some(),
    },
    Feature {
        level: 14,
        name: "--past-docker",
        used_by: |object| match object {
            AnyResource::NatPolicy(nat) => nat.spec.past_docker,
            _ => object.rules().any(|rule| rule.options().past_docker),
        },
    },
    Feature { level: 14, name: "deny --except", used_by: |object| object.rules().any(Rule::has_exception) },
    Feature {
        level: 14,
        name: "NAT with --address, --source or --except",
        used_by: |object| {
            let AnyResource::NatPolicy(NatPolicy { spec, .. }) = object else { return false };

            spec.port_forward.iter().any(|forward| forward.address.is_some())
                || spec.masquerade.iter().any(|own| !own.source.is_empty() || !own.except.is_empty())
        },
    },
    Feature {
        level: 15,
        name: "allow or deny with --address",
        used_by: |object| object.rules().any(Rule::is_before_nat),
    },
    Feature {
        level: 15,
        name: "--past-docker without --forward",
        used_by: |object| {
            let for_host = object.policy().filter(|spec| !spec.apply_on_forward);
            for_host.is_some_and(|spec| spec.ingress.iter().any(|rule| rule.options().past_docker))
        },
    },
    Feature {
        level: 15,
        name: "port-forward any",
        used_by: |object| {
            let AnyResource::NatPolicy(NatPolicy { spec, .. }) = object else { return false };

            spec.port_forward.iter().any(|forward| forward.whole_address)
        },
    },
    Feature { level: SUPPORTED + 1, name: "an annotation for tests", used_by: faults::uses_newer_feature },
];

struct Feature {
    level: u32,
    name: &'static str,
    used_by: fn(&AnyResource) -> bool,
}

/// The level of the cluster, in the store. Without a record it is 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LevelRecord {
    pub(crate) level: u32,
    #[serde(flatten)]
    pub(crate) other: Other,
}

/// The level that this member supports.
pub fn supported() -> u32 {
    SUPPORTED + u32::from(faults::newer_version())
}

/// The level of the cluster, in the state of this member.
pub fn of_cluster(reader: &Reader) -> Result<u32, Fatal> {
    let record = reader.get_and_keep(&Key::from(records::FEATURE_LEVEL))?;
    Ok(record.map_or(0, |record| level_of(&record.value)))
}

/// Whether this version is too old for the cluster, so that the host keeps its last rules.
pub fn is_too_old(reader: &Reader) -> bool {
    of_cluster(reader).is_ok_and(|level| level > supported())
}

/// The level in the stored record. An unreadable record counts as the highest level, because a much newer version must have written it.
pub(crate) fn level_of(record: &[u8]) -> u32 {
    records::decode::<LevelRecord>(record).map_or(u32::MAX, |record| record.level)
}

/// The oldest protocol that members may speak at a level: older versions would ignore the level.
pub(crate) fn oldest_protocol(level: u32) -> u32 {
    match level {
        0 => transport::PROTOCOL_OLDEST,
        1 => records::PROTOCOL_WITH_LEVELS,
        2..LARGE_VALUES => records::PROTOCOL_WITH_REPLICAS,
        LARGE_VALUES => records::PROTOCOL_WITH_LARGE_VALUES,
        RESTRICTIONS..UPLOADED_WRITES => records::PROTOCOL_WITH_RESTRICTIONS,
        _ => records::PROTOCOL_WITH_UPLOADS,
    }
}

/// Why an object needs a higher level than the cluster has, and what to do about it.
pub fn missing_level(reader: &Reader, resource: &AnyResource) -> Result<Option<Message>, Fatal> {
    let used = FEATURES.iter().filter(|feature| (feature.used_by)(resource));
    let Some(feature) = used.max_by_key(|feature| feature.level) else { return Ok(None) };
    why_below(reader, feature.level, feature.name)
}

/// Why a new object cannot have this key yet, and what to do about it.
///
/// A member of level 13 enforces only one of a stored and a derived policy with the same name, and so could lose a Deny. Below that
/// level, there are no derived policies.
pub fn reserved_name(reader: &Reader, key: &ResourceKey) -> Result<Option<Message>, Fatal> {
    let can_clash = key.kind == Kind::GlobalNetworkPolicy && admission::nat_name(&key.name).is_some();
    if !can_clash || of_cluster(reader)? < NAT {
        return Ok(None);
    }

    why_below(reader, SHARED_NAT_NAMES, "a name that begins with appliance-nat-")
}

/// Why something cannot be used if the cluster has a lower level than `needed`, and what to do about it.
pub fn why_below(reader: &Reader, needed: u32, name: &str) -> Result<Option<Message>, Fatal> {
    let level = of_cluster(reader)?;
    if needed <= level {
        return Ok(None);
    }
    let (_, members) = reader.list(&Key::from(MEMBERS))?;
    let members = members.iter().filter_map(|member| records::decode::<MemberRecord>(&member.value).ok());
    let older: Vec<String> = members
        .filter(|member| member.supported_level() < needed)
        .map(|member| format!("{} (version {})", member.name, member.version))
        .collect();
    let action = match older.as_slice() {
        [] => Message::from("all members support it, so the level rises in a moment: try again"),
        older => Message::from(format!("these members cannot enforce it: {}. ", older.join(", ")))
            .then("Upgrade them; if they are switched off, ")
            .mention("cluster raise-feature-level")
            .then(" goes on without them"),
    };

    let problem = format!("{name} needs feature level {needed}, the cluster has {level}; ");
    Ok(Some(Message::from(problem).then(action)))
}

#[test]
fn past_docker_needs_a_higher_level_for_published_ports() {
    let level = |apply_on_forward: bool| {
        let rule = serde_json::json!({"action": "Allow", "metadata": {"annotations": {"appliance/past-docker": "true"}}});
        let policy = serde_json::json!({
            "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": {"name": "web"},
            "spec": {"applyOnForward": apply_on_forward, "ingress": [rule]},
        });
        let policy = AnyResource::GlobalNetworkPolicy(serde_json::from_value(policy).unwrap());

        FEATURES.iter().filter(|feature| (feature.used_by)(&policy)).map(|feature| feature.level).max()
    };

    assert_eq!([level(true), level(false)], [Some(14), Some(15)]);
}

#[test]
fn whole_address_needs_a_higher_level_than_its_single_ports() {
    let level = |forward: serde_json::Value| {
        let policy = serde_json::json!({
            "apiVersion": "appliance/v1", "kind": "NatPolicy", "metadata": {"name": "mail"},
            "spec": {"selector": "all()", "portForward": forward},
        });
        let policy = AnyResource::NatPolicy(serde_json::from_value(policy).unwrap());

        FEATURES.iter().filter(|feature| (feature.used_by)(&policy)).map(|feature| feature.level).max()
    };

    let single = serde_json::json!({"port": 25, "address": "192.0.2.7", "toAddress": "10.0.0.5"});
    let whole = serde_json::json!({"wholeAddress": true, "address": "192.0.2.7", "toAddress": "10.0.0.5"});
    assert_eq!([level(single), level(whole)], [Some(14), Some(15)]);
}
