//! Traces real packets on the hosts of a connection.
//!
//! The member that has the request of the operator runs a session (`questions::trace_session`): it starts the trace on the hosts, reads it every second,
//! and stops it. Each command is a question to all nodes. On the hosts that it names, [`local`] passes it to the dataplane.

pub mod local;
