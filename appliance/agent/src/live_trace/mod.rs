//! A *live trace* follows real packets through the kernel rules on the hosts of a connection.
//!
//! The member that receives the operator's request runs a session (`questions::trace_session`), which starts the trace on the hosts, reads
//! it every second, and stops it. The session sends each of these commands to all nodes. On the hosts that a command names, [`local`]
//! passes it to the dataplane.

pub mod local;
