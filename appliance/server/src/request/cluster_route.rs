//! The paths below `/cluster/`, and the role that each needs.

use appliance_cluster::access::caller::Caller;
use appliance_cluster::access::role::Role;
use http::Method;

use crate::request::path::{RouteError, segment};

pub(crate) const ROOT: &str = "/cluster/";

/// A request below `/cluster/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClusterTarget {
    Status,
    /// What each node has reported last, for other nodes.
    Hosts,
    /// The hosts that lack a change which can affect them.
    Enforcement,
    /// The addresses that hosts report for their interfaces.
    Addresses,
    /// Add a new node, or a node that has lost its data.
    Join,
    /// Tell a node with a token what its join would write.
    JoinPreview,
    /// Calculate what one of the other requests would open and close.
    Plan,
    ListTokens,
    CreateToken,
    /// Revoke the join token with this id.
    RevokeToken(String),
    /// Promote the member with this id or name.
    Promote(String),
    /// Demote the member with this id or name.
    Demote(String),
    /// Remove the member with this id or name.
    Remove(String),
    /// Restrict the member with this id or name.
    Restrict(String),
    /// Lift the restriction of the member with this id or name.
    Unrestrict(String),
    /// Remove the member, and revoke what was created with its credentials.
    RemoveStolen(String),
    /// Remove the members that meet some conditions.
    RemoveSeveral,
    /// Give this node name to another host.
    Replace(String),
    TransferLeadership,
    /// Raise the level without waiting for members that are switched off.
    RaiseFeatureLevel,
    /// Ask every node to answer.
    Ping,
    /// Pass a question of a replica to the nodes.
    Questions,
    Snapshot,
    Authority,
    RotateAuthority,
    ListCredentials,
    CreateCredential,
    /// Revoke the credential with this id.
    RevokeCredential(String),
    /// Revoke the credentials of a user or of a host.
    RevokeCredentials,
    /// Make a new cluster of this member.
    Recover,
    /// Let the hosts follow a cluster that has lost some of their changes.
    Resume,
    /// Replace the data of this member by a copy from the other members.
    Reseed,
    /// Make this node a member of another cluster.
    Switch,
    /// Make this node accept all traffic after its removal.
    Open,
}

/// The role that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// No role, because the request contains a token.
    Anyone,
    /// Any role.
    Reader,
    /// Any role except that of a restricted node.
    Unrestricted,
    /// Only an unrestricted node, which has checked the role of its own client. Such a node can be trusted with that, because it also has
    /// the credentials of an administrator.
    Node,
    /// An administrator, or root on this host. The request changes only this host.
    Owner,
    Admin,
}

impl ClusterTarget {
    pub(crate) fn access(&self) -> Access {
        match self {
            ClusterTarget::Join | ClusterTarget::JoinPreview => Access::Anyone,
            ClusterTarget::Status | ClusterTarget::Hosts | ClusterTarget::Addresses => Access::Reader,
            ClusterTarget::Ping | ClusterTarget::Enforcement => Access::Unrestricted,
            ClusterTarget::Reseed | ClusterTarget::Switch | ClusterTarget::Open | ClusterTarget::Plan => {
                Access::Owner
            }
            ClusterTarget::Questions => Access::Node,
            _ => Access::Admin,
        }
    }

    /// The verb in errors and metrics.
    pub(crate) fn verb(&self) -> &'static str {
        match self {
            ClusterTarget::Status
            | ClusterTarget::Hosts
            | ClusterTarget::Enforcement
            | ClusterTarget::Addresses
            | ClusterTarget::ListTokens
            | ClusterTarget::Snapshot
            | ClusterTarget::Authority
            | ClusterTarget::ListCredentials => "get",
            ClusterTarget::RevokeToken(_) | ClusterTarget::Remove(_) | ClusterTarget::RevokeCredential(_) => {
                "delete"
            }
            _ => "create",
        }
    }
}

/// Whether a client may send a request.
pub(crate) fn allows(caller: &Caller, target: &ClusterTarget) -> bool {
    let Some(role) = caller.role() else { return target.access() == Access::Anyone };
    match target.access() {
        Access::Anyone | Access::Reader => true,
        Access::Unrestricted => !matches!(role, Role::Restricted(_)),
        Access::Node => matches!(role, Role::Node(_)),
        Access::Owner => *role == Role::Admin || caller.is_at_socket(),
        Access::Admin => *role == Role::Admin,
    }
}

/// Parses a method and the path after [`ROOT`].
pub(crate) fn parse(method: &Method, rest: &str) -> Result<ClusterTarget, RouteError> {
    use ClusterTarget::*;
    let segments: Vec<&str> = rest.split('/').collect();
    let method = method.as_str();
    let only = |allowed: &str, target: ClusterTarget| match method == allowed {
        true => Ok(target),
        false => Err(RouteError::MethodNotAllowed),
    };
    let list_or_create = |list, create| match method {
        "GET" => Ok(list),
        "POST" => Ok(create),
        _ => Err(RouteError::MethodNotAllowed),
    };
    match segments[..] {
        ["status"] => only("GET", Status),
        ["hosts"] => only("GET", Hosts),
        ["enforcement"] => only("GET", Enforcement),
        ["addresses"] => only("GET", Addresses),
        ["join"] => only("POST", Join),
        ["join-preview"] => only("POST", JoinPreview),
        ["plans"] => only("POST", Plan),
        ["tokens"] => list_or_create(ListTokens, CreateToken),
        ["tokens", id] => only("DELETE", RevokeToken(segment(id)?)),
        ["members", member] => only("DELETE", Remove(segment(member)?)),
        ["members", member, "promote"] => only("POST", Promote(segment(member)?)),
        ["members", member, "demote"] => only("POST", Demote(segment(member)?)),
        ["members", member, "restrict"] => only("POST", Restrict(segment(member)?)),
        ["members", member, "unrestrict"] => only("POST", Unrestrict(segment(member)?)),
        ["members", member, "stolen"] => only("POST", RemoveStolen(segment(member)?)),
        ["members", member, "replace"] => only("POST", Replace(segment(member)?)),
        ["removals"] => only("POST", RemoveSeveral),
        ["revocations"] => only("POST", RevokeCredentials),
        ["leader"] => only("POST", TransferLeadership),
        ["feature-level"] => only("POST", RaiseFeatureLevel),
        ["ping"] => only("POST", Ping),
        ["questions"] => only("POST", Questions),
        ["snapshot"] => only("GET", Snapshot),
        ["ca"] => only("GET", Authority),
        ["ca", "rotate"] => only("POST", RotateAuthority),
        ["credentials"] => list_or_create(ListCredentials, CreateCredential),
        ["credentials", id] => only("DELETE", RevokeCredential(segment(id)?)),
        ["recover"] => only("POST", Recover),
        ["resume"] => only("POST", Resume),
        ["reseed"] => only("POST", Reseed),
        ["switch"] => only("POST", Switch),
        ["open"] => only("POST", Open),
        _ => Err(RouteError::NotFound),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(method: &str, rest: &str) -> Result<ClusterTarget, RouteError> {
        parse(&Method::from_bytes(method.as_bytes()).expect("method"), rest)
    }

    #[test]
    fn each_path_accepts_only_its_method() {
        for (method, rest, expected) in [
            ("GET", "status", ClusterTarget::Status),
            ("GET", "addresses", ClusterTarget::Addresses),
            ("POST", "join", ClusterTarget::Join),
            ("GET", "tokens", ClusterTarget::ListTokens),
            ("POST", "tokens", ClusterTarget::CreateToken),
            ("DELETE", "tokens/a", ClusterTarget::RevokeToken("a".to_owned())),
            ("POST", "members/n%2D1/promote", ClusterTarget::Promote("n-1".to_owned())),
            ("POST", "members/n/demote", ClusterTarget::Demote("n".to_owned())),
            ("DELETE", "members/n", ClusterTarget::Remove("n".to_owned())),
            ("POST", "members/n/restrict", ClusterTarget::Restrict("n".to_owned())),
            ("POST", "members/n/stolen", ClusterTarget::RemoveStolen("n".to_owned())),
            ("POST", "leader", ClusterTarget::TransferLeadership),
            ("POST", "feature-level", ClusterTarget::RaiseFeatureLevel),
            ("POST", "ping", ClusterTarget::Ping),
            ("GET", "snapshot", ClusterTarget::Snapshot),
            ("GET", "ca", ClusterTarget::Authority),
            ("POST", "ca/rotate", ClusterTarget::RotateAuthority),
            ("GET", "credentials", ClusterTarget::ListCredentials),
            ("POST", "credentials", ClusterTarget::CreateCredential),
            ("DELETE", "credentials/a", ClusterTarget::RevokeCredential("a".to_owned())),
            ("POST", "recover", ClusterTarget::Recover),
            ("POST", "resume", ClusterTarget::Resume),
            ("POST", "reseed", ClusterTarget::Reseed),
        ] {
            assert_eq!(check(method, rest), Ok(expected), "{method} {rest}");
            assert_eq!(check("PATCH", rest), Err(RouteError::MethodNotAllowed), "{rest}");
        }
        for rest in ["", "ca/", "ca/key", "tokens/", "tokens/a/b", "members", "tokens/a%2Fb"] {
            assert_eq!(check("DELETE", rest), Err(RouteError::NotFound), "{rest}");
        }
    }
}
