//! The paths of the admin API, and the functions that add names and parameters to a path.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The name of a file beside the socket. A node that could not start leaves the reason there.
pub const START_ERROR_FILE: &str = "start-error";

/// `GET`: the cluster as one member sees it.
pub const STATUS: &str = "/cluster/status";
/// `GET`: what each node has reported last, for other nodes.
pub const HOSTS: &str = "/cluster/hosts";
/// `GET`: the hosts that lack a change which can affect them.
pub const ENFORCEMENT: &str = "/cluster/enforcement";
/// `GET`: the addresses that hosts report for their interfaces.
pub const ADDRESSES: &str = "/cluster/addresses";
/// `GET` and `POST`: join tokens. `DELETE` on `/ID` revokes one.
pub const TOKENS: &str = "/cluster/tokens";
/// `GET` and `POST`: credentials of clients. `DELETE` on `/ID` revokes one.
pub const CREDENTIALS: &str = "/cluster/credentials";
/// `POST`: revokes the credentials of a user or of a host.
pub const REVOCATIONS: &str = "/cluster/revocations";
/// `GET`: the state of the certificate authority.
pub const CA: &str = "/cluster/ca";
/// `POST`: takes a step in the rotation of the certificate authority.
pub const CA_ROTATE: &str = "/cluster/ca/rotate";
/// `DELETE` on `/MEMBER`; `POST` on `/MEMBER/promote`, `demote`, `restrict`, `unrestrict` and `stolen`.
pub const MEMBERS: &str = "/cluster/members";
/// `POST`: transfers the leadership.
pub const LEADER: &str = "/cluster/leader";
/// `POST`: raises the feature level without the unreachable members.
pub const FEATURE_LEVEL: &str = "/cluster/feature-level";
/// `POST`: removes several members.
pub const REMOVALS: &str = "/cluster/removals";
/// `POST`: asks every node to respond.
pub const PING: &str = "/cluster/ping";
/// `GET`: a snapshot of the store.
pub const SNAPSHOT: &str = "/cluster/snapshot";
/// `POST`: makes a new cluster of one member.
pub const RECOVER: &str = "/cluster/recover";
/// `POST`: lets the hosts follow a cluster that has lost some of their changes.
pub const RESUME: &str = "/cluster/resume";
/// `POST`: replaces the data of a member by a copy from the others.
pub const RESEED: &str = "/cluster/reseed";
/// `POST`: makes this node a member of another cluster.
pub const SWITCH: &str = "/cluster/switch";
/// `POST`: makes a removed node accept all traffic.
pub const OPEN: &str = "/cluster/open";
/// `POST`: what a command for the cluster would open and close.
pub const PLANS: &str = "/cluster/plans";

/// Encodes everything in a path segment except letters, digits and `-._~`.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Appends the query parameters that have a value.
pub fn with_query(path: &str, parameters: &[(&str, Option<&str>)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(parameters.iter().filter_map(|(name, value)| value.map(|value| (name, value))));
    match query.finish() {
        query if query.is_empty() => path.to_string(),
        query => format!("{path}?{query}"),
    }
}

/// Encodes one segment of a path.
pub fn encode_segment(text: &str) -> impl fmt::Display + '_ {
    utf8_percent_encode(text, SEGMENT)
}

/// Appends the parameter that makes the node refuse an object with unknown fields.
pub fn strict(path: &str) -> String {
    with_query(path, &[("fieldValidation", Some("Strict"))])
}

/// The path of one item of a collection, such as `/cluster/members/node2`.
pub(crate) fn item(collection: &str, name: &str) -> String {
    format!("{collection}/{}", encode_segment(name))
}
