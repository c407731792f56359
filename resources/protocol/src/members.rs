//! The requests and responses of the commands that manage members: votes, trust, removal, leadership, ping, feature level, recovery, and
//! joining or leaving a cluster.

use std::collections::BTreeMap;

use appliance_resources::Message;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::path;
use crate::request::{Administration, Encoded, Request, Returning, Write, post};

/// The response to a command that has no other result. A client also reads the `Status` after a revocation as this type.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Done {
    /// What has happened, for the operator.
    pub message: String,
    /// The same text, with its commands as separate parts.
    pub parts: Message,
}

impl Done {
    /// A response for clients of all versions.
    pub fn new(message: impl Into<Message>) -> Done {
        let parts = message.into();
        Done { message: parts.to_string(), parts }
    }

    /// What a printer shows.
    pub fn text(&self) -> Message {
        Message::received(&self.parts, &self.message)
    }
}

/// The request of `cluster resume`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Resume {
    /// Only list the hosts.
    pub dry_run: bool,
    /// The hosts to which the operator has agreed. Without a list, all hosts resume.
    pub only: Option<Vec<String>>,
}

post!(Write, path::RESUME, Resume => Done);

impl Resume {
    /// The dry run.
    pub fn preview() -> Returning<Resume, ResumePreview> {
        Returning::new(Resume { dry_run: true, only: None })
    }
}

/// The response to a dry run of `cluster resume`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResumePreview {
    /// The names of the hosts that keep their last rules, one in each line.
    #[serde(rename = "message")]
    hosts: String,
    /// What the rules of the cluster would open, by host.
    pub opens: BTreeMap<String, String>,
    /// Always true. Without it, the last release does not send [`Resume::only`].
    pub can_select: bool,
    /// What the lost rules allowed, for each host that follows the cluster without them. The command ends these reports too.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lost: BTreeMap<String, String>,
    /// The hosts that may still return after a restore, and then need the command again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<String>,
}

impl ResumePreview {
    /// A response for clients of all versions.
    pub fn new(hosts: &[&str], opens: BTreeMap<String, String>) -> ResumePreview {
        ResumePreview { hosts: hosts.join("\n"), opens, can_select: true, ..ResumePreview::default() }
    }

    /// The names of the hosts that keep their last rules.
    pub fn hosts(&self) -> Vec<&str> {
        self.hosts.lines().collect()
    }
}

/// The identity of a member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberName {
    /// 16 hexadecimal digits.
    pub id: String,
    /// Empty for a member without a record.
    pub name: String,
}

/// The request that gives or takes the vote of the member with this id or name.
pub enum VoteChange<'a> {
    /// The member becomes a voter.
    Promote(&'a str),
    /// The member stops voting.
    Demote(&'a str, Demotion),
}

impl Request for VoteChange<'_> {
    type Class = Administration;
    type Response = Done;

    fn encode(&self) -> Encoded {
        match self {
            VoteChange::Promote(member) => for_member(member, "promote", json!({})),
            VoteChange::Demote(member, demotion) => for_member(member, "demote", json!(demotion)),
        }
    }
}

/// The request that changes how far the cluster trusts the member with this id or name.
pub enum MemberChange<'a> {
    /// The member can only read and enforce the rules.
    Restrict(&'a str),
    /// The member is trusted again.
    Unrestrict(&'a str),
    /// The member is removed.
    Remove(&'a str),
    /// The member is removed, and what was created with its credentials is revoked.
    RemoveStolen(&'a str),
    /// Another host gets the name of the member.
    Replace(&'a str, Replacement),
}

impl Request for MemberChange<'_> {
    type Class = Write;
    type Response = Done;

    fn encode(&self) -> Encoded {
        match self {
            MemberChange::Restrict(member) => for_member(member, "restrict", json!(Preview::default())),
            MemberChange::Unrestrict(member) => for_member(member, "unrestrict", json!({})),
            MemberChange::Remove(member) => Encoded::delete(path::item(path::MEMBERS, member)),
            MemberChange::RemoveStolen(member) => for_member(member, "stolen", json!(Preview::default())),
            MemberChange::Replace(member, replacement) => for_member(member, "replace", json!(replacement)),
        }
    }
}

fn for_member(member: &str, verb: &str, body: Value) -> Encoded {
    Encoded::post(format!("{}/{verb}", path::item(path::MEMBERS, member)), body)
}

/// The body of [`VoteChange::Demote`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Demotion {
    /// Remove the member from the Raft group, so that it is a replica.
    pub replica: bool,
}

/// The body of [`MemberChange::Restrict`] and [`MemberChange::RemoveStolen`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Preview {
    /// Only describe the effect.
    pub dry_run: bool,
}

/// Upper limit for the replicas that one revision removes. Each needs nine of the 1,024 compares and operations of a transaction.
pub const REMOVED_AT_ONCE_MAX: usize = 100;

/// The request to remove the hosts that meet all of these conditions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Removal {
    /// Names or ids. A voter is removed only if it is named here.
    pub hosts: Vec<String>,
    /// Labels that a host must have.
    pub labels: BTreeMap<String, String>,
    /// For how long a host must have been silent.
    pub silent_for_seconds: Option<u64>,
    /// Keep a voter even if it is named. A client that removes selected hosts one by one sets this.
    pub keeps_voters: bool,
    /// Also delete the labels, the protection and the own rules of the hosts.
    pub purge: bool,
    /// Only find the hosts.
    pub dry_run: bool,
}

post!(Write, path::REMOVALS, Removal => Removed);

/// The response to a [`Removal`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Removed {
    /// The hosts that are removed, or would be.
    pub hosts: Vec<RemovedHost>,
    /// The names of the hosts that meet the conditions, but stay because they vote or have received the request.
    pub kept: Vec<String>,
}

/// One host of a [`Removal`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovedHost {
    /// Its member.
    #[serde(flatten)]
    pub member: MemberName,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether its member was removed earlier, so that only its objects are left.
    pub was_removed: bool,
    /// For how long it has been silent. `None` if it is connected.
    pub silent_seconds: Option<u64>,
    /// With `purge`: the number of its own rules, blocks and lists.
    pub own_rules: usize,
}

/// The body of [`MemberChange::Replace`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Replacement {
    /// The fingerprint of the other host, from the alarm about its join.
    pub fingerprint: String,
}

/// The response to a change of a member. `ctl` reads only its [`Done`].
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberChanged {
    /// What has happened, for the operator.
    #[serde(flatten)]
    pub done: Done,
    /// The changed member.
    pub member: MemberName,
}

/// The request to transfer the leadership.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Transfer {
    /// The id or name of the new leader; `None` for any voter.
    pub to: Option<String>,
}

post!(Administration, path::LEADER, Transfer => Transferred);

/// The response to a [`Transfer`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Transferred {
    /// The new leader.
    pub leader: MemberName,
}

/// The request for a response from every node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Ping {
    /// How long the nodes have.
    pub timeout_ms: u64,
}

post!(Administration, path::PING, Ping => PingResult);

impl Default for Ping {
    fn default() -> Ping {
        Ping { timeout_ms: 5_000 }
    }
}

/// The response to a [`Ping`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PingResult {
    /// The number of nodes that responded.
    pub answered: usize,
    /// The names of the others.
    pub missing: Vec<String>,
    /// How long the ping took.
    pub milliseconds: u64,
}

/// The request to raise the feature level without the unreachable members.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RaiseLevel {}

post!(Administration, path::FEATURE_LEVEL, RaiseLevel => Done);

/// The response after the feature level has risen. `ctl` reads only its [`Done`].
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LevelRaised {
    /// What has happened, for the operator.
    #[serde(flatten)]
    pub done: Done,
    /// The new level.
    pub feature_level: u32,
    /// The members that do not support it.
    pub without: Vec<String>,
}

/// The request to make a new cluster of one member.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Recovery {
    /// The id of the cluster. It protects against a request to the wrong host.
    pub cluster: String,
    /// Recover although enough voters for a quorum respond.
    pub force: bool,
}

post!(Write, path::RECOVER, Recovery => Done);

/// The request to replace the data of this member by a copy from the others. The history guard checks that copy, so no rule is lost.
#[derive(Serialize)]
pub struct Reseed {}

post!(Administration, path::RESEED, Reseed => Done);

/// The request that this node joins another cluster.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Switch {
    /// `host:port` of the API of a member.
    pub address: String,
    /// A join token of that cluster.
    pub token: String,
    /// The name of the node there; `None` for the default.
    pub node_name: Option<String>,
    /// The URL of an HTTP proxy on the way to `address`.
    pub proxy: Option<String>,
    /// Join although the objects of this node are lost.
    pub discard: bool,
    /// Bring the objects of this node along.
    pub keep_rules: bool,
    /// Only return the summary.
    pub dry_run: bool,
}

post!(Write, path::SWITCH, Switch => Switched);

/// The response to a [`Switch`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Switched {
    /// This node in the other cluster.
    #[serde(flatten)]
    pub member: MemberName,
    /// What happens to the objects of this node. Empty if it has none.
    pub summary: Message,
    /// Why the cluster lacks some of the objects that this node has brought along.
    pub refusal: Option<Message>,
    /// Whether the host will follow the cluster even if that opens something.
    pub has_consent: bool,
    /// For a host that was a member already: the parts of the token that it lacks, each with the command that applies it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unapplied: Vec<Message>,
}

/// The request that this node, which is removed, accepts all traffic.
#[derive(Serialize)]
pub struct Open {}

post!(Write, path::OPEN, Open => Opening);

/// The response to an [`Open`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Opening {
    /// Whether the host accepts all traffic. If not, the client repeats the request.
    pub open: bool,
}
