//! The requests that a command can send.
//!
//! A [`Query`] and an [`Admin`] request change no rule of any host, so every command may send them. Any other request with a body needs a
//! [`Permit`].

use appliance_protocol::path;
use http::Method;

use super::api_path::encode_segment;

/// The proof that a change has passed the gate. Besides [`DryRunOnly`], only the gate's `Checked` implements it, which `tests/source` checks.
pub trait Permit: Sync {
    /// Whether the node may only check the change. The client then marks the request as a dry run.
    fn is_dry_run(&self) -> bool;
}

/// A dry run changes nothing, so every command may send one.
pub(crate) struct DryRunOnly;

impl Permit for DryRunOnly {
    fn is_dry_run(&self) -> bool {
        true
    }
}

/// A kind whose creation stores nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    AdminPlans,
    Exposures,
    Impacts,
    RuleUsages,
    /// Ends open connections that the rules deny already, so it changes no rule.
    Severs,
    Suggestions,
    TestRuns,
    Traces,
    Traffics,
    WhoAmI,
}

/// A request of cluster administration that leaves the rules alone.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Admin<'a> {
    CreateCredential,
    CreateToken,
    Demote(&'a str),
    Ping,
    Promote(&'a str),
    RaiseFeatureLevel,
    /// The history guard checks the new copy of the data.
    Reseed,
    RevokeCredential(&'a str),
    RevokeCredentials,
    RevokeToken(&'a str),
    RotateAuthority,
    TransferLeadership,
}

impl Query {
    /// `parameters` is empty, or has the form `plan=true&advice=true`.
    pub(crate) fn path(self, parameters: &str) -> String {
        let collection = match self {
            Query::AdminPlans => path::PLANS,
            Query::Exposures => "/apis/appliance/v1/exposures",
            Query::Impacts => "/apis/appliance/v1/impacts",
            Query::RuleUsages => "/apis/appliance/v1/ruleusages",
            Query::Severs => "/apis/appliance/v1/severs",
            Query::Suggestions => "/apis/appliance/v1/suggestions",
            Query::TestRuns => "/apis/appliance/v1/testruns",
            Query::Traces => "/apis/appliance/v1/traces",
            Query::Traffics => "/apis/appliance/v1/traffics",
            Query::WhoAmI => "/apis/authentication.k8s.io/v1/selfsubjectreviews",
        };

        if parameters.is_empty() { collection.to_owned() } else { format!("{collection}?{parameters}") }
    }
}

impl Admin<'_> {
    pub(super) fn method_and_path(self) -> (Method, String) {
        let post = |path: &str| (Method::POST, path.to_owned());

        match self {
            Admin::CreateCredential => post(path::CREDENTIALS),
            Admin::CreateToken => post(path::TOKENS),
            Admin::Demote(member) => post(&cluster_path(path::MEMBERS, member, "demote")),
            Admin::Ping => post(path::PING),
            Admin::Promote(member) => post(&cluster_path(path::MEMBERS, member, "promote")),
            Admin::RaiseFeatureLevel => post(path::FEATURE_LEVEL),
            Admin::Reseed => post(path::RESEED),
            Admin::RevokeCredential(id) => (Method::DELETE, cluster_path(path::CREDENTIALS, id, "")),
            Admin::RevokeCredentials => post(path::REVOCATIONS),
            Admin::RevokeToken(id) => (Method::DELETE, cluster_path(path::TOKENS, id, "")),
            Admin::RotateAuthority => post(path::CA_ROTATE),
            Admin::TransferLeadership => post(path::LEADER),
        }
    }
}

/// The path of a named object below `/cluster/`, such as `/cluster/members/node2/promote`.
pub(crate) fn cluster_path(collection: &str, name: &str, verb: &str) -> String {
    let slash = if verb.is_empty() { "" } else { "/" };
    format!("{collection}/{}{slash}{verb}", encode_segment(name))
}
