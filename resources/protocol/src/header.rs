//! The HTTP headers that this API adds to those of Kubernetes.

use http::HeaderName;

/// The reason for a write. It is stored with the revision.
pub const REASON_HEADER: HeaderName = HeaderName::from_static("appliance-reason");
/// The reason for a write without the PolicyTests. It is stored with the revision.
pub const SKIP_TESTS_HEADER: HeaderName = HeaderName::from_static("appliance-skip-tests");
/// The request id of a write. Requests with the same id have one effect.
pub const REQUEST_HEADER: HeaderName = HeaderName::from_static("appliance-request");
/// The value of `SSH_CONNECTION` in the shell of the operator.
pub const SESSION_HEADER: HeaderName = HeaderName::from_static("appliance-session");
/// The ports of the host's SSH server, separated by commas. `ctl` finds them, because the node may not inspect other processes.
pub const SSH_PORTS_HEADER: HeaderName = HeaderName::from_static("appliance-ssh-ports");
/// The SSH ports whose connections count as the operator's, separated by commas. `ctl` sends it if it cannot name its own connection.
pub const LOGIN_PORTS_HEADER: HeaderName = HeaderName::from_static("appliance-login-ports");
/// The ports of the programs whose tun devices carry the operator's SSH session, such as `wg0/17/51820`, separated by blanks.
pub const TUN_PORTS_HEADER: HeaderName = HeaderName::from_static("appliance-tun-ports");
/// Marks a request that a member has forwarded, so that two members cannot forward it to each other for ever.
pub const FORWARDED: HeaderName = HeaderName::from_static("appliance-forwarded");
/// In a response: the name of the node.
pub const NODE_HEADER: HeaderName = HeaderName::from_static("appliance-node");
/// In a response: the version of the node.
pub const VERSION_HEADER: HeaderName = HeaderName::from_static("appliance-version");
/// In a response: the revision of the snapshot.
pub const REVISION_HEADER: HeaderName = HeaderName::from_static("appliance-revision");
/// In a response: the cluster id of the snapshot.
pub const CLUSTER_HEADER: HeaderName = HeaderName::from_static("appliance-cluster");
/// In a response: the positions of the `Warning` headers whose cause a later write can remove, from 0 and separated by commas.
pub const STATE_WARNINGS_HEADER: HeaderName = HeaderName::from_static("appliance-state-warnings");
/// In a response to `ctl`: `true` if the node knows of a host that is down, is too old or cannot save its rules, else `false`. Such a
/// node serves `/cluster/enforcement`.
pub const SILENT_HOSTS_HEADER: HeaderName = HeaderName::from_static("appliance-silent-hosts");
/// In the response to a deletion by `ctl`, twice: the first and the last revision at which the deletion can have happened. The Status in
/// the body names no revision.
pub const DELETED_WITHIN_HEADER: HeaderName = HeaderName::from_static("appliance-deleted-within");
/// In a response to `ctl`: all `Warning` headers once more, as a JSON list of messages with their parts.
pub const WARNING_PARTS_HEADER: HeaderName = HeaderName::from_static("appliance-warning-parts");
