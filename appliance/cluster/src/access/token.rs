//! Join tokens and bearer tokens, and their check against the stored records.
//!
//! Both have a public id, which finds the record, and a secret. The record contains only the SHA-256 of the secret:
//! 128 random bits need neither a salt nor a slow hash. A join token also contains the hash of the authority's key,
//! so that a node can verify the cluster before it sends the secret. Only [`fmt::Display`] prints secrets.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest, Sha256};
use time::OffsetDateTime;

use crate::access::role::Role;
use crate::clock;
use crate::records::{CredentialRecord, TokenRecord};

/// Kind and version of a join token.
const JOIN_PREFIX: &str = "at1";

/// Kind and version of a bearer token.
const BEARER_PREFIX: &str = "ab1";

const ID_BYTES: usize = 5;

const SECRET_BYTES: usize = 16;

/// Length of a SHA-256.
const PIN_BYTES: usize = 32;

#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; SECRET_BYTES]);

/// Keeps secrets out of logs.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl Secret {
    /// SHA-256 in hexadecimal, as in the record.
    pub fn hash(&self) -> String {
        hex(&Sha256::digest(self.0))
    }

    /// Derives the secret of [`JoinToken::for_report`] from the hash of the real secret. Only the holder of the token and its cluster know
    /// that hash.
    fn for_report(hash: &str) -> Secret {
        let mut derived = [0; SECRET_BYTES];
        derived.copy_from_slice(&Sha256::digest(format!("report {hash}"))[..SECRET_BYTES]);

        Secret(derived)
    }

    /// Whether the hash is that of this secret, in constant time.
    fn matches(&self, hash: &str) -> bool {
        let ours = self.hash();
        let differs = ours.bytes().zip(hash.bytes()).fold(0, |differs, (a, b)| differs | (a ^ b));
        std::hint::black_box(differs) == 0 && ours.len() == hash.len()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot generate random bytes")]
pub struct NoRandomness;

/// Text that is not a token. The message does not repeat it: it may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("is not a {0}")]
pub struct NotAToken(&'static str);

/// Allows a node to join a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    pub id: String,
    pub secret: Secret,
    /// SHA-256 of the authority's SubjectPublicKeyInfo, in hexadecimal.
    pub pin: String,
}

impl JoinToken {
    /// Generates a token for the cluster whose authority has this pin.
    pub fn generate(pin: String) -> Result<JoinToken, NoRandomness> {
        let (id, secret) = generate()?;
        Ok(JoinToken { id, secret, pin })
    }

    /// A variant of this token that admits no host, but still shows the cluster that its sender has the real one. A host with a wrong clock
    /// cannot fully verify the server, and sends this variant to report its problem.
    pub(crate) fn for_report(self) -> JoinToken {
        JoinToken { secret: Secret::for_report(&self.secret.hash()), ..self }
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{JOIN_PREFIX}.{}.{}.{}", self.id, hex(&self.secret.0), self.pin)
    }
}

impl FromStr for JoinToken {
    type Err = NotAToken;

    fn from_str(text: &str) -> Result<JoinToken, NotAToken> {
        let read = || {
            let mut parts = text.split('.');
            if parts.next()? != JOIN_PREFIX {
                return None;
            }
            let id = unhex::<ID_BYTES>(parts.next()?)?;
            let secret = Secret(unhex(parts.next()?)?);
            let pin = hex(&unhex::<PIN_BYTES>(parts.next()?)?);
            parts.next().is_none().then(|| JoinToken { id: hex(&id), secret, pin })
        };
        read().ok_or(NotAToken("join token; create one with `appliance token create`"))
    }
}

/// Authenticates a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BearerToken {
    pub id: String,
    pub secret: Secret,
}

impl BearerToken {
    pub fn generate() -> Result<BearerToken, NoRandomness> {
        let (id, secret) = generate()?;
        Ok(BearerToken { id, secret })
    }
}

impl fmt::Display for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{BEARER_PREFIX}.{}.{}", self.id, hex(&self.secret.0))
    }
}

impl FromStr for BearerToken {
    type Err = NotAToken;

    fn from_str(text: &str) -> Result<BearerToken, NotAToken> {
        let read = || {
            let mut parts = text.split('.');
            if parts.next()? != BEARER_PREFIX {
                return None;
            }
            let id = unhex::<ID_BYTES>(parts.next()?)?;
            let secret = Secret(unhex(parts.next()?)?);
            parts.next().is_none().then(|| BearerToken { id: hex(&id), secret })
        };
        read().ok_or(NotAToken("bearer token of this cluster"))
    }
}

/// Why a token is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefusal {
    /// The message does not reveal whether the id or the secret is wrong.
    #[error("the token is not valid: it has a typing error, was revoked, or belongs to another cluster")]
    Wrong,
    #[error("the token is not valid, because it was revoked or a restore has ended it")]
    Revoked,
    #[error(
        "the token expired at {at}{}",
        if *at < clock::EARLIEST { ", because the clock of the member that created it was not set" } else { "" }
    )]
    Expired { at: OffsetDateTime },
    #[error("the token is used up, by {}", by.join(", "))]
    UsedUp { by: Vec<String> },
}

impl TokenRecord {
    /// Whether a node with this secret may join now. The transaction that adds the member compares this record and
    /// counts the use, so two nodes cannot share the last use.
    pub fn check(&self, now: OffsetDateTime, secret: &Secret) -> Result<(), TokenRefusal> {
        if self.revoked && secret.matches(&self.hash) {
            return Err(TokenRefusal::Revoked);
        }

        check_secret(secret, &self.hash, self.expires, now)?;
        match self.uses_left {
            Some(0) => Err(TokenRefusal::UsedUp { by: self.used_by.clone() }),
            _ => Ok(()),
        }
    }

    /// Whether this is the secret of the token, even if the token has ended.
    pub(crate) fn has_secret(&self, secret: &Secret) -> bool {
        secret.matches(&self.hash)
    }

    /// Whether this is the secret of [`JoinToken::for_report`], which the holder of a snapshot can derive too.
    pub(crate) fn has_report_secret(&self, secret: &Secret) -> bool {
        secret.matches(&Secret::for_report(&self.hash).hash())
    }
}

impl CredentialRecord {
    /// The role of a client with this secret.
    pub fn check(&self, now: OffsetDateTime, secret: &Secret) -> Result<Role, TokenRefusal> {
        check_secret(secret, &self.hash, self.expires, now)?;
        // The role may be one of a newer version.
        client_role(&self.role).ok_or(TokenRefusal::Wrong)
    }
}

/// Checks the secret first, so that a wrong one does not reveal whether the token has expired.
fn check_secret(
    secret: &Secret,
    hash: &str,
    expires: OffsetDateTime,
    now: OffsetDateTime,
) -> Result<(), TokenRefusal> {
    match (secret.matches(hash), now < expires) {
        (false, _) => Err(TokenRefusal::Wrong),
        (true, false) => Err(TokenRefusal::Expired { at: expires }),
        (true, true) => Ok(()),
    }
}

/// The role of a client by its name in requests and records. Nodes get their role when they join.
pub fn client_role(name: &str) -> Option<Role> {
    match name {
        "admin" => Some(Role::Admin),
        "operator" => Some(Role::Operator),
        "viewer" => Some(Role::Viewer),
        _ => None,
    }
}

/// The id for the record of a client certificate.
pub fn new_credential_id() -> Result<String, NoRandomness> {
    Ok(generate()?.0)
}

fn generate() -> Result<(String, Secret), NoRandomness> {
    let mut bytes = [0; ID_BYTES + SECRET_BYTES];
    getrandom::fill(&mut bytes).map_err(|_| NoRandomness)?;
    let mut secret = [0; SECRET_BYTES];
    secret.copy_from_slice(&bytes[ID_BYTES..]);
    Ok((hex(&bytes[..ID_BYTES]), Secret(secret)))
}

/// Lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes exactly `N` bytes.
fn unhex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digits = text.as_bytes();
    if digits.len() != 2 * N || !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
        let digit = |at: usize| char::from(pair[at]).to_digit(16);
        *byte = u8::try_from(digit(0)? * 16 + digit(1)?).ok()?;
    }
    Some(bytes)
}

/// A token as the operator gave it, before it is parsed. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenText(pub String);

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

#[cfg(test)]
mod tests {
    use time::Duration;
    use time::macros::datetime;

    use super::*;
    use crate::records::Other;

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);

    fn join_token() -> JoinToken {
        JoinToken::generate("ab".repeat(32)).expect("randomness")
    }

    fn record(token: &JoinToken, uses_left: Option<u32>) -> TokenRecord {
        TokenRecord {
            restricted: false,
            node_name: None,
            labels: Default::default(),
            protect: None,
            ephemeral_seconds: None,
            origin: None,
            revoked: false,
            ca: String::new(),
            id: token.id.clone(),
            hash: token.secret.hash(),
            role: "node".to_owned(),
            created: NOW,
            expires: NOW + Duration::hours(1),
            uses_left,
            used_by: vec!["n2".to_owned()],
            created_by: "admin".to_owned(),
            description: String::new(),
            other: Other::new(),
        }
    }

    #[test]
    fn printed_tokens_can_be_parsed() {
        let join = join_token();
        let text = join.to_string();
        assert_eq!((text.len(), text.split('.').count()), (3 + 1 + 10 + 1 + 32 + 1 + 64, 4));
        assert_eq!(text.parse(), Ok(join));
        let bearer = BearerToken::generate().expect("randomness");
        assert_eq!(bearer.to_string().parse(), Ok(bearer));
    }

    #[test]
    fn error_does_not_repeat_the_token() {
        let good = join_token().to_string();
        let mixed = good.replace("at1.", "ab1.");
        let long = format!("{good}.x");
        for odd in ["", "at1", &good[..good.len() - 1], &mixed, &long, "at1.é.é.é", "at1....."] {
            let said = odd.parse::<JoinToken>().expect_err(odd).to_string();
            assert!(said.contains("is not a join token") && !said.contains(&good[4..14]), "{said}");
        }
        BearerToken::from_str(&good).expect_err("a join token is not a bearer token");
    }

    #[test]
    fn debug_output_has_no_secret() {
        let token = join_token();
        let secret = hex(&token.secret.0);
        assert!(token.to_string().contains(&secret));
        assert!(!format!("{token:?}").contains(&secret));
    }

    #[test]
    fn join_token_is_valid_until_it_expires_or_is_used_up() {
        let token = join_token();
        let (ok, wrong) = (record(&token, None), join_token().secret);
        assert_eq!(ok.check(NOW, &token.secret), Ok(()));
        assert_eq!(record(&token, Some(1)).check(NOW, &token.secret), Ok(()));
        assert_eq!(ok.check(NOW, &wrong), Err(TokenRefusal::Wrong));
        let end = NOW + Duration::hours(1);
        assert_eq!(ok.check(end, &token.secret), Err(TokenRefusal::Expired { at: end }));
        assert_eq!(
            ok.check(end, &wrong),
            Err(TokenRefusal::Wrong),
            "a wrong secret does not reveal the expiry"
        );
        let used = record(&token, Some(0)).check(NOW, &token.secret);
        assert_eq!(used, Err(TokenRefusal::UsedUp { by: vec!["n2".to_owned()] }));
        let damaged = TokenRecord { hash: String::new(), ..ok };
        assert_eq!(damaged.check(NOW, &token.secret), Err(TokenRefusal::Wrong));
    }

    #[test]
    fn bearer_token_has_the_role_of_its_record() {
        let token = BearerToken::generate().expect("randomness");
        let record = |role: &str| CredentialRecord {
            origin: None,
            ca: String::new(),
            id: token.id.clone(),
            hash: token.secret.hash(),
            user: "olga".to_owned(),
            role: role.to_owned(),
            created: NOW,
            expires: NOW + Duration::hours(1),
            created_by: "admin".to_owned(),
            other: Other::new(),
        };
        assert_eq!(record("operator").check(NOW, &token.secret), Ok(Role::Operator));
        assert_eq!(record("unknown").check(NOW, &token.secret), Err(TokenRefusal::Wrong));
        assert_eq!(record("node").check(NOW, &token.secret), Err(TokenRefusal::Wrong));
        let late = record("viewer").check(NOW + Duration::hours(1), &token.secret);
        assert!(matches!(late, Err(TokenRefusal::Expired { .. })));
    }
}
