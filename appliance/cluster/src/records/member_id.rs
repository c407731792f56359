//! The id of a member, and its text in records and certificates.

use std::fmt;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The Raft id of a member: random, not zero, never used again. Written as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl MemberId {
    /// A random id. The cluster refuses one that was used before.
    pub fn random() -> MemberId {
        let (high, _) = uuid::Uuid::new_v4().as_u64_pair();
        let (_, low) = uuid::Uuid::new_v4().as_u64_pair();
        // Some bits of each half of a UUID are fixed. Combined, all are random.
        MemberId((high ^ low.rotate_left(32)).max(1))
    }
}

const MEMBER_ID_DIGITS: usize = 16;

/// The member id at the end of the URI in a certificate.
pub fn member_of_uri(uri: &str) -> Option<MemberId> {
    uri.rsplit('/').next()?.parse().ok()
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for MemberId {
    type Err = String;

    fn from_str(text: &str) -> Result<MemberId, String> {
        let digits = text.len() == MEMBER_ID_DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        match u64::from_str_radix(text, 16) {
            Ok(id) if digits && id != 0 => Ok(MemberId(id)),
            _ => Err(format!("a member id is {MEMBER_ID_DIGITS} hexadecimal digits and not zero")),
        }
    }
}

impl Serialize for MemberId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MemberId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<MemberId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[test]
fn member_id_has_sixteen_digits_and_is_not_zero() {
    assert_eq!("00000000000000ff".parse(), Ok(MemberId(255)));
    for odd in ["", "ff", "0000000000000000", "+000000000000001", "00000000000000fg", "000000000000000ff"] {
        odd.parse::<MemberId>().expect_err(odd);
    }
}
