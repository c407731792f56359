//! Calculates what a policy means, without a kernel and without sending a packet.
//!
//! Everything rests on two modules. [`evaluator`] calculates what one host does with one packet. [`tracer`] has the
//! [`PreparedPolicy`](tracer::PreparedPolicy), which is the policy of a whole cluster with the networks of its hosts, and follows one
//! connection from host to host.
//!
//! Six modules sum up many packets. They differ in their question, and in who reads the result:
//!
//! | module | question | used for |
//! |---|---|---|
//! | [`access`] | Who can reach which port of a host, and what does a change do to that? | `status` and the plan. New code starts here |
//! | [`exposure`] | Who can reach each listening socket, and which rules does the host have? | `status` and `report` |
//! | [`effects`] | Where does a change do more, or less, than its author has named? | the warnings after a command |
//! | [`openings`] | Would the policy of another store open anything, in any network? | the history guard, after a join or a restore |
//! | [`coverage`] | Does the policy apply to all interfaces of a host at all? | whether a host counts as protected |
//!
//! `exposure`, `effects` and `openings` use the search of `access`. `coverage` evaluates no rule.
//!
//! The other modules serve single features:
//!
//! * [`diagnosis`] finds what stops a connection apart from our rules, such as the ban of another program or a missing listener.
//! * [`traffic`] explains the flows that hosts have seen, and finds the [`remedy`] for a denied one.
//! * [`policy_tests`] runs the cases of PolicyTests.
//! * [`replacement`] turns the step to the policy of another store into an ordinary change.
//! * [`kubernetes`] finds the rules that keep a Kubernetes cluster working on protected hosts.
//! * [`default_forwarding`] finds the connections of a router that the default of `protect` denies.
//! * [`inherited`] decides what the migration after an upgrade may close.
//! * [`port_index`] finds the forwards or the conditions for a port among thousands.
//! * [`words`] decides how a rule and the cause of a verdict are called for people.
//!
//! The dataplane must not use this crate: tests compare the two, so each finds the errors of the other. Like `appliance-resources`, it has no
//! I/O, no clock, no threads and no random order.

pub mod access;
#[cfg(test)]
mod agreement_tests;
pub mod blocked_address;
pub mod coverage;
pub mod default_forwarding;
pub mod diagnosis;
pub mod effects;
pub mod evaluator;
pub mod exposure;
pub mod inherited;
pub mod kubernetes;
pub mod openings;
pub mod policy_tests;
pub mod port_index;
pub mod prepared_source;
pub mod remedy;
pub mod replacement;
pub mod tracer;
pub mod traffic;
pub mod words;
