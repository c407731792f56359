//! The responses to a Trace, which is calculated or follows real packets.
//!
//! The type parameters are the enums that a newer node can extend. A node uses their defaults, and a client the aliases in [`received`].

use appliance_analysis::tracer::{Answer, Remark};
use appliance_resources::Action;
use appliance_resources::packet::live_trace::Recording;
use appliance_resources::rule::verdict::Verdict;
use serde::{Deserialize, Serialize};

use crate::enforcement::LaggingHost;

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
