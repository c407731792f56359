//! The views of the commands that operate the cluster. They answer three questions: is everything well, how many hosts may fail, and
//! what should I do?
//!
//! They have none of Raft's terms. A voter is a host that votes, and a quorum is what a change of the rules needs. `-o wide` adds the
//! tables of `output`, which have these terms.

pub(crate) mod access;
pub(crate) mod health;
pub(crate) mod members;
