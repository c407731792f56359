//! The roles of callers.

/// What a user may do. The permissions of the server have the details.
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
    /// The node of this name, on a restricted host. It renews its certificate, and reads the status of the nodes.
    Restricted(String),
}

impl Role {
    /// The group that represents the role in certificates and reviews.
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
