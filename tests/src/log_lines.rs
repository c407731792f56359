//! Lines in the log of a node that several tests wait for.

/// The log line when consensus stops on that member.
pub const STOPPED: &str = "the data of this member differs from the other members' data";

/// The log line of a member that received a snapshot.
pub const SNAPSHOT_RECEIVED: &str = "received a snapshot of";
