//! What a policy means, calculated without a kernel.
//!
//! * [`evaluator`] calculates what the policy of a host does with a packet.
//! * [`tracer`] finds out whether a client can connect to a server, and which rule decides.
//! * [`diagnosis`] follows that connection to its end, through the bans of other programs to the socket.
//! * [`access`] has the table of who can reach what on a host, and the rows that a change of policy changes.
//! * [`policy_tests`] runs the cases of PolicyTests, and [`released::impact`] lists the verdicts that a change of policy changes.
//! * [`effects`] compares these verdicts with what a command has said, and warns of the differences.
//! * [`coverage`] decides how well a host is protected, and [`openings`] what the policy of another store would open on it.
//! * [`replacement`] turns the step to the policy of another store into an ordinary change.
//! * [`exposure`] says which ports of a host are open, and [`traffic`] explains what hosts have seen.
//! * [`kubernetes`] finds the rules that keep a Kubernetes cluster working on protected hosts.
//! * [`words`] decides how a rule and the cause of a verdict are called for people.
//!
//! The dataplane must not use this crate: tests compare the two, so each finds the errors of the other. Like `appliance-resources`,
//! it has no I/O, no clock, no threads and no random order.

pub mod access;
pub mod blocked_address;
pub mod coverage;
pub mod diagnosis;
pub mod effects;
pub mod evaluator;
pub mod exposure;
pub mod kubernetes;
pub mod openings;
pub mod policy_tests;
pub mod prepared_source;
pub mod released;
pub mod remedy;
pub mod replacement;
pub mod tracer;
pub mod traffic;
pub mod words;
