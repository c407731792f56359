//! The reasons for which a member ends a connection. The other side receives and logs the reason.

use std::fmt;

use bincode::{Decode, Encode};

use super::{
    Bincode,
    frame::{self, Kind},
};

/// Upper limit for the text of a reason. It has room for a sentence with a path in it.
const REASON_BYTES_MAX: usize = 1_024;

const BINCODE: Bincode<{ 2 * REASON_BYTES_MAX }> =
    bincode::config::standard().with_limit::<{ 2 * REASON_BYTES_MAX }>();

/// Why a member ends a connection. New reasons must be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Rejection {
    /// There is no protocol version that both members support.
    Protocol { oldest: u32, newest: u32 },
    /// The rejecting member belongs to another cluster.
    WrongCluster { expected: u128 },
    /// The connecting member wanted to reach another member.
    WrongMember { expected: u64 },
    /// The certificate does not belong to the member that was named.
    WrongCertificate { shown: Option<u64>, claimed: u64 },
    /// The connecting member has reached itself.
    OwnAddress,
    /// The connecting member was removed from the cluster.
    Removed,
    /// Another process with the same member id is connected, and has priority over the connecting one (see `transport::process`).
    Superseded,
    /// The rejecting member receives too many snapshots, or waits for the end of an earlier process.
    Busy,
    /// The snapshot was not accepted.
    Snapshot { reason: String },
    /// The connecting node is not in the raft group, so it must connect as a replica.
    NotInGroup,
    /// The rejecting node is a replica that follows no member, or that follows the connecting node.
    Replica,
}

impl Rejection {
    pub(crate) fn snapshot(reason: impl Into<String>) -> Rejection {
        let mut reason = reason.into();
        while reason.len() > REASON_BYTES_MAX {
            reason.pop();
        }
        Rejection::Snapshot { reason }
    }

    /// Appends the rejection as a frame.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        // Encoding into memory does not fail.
        let body = bincode::encode_to_vec(self, BINCODE).unwrap_or_default();
        frame::write_body(out, Kind::Rejection, &body);
    }

    /// Reads the body of a frame. A reason that only later versions know is still a rejection.
    pub(crate) fn read(body: &[u8]) -> Rejection {
        match bincode::decode_from_slice(body, BINCODE) {
            Ok((Rejection::Snapshot { reason }, _)) => {
                // Without control characters, a peer cannot add lines to the log.
                let printable: String = reason.chars().filter(|char| !char.is_control()).collect();
                Rejection::snapshot(printable)
            }
            Ok((rejection, _)) => rejection,
            Err(_) => Rejection::snapshot("a reason that this version does not know"),
        }
    }
}

/// Both members log this text, so it says "connecting" and "rejecting" in place of "this" and "the other".
impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejection::Protocol { oldest, newest } => {
                write!(f, "no common protocol: the rejecting member supports versions {oldest} to {newest}")
            }
            Rejection::WrongCluster { expected } => {
                write!(f, "another cluster: the rejecting member belongs to {expected:032x}")
            }
            Rejection::WrongMember { expected } => {
                write!(f, "another member: the rejecting member is {expected:016x}")
            }
            Rejection::WrongCertificate { shown: Some(shown), claimed } => {
                write!(f, "the certificate belongs to member {shown:016x}, not to {claimed:016x}")
            }
            Rejection::WrongCertificate { shown: None, claimed } => {
                write!(f, "the certificate names no member, so it does not belong to {claimed:016x}")
            }
            Rejection::OwnAddress => write!(f, "the address is the connecting member's own"),
            Rejection::Removed => write!(f, "the connecting member was removed from the cluster"),
            Rejection::Superseded => write!(
                f,
                "another process with the same member id is connected; the data directory of this one is a copy"
            ),
            Rejection::Busy => write!(
                f,
                "the rejecting member is busy with other snapshots, or with an earlier process of this member"
            ),
            Rejection::NotInGroup => {
                write!(f, "the connecting node has left the raft group and continues as a replica")
            }
            Rejection::Replica => write!(f, "the rejecting node is a replica that follows no other member"),
            Rejection::Snapshot { reason } => write!(f, "the snapshot was not accepted: {reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;
    use crate::transport::wire::frame::{FRAME_BYTES_MAX, Split, split};

    fn sent(rejection: &Rejection) -> Rejection {
        let mut bytes = Vec::new();
        rejection.write(&mut bytes);
        match split(&mut BytesMut::from(&bytes[..]), FRAME_BYTES_MAX) {
            Ok(Split::Frame(frame)) => Rejection::read(&frame.body),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn rejection_is_decoded_as_it_was_encoded() {
        let rejections = [
            Rejection::Protocol { oldest: 1, newest: 2 },
            Rejection::WrongCluster { expected: 3 },
            Rejection::WrongMember { expected: 4 },
            Rejection::WrongCertificate { shown: None, claimed: 5 },
            Rejection::OwnAddress,
            Rejection::Removed,
            Rejection::Superseded,
            Rejection::Busy,
            Rejection::snapshot("no space left"),
            Rejection::snapshot("x".repeat(REASON_BYTES_MAX)),
        ];
        for rejection in rejections {
            assert_eq!(sent(&rejection), rejection);
        }
    }

    #[test]
    fn reason_is_one_line_of_limited_length() {
        assert_eq!(sent(&Rejection::snapshot("one\ntwo")), Rejection::snapshot("onetwo"));
        assert_eq!(Rejection::snapshot("é".repeat(2_000)), Rejection::snapshot("é".repeat(512)));
    }

    proptest! {
        #[test]
        fn invalid_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = Rejection::read(&bytes).to_string();
        }
    }
}
