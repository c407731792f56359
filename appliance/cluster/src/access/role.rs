//! The roles that an authenticated caller of the API can have. The server decides by the role whether it allows a request.

/// What a caller may do, in outline. The server crate defines the exact permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// May do everything.
    Admin,
    /// Reads everything and writes policy.
    Operator,
    /// Reads everything.
    Viewer,
    /// The node of this name. It writes only its own Node and NodeReport.
    Node(String),
    /// The node of this name on a restricted host, which may not change policy. It renews its certificate, and reads the status of the
    /// nodes.
    Restricted(String),
}

impl Role {
    /// The Kubernetes group that stands for the role, in certificates and in the responses to reviews such as `kubectl auth whoami`.
    pub fn group(&self) -> &'static str {
        match self {
            Role::Admin => "appliance:admin",
            Role::Operator => "appliance:operator",
            Role::Viewer => "appliance:viewer",
            Role::Node(_) => "appliance:node",
            Role::Restricted(_) => appliance_consensus::transport::RESTRICTED_GROUP,
        }
    }
}
