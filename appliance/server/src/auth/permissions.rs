//! Decides which verbs each role may use on which kinds. The roles for the paths below `/cluster/` are in `request/cluster_route.rs`.

use appliance_cluster::access::caller::Caller;
use appliance_cluster::access::role::Role;
use appliance_resources::{FailureCause, Kind, Status, Writers};

use crate::request::{Scope, Verb};

/// The kinds that an operator writes. Only administrators and nodes write the others.
pub(crate) fn operator_kinds() -> Vec<Kind> {
    Kind::ALL.iter().copied().filter(|kind| kind.info().writers == Writers::Operators).collect()
}

/// The kinds of which a node writes its own object.
pub(crate) const NODE_KINDS: [Kind; 2] = [Kind::Node, Kind::NodeReport];

pub(crate) const NODE_VERBS: [Verb; 4] = [Verb::Create, Verb::Get, Verb::Patch, Verb::Update];

/// Whether a role allows a request. A node may not delete its Node: its endpoints, and so its firewall, would be
/// deleted too.
pub(crate) fn allows(role: &Role, verb: Verb, scope: &Scope) -> bool {
    match role {
        _ if scope.kind.info().writers == Writers::Nodes && !verb.reads() => false,
        Role::Admin => true,
        // `unblock --list` must also end the downloads.
        Role::Operator if scope.kind == Kind::ListSource && verb == Verb::Delete => true,
        Role::Operator => verb.reads() || scope.kind.info().writers == Writers::Operators,
        Role::Viewer => verb.reads(),
        // A node forwards requests for reports to the leader.
        Role::Node(_) | Role::Restricted(_) if scope.kind == Kind::NodeReport && verb.reads() => true,
        Role::Restricted(_) => false,
        Role::Node(node) => {
            let is_own = match verb {
                // The name of a new object is in the body. It is checked again when the body has been read.
                Verb::Create => scope.name.as_deref().is_none_or(|name| name == node),
                _ => scope.name.as_deref() == Some(node),
            };
            NODE_VERBS.contains(&verb) && NODE_KINDS.contains(&scope.kind) && is_own
        }
    }
}

/// The error for a request that is not allowed.
pub(crate) fn denial(caller: &Caller, verb: Verb, scope: &Scope) -> Status {
    let place = match &scope.namespace {
        Some(namespace) => format!("in the namespace {namespace:?}"),
        None => "at the cluster scope".to_owned(),
    };
    let remedy = if allows(&Role::Operator, verb, scope) && !verb.reads() {
        "; this needs the role operator"
    } else if allows(&Role::Admin, verb, scope) && !verb.reads() {
        "; this needs the role admin"
    } else {
        ""
    };

    let why = format!(
        "User {:?} cannot {} resource {:?} in API group {:?} {place}{remedy}",
        caller.name(),
        verb.name(),
        scope.kind.plural(),
        scope.kind.group()
    );
    let mut status = Status::forbidden(scope.kind, scope.name.as_deref().unwrap_or_default(), why);
    if !remedy.is_empty() {
        // The author of a command has named no resource.
        status.failure_mut().why = format!("User {:?} may not do that{remedy}", caller.name()).into();
    }
    status.with_cause(FailureCause::RoleLacksRight)
}

#[cfg(test)]
mod tests {
    use appliance_cluster::access::caller::{Identity, Proof};

    use super::*;

    fn check(role: &Role, verb: Verb, kind: Kind, name: Option<&str>) -> bool {
        allows(role, verb, &Scope { kind, namespace: None, name: name.map(str::to_owned) })
    }

    #[test]
    fn each_role_has_its_permissions() {
        let node = Role::Node("n1".into());
        for (role, verb, kind, name, expected) in [
            (&Role::Admin, Verb::Delete, Kind::FelixConfiguration, Some("default"), true),
            (&Role::Admin, Verb::Delete, Kind::Disarm, Some("n1"), false),
            (&Role::Operator, Verb::Create, Kind::HostEndpoint, None, true),
            (&Role::Operator, Verb::DeleteCollection, Kind::GlobalNetworkPolicy, None, true),
            (&Role::Operator, Verb::List, Kind::FelixConfiguration, None, true),
            (&Role::Operator, Verb::Patch, Kind::FelixConfiguration, Some("default"), false),
            (&Role::Operator, Verb::Update, Kind::Node, Some("n1"), false),
            (&Role::Operator, Verb::Update, Kind::NodeReport, Some("n1"), false),
            (&Role::Viewer, Verb::Watch, Kind::HostEndpoint, None, true),
            (&Role::Viewer, Verb::Create, Kind::HostEndpoint, None, false),
            (&Role::Viewer, Verb::DeleteCollection, Kind::HostEndpoint, None, false),
            (&node, Verb::Update, Kind::NodeReport, Some("n1"), true),
            (&node, Verb::Create, Kind::Node, None, true),
            (&node, Verb::Get, Kind::Node, Some("n1"), true),
            (&node, Verb::Update, Kind::NodeReport, Some("n2"), false),
            (&node, Verb::Create, Kind::NodeReport, Some("n2"), false),
            (&node, Verb::List, Kind::NodeReport, None, true),
            (&node, Verb::Delete, Kind::Node, Some("n1"), false),
            (&node, Verb::Get, Kind::GlobalNetworkPolicy, Some("n1"), false),
        ] {
            assert_eq!(check(role, verb, kind, name), expected, "{role:?} {verb:?} {kind:?} {name:?}");
        }
    }

    #[test]
    fn denial_names_caller_and_resource() {
        let caller = Caller {
            identity: Identity::User { name: "eve".into(), role: Role::Viewer },
            address: "192.0.2.1".into(),
            member: None,
            proof: Proof::Connection,
            provenance: Default::default(),
            connected: std::time::Instant::now(),
            is_local: false,
        };
        let scope = Scope { kind: Kind::Tier, namespace: None, name: Some("x".into()) };
        let status = denial(&caller, Verb::Delete, &scope);

        assert_eq!(status.why().to_string(), "User \"eve\" may not do that; this needs the role operator");
        assert_eq!(
            status.message,
            "tiers.projectcalico.org \"x\" is forbidden: User \"eve\" cannot delete resource \"tiers\" in API group \"projectcalico.org\" at the cluster scope; this needs the role operator"
        );
    }
}
