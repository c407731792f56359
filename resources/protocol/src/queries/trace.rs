//! A Trace says whether a client can connect to a server. The node calculates that, or follows real packets.
//!
//! The responses are generic over the enums that a newer node can extend. A node uses the default types. A client uses the aliases in
//! [`received`], which accept unknown variants.

use std::net::SocketAddr;

use appliance_analysis::tracer::{Answer, Remark};
use appliance_resources::Action;
use appliance_resources::packet::live_trace::Recording;
use appliance_resources::rule::verdict::Verdict;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::query;
use crate::enforcement::LaggingHost;
use crate::flags::flags;

query!("Trace", "traces", TraceRequest => received::TraceStatus, TraceFlags);

/// The spec of a Trace.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TraceRequest {
    /// The client.
    pub from: String,
    /// The server, with its port or protocol.
    pub to: String,
    /// The interface at which the packet arrives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The interface through which the packet leaves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub out_interface: Option<String>,
    /// A host that forwards the connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// The new destination, if a host translates it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dnat: Option<SocketAddr>,
    /// Trace real packets. The response is then a [`LiveTraceStatus`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub live: bool,
    /// How long a live trace runs. Without a duration, the first packet ends the trace.
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub duration: Option<String>,
    /// The state at this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The state at this time.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "time::serde::rfc3339::option")]
    pub time: Option<time::OffsetDateTime>,
    /// Objects that replace the stored ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<Value>,
    /// The state with the open trial.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trial: bool,
    /// A step for each rule that does not match.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rules: bool,
    /// The parameters of the URL.
    #[serde(skip)]
    pub flags: TraceFlags,
}

impl TraceRequest {
    /// Whether the trace is about the present, and not about an earlier revision.
    pub fn is_current(&self) -> bool {
        self.revision.is_none() && self.time.is_none()
    }
}

flags! {
    /// The optional parts of the response to a Trace.
    pub struct TraceFlags {
        /// The node asks the hosts on the way for their state, and names those that lack the current rules.
        pub lagging: bool,
    }
}

/// The status of a Trace.
#[derive(Serialize, Deserialize)]
pub struct TraceStatus<A = Answer> {
    /// The revision of the policy.
    pub revision: u64,
    /// The result at this revision.
    #[serde(flatten)]
    pub answer: A,
    /// With the query parameter `lagging`: the hosts on the way that do not enforce the current rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<LaggingHost>,
}

/// The status of a Trace with `live`.
#[derive(Serialize, Deserialize)]
pub struct LiveTraceStatus<V: Default = Verdict, A: Default = Action> {
    /// `None` if the packets have different verdicts, or if some are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<V>,
    /// The hosts on the way.
    pub hosts: Vec<Host<V, A>>,
    /// Why no program accepts the packets that have passed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<Remark>,
}

/// The result of one host in a live trace.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Host<V: Default = Verdict, A: Default = Action> {
    /// Its name.
    pub node: String,
    /// Why the host has not traced until the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What it has seen.
    #[serde(flatten)]
    pub recording: Recording<V, A>,
}

/// The same types as a client decodes them from a node of any version.
#[expect(missing_docs, reason = "each alias has the documentation of its type")]
pub mod received {
    use appliance_analysis::tracer;
    use appliance_resources::PolicyType;
    use appliance_resources::packet::live_trace;

    use super::{Action, Verdict};
    use crate::OpenEnum;

    pub type TraceStatus = super::TraceStatus<Answer>;
    pub type Answer = tracer::Answer<OpenEnum<Verdict>, OpenEnum<PolicyType>, Step>;
    pub type Half = tracer::Half<OpenEnum<Verdict>, OpenEnum<PolicyType>, Step>;
    pub type Step = tracer::Step<OpenEnum<Action>>;
    pub type Choice = tracer::Choice<OpenEnum<Verdict>>;

    pub type LiveTraceStatus = super::LiveTraceStatus<OpenEnum<Verdict>, OpenEnum<Action>>;
    pub type Host = super::Host<OpenEnum<Verdict>, OpenEnum<Action>>;
    pub type Packet = live_trace::TracedPacket<OpenEnum<Verdict>, OpenEnum<Action>>;
    pub type LiveStep = live_trace::Step<OpenEnum<Action>>;
}
