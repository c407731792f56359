//! The views of the commands that operate the cluster. They answer three questions: is everything well, how many hosts may fail, and
//! what should I do?
//!
//! The views avoid Raft's terms: they say "a host that votes" for a voter, and "the rules can be changed" for a quorum. `-o wide` adds the
//! tables of `output`, which use Raft's terms.

pub(crate) mod access;
pub(crate) mod health;
pub(crate) mod members;
