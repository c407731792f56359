//! `member remove --stolen`: removes a host, and takes back what was created with its credentials.
//!
//! Each token, credential and member records the member with whose rights it was created, its `origin`. Following these links from the
//! stolen host gives the *suspects*. For example, if the stolen web1 has created the token with which web2 joined, both are suspects. The
//! tokens and credentials of all suspects are revoked. Hosts such as web2 may be the thief's or honest, so they are restricted and not
//! removed. Every step can be repeated.

use std::collections::BTreeSet;

use appliance_resources::compact::CompactSort;
use appliance_storage::{Author, Op};

use crate::members::cluster_handle::ClusterHandle;
use crate::members::membership::{self, MemberRef, MembershipError};
use crate::members::restriction::{self, refused};
use crate::pki::ca_rotation::newest_generation;
use crate::records::record_store::{self, RecordStore, RecordStoreError, TxnResult, Versioned};
use crate::records::{
    self, CaRecord, CredentialRecord, MemberId, MemberRecord, RemovedRecord, TokenRecord, retired_tokens,
};

/// Records that one transaction deletes.
pub(super) const REVOKED_MAX: usize = 32;

/// How often the search and the revocation are repeated, because the thief may create more credentials while the first are revoked.
const ROUNDS_MAX: usize = 10;

/// A stolen host, and what it has left in the cluster.
#[derive(Debug)]
pub struct Theft {
    pub host: MemberRef,
    /// Whether it is removed already.
    pub is_removed: bool,
    /// The member ids whose creations are not trusted.
    pub suspects: BTreeSet<MemberId>,
    /// The hosts that have joined with its tokens, or with tokens of such hosts.
    pub admitted: Vec<MemberRef>,
    /// Whether the member that runs this command is one of the admitted hosts. The stolen host has then built the cluster, and the admitted
    /// hosts keep their rights.
    pub spares_admitted: bool,
    pub tokens: Vec<Versioned<TokenRecord>>,
    pub credentials: Vec<Versioned<CredentialRecord>>,
    /// Whether one of the suspects may have had the key of the CA.
    pub had_key: bool,
    /// Whether one of the suspects was ever unrestricted.
    pub was_trusted: bool,
    /// The other members that have joined with the same token, the newest first.
    pub same_token: Vec<String>,
}

/// A present or former member, with the fields that its record and its tombstone have in common.
struct Known {
    member: MemberRef,
    origin: Option<MemberId>,
    successor: Option<MemberId>,
    namesake: Option<MemberId>,
    token: Option<String>,
    keyless: bool,
    always_restricted: bool,
    is_removed: bool,
}

impl Theft {
    /// Finds the host by name or id, also after its removal. Changes nothing.
    pub async fn examine(cluster: &ClusterHandle, text: &str) -> Result<Theft, MembershipError> {
        cluster.records.catch_up().await?;
        let known = all_known(&cluster.records)?;
        let by_id = known.iter().find(|one| text.parse() == Ok(one.member.id));
        let found = by_id.or_else(|| known.iter().find(|one| one.member.name == text));
        let found = found.ok_or_else(|| MembershipError::Unknown(text.to_owned()))?;

        // A host gets a new member id each time it replaces its data, so collect all of its ids. `host` is the latest one.
        let stolen = same_host(&known, found.member.id);
        let own = same_host(&known, cluster.member);
        if stolen.contains(&cluster.member) {
            return Err(refused("this is the host that answers; run the command on another member"));
        }
        let host = known
            .iter()
            .find(|one| stolen.contains(&one.member.id) && one.successor.is_none())
            .unwrap_or(found);

        // Add the absent hosts whose name it has taken, which may be the same machine. Then add all hosts that it has admitted.
        let stolen = grow(stolen, &known, |one, ids| one.namesake.is_some_and(|later| ids.contains(&later)));
        let descendants =
            grow(stolen.clone(), &known, |one, ids| one.origin.is_some_and(|origin| ids.contains(&origin)));
        let spares_admitted = !descendants.is_disjoint(&own);
        let admitted = known.iter().filter(|one| {
            !one.is_removed && descendants.contains(&one.member.id) && !stolen.contains(&one.member.id)
        });
        let admitted = admitted.map(|one| one.member.clone()).collect();
        let suspects = if spares_admitted { stolen } else { descendants };

        let is_suspect = |origin: Option<MemberId>| origin.is_some_and(|origin| suspects.contains(&origin));
        let mut tokens = retired_tokens::unrevoked(&cluster.records)?;
        // The token of its own join may still be in its settings. Older versions have recorded only the last users of a token.
        let is_used = |token: &TokenRecord| {
            host.token.as_ref() == Some(&token.id) || token.used_by.contains(&host.member.name)
        };
        tokens.retain(|token| is_suspect(token.value.origin) || is_used(&token.value));

        let mut same_token = cluster.records.members_local()?;
        same_token.retain(|member| {
            member.token.is_some() && member.token == host.token && member.id != host.member.id
        });
        same_token.compact_sort_by_key(|member| std::cmp::Reverse(member.joined));
        let same_token = same_token.into_iter().map(|member| member.name).collect();

        let mut credentials = cluster.records.list_local::<CredentialRecord>(records::CREDENTIALS)?;
        credentials.retain(|credential| is_suspect(credential.value.origin));

        let had_key = known.iter().any(|one| suspects.contains(&one.member.id) && !one.keyless);
        let was_trusted = known.iter().any(|one| suspects.contains(&one.member.id) && !one.always_restricted);
        let (host, is_removed) = (host.member.clone(), host.is_removed);
        Ok(Theft {
            host,
            is_removed,
            suspects,
            admitted,
            spares_admitted,
            tokens,
            credentials,
            had_key,
            was_trusted,
            same_token,
        })
    }

    /// Removes the host, and revokes what it has created. Returns all that was found, and the hosts that could not be restricted.
    pub async fn contain(
        cluster: &ClusterHandle,
        author: &Author,
        text: &str,
    ) -> Result<(Theft, Vec<String>), MembershipError> {
        let mut all = Theft::examine(cluster, text).await?;
        let id = all.host.id.to_string();

        // Remove the host until it stays removed, because it can get another member id at any time.
        for round in 1.. {
            if all.is_removed {
                break;
            }
            match membership::remove(cluster, author, &all.host.id.to_string()).await {
                Ok(_) | Err(MembershipError::Unknown(_)) if round < ROUNDS_MAX => {
                    all = Theft::examine(cluster, &id).await?
                }
                Ok(_) => return Err(MembershipError::Conflict),
                Err(error) => return Err(error),
            }
        }

        // Revoke and restrict until a search finds nothing new. `all` collects what each round has revoked.
        (all.tokens, all.credentials) = (Vec::new(), Vec::new());
        let mut failures = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let mut found = Theft::examine(cluster, &id).await?;
            revoke_all(&cluster.records, author, &found.tokens, &found.credentials).await?;
            let is_finished =
                found.tokens.is_empty() && found.credentials.is_empty() && found.admitted == all.admitted;
            failures = found.restrict_admitted(cluster, author).await;
            found.tokens.append(&mut all.tokens);
            found.credentials.append(&mut all.credentials);
            all = found;
            if is_finished {
                break;
            }
        }

        all.record(&cluster.records, author).await?;
        Ok((all, failures))
    }

    async fn restrict_admitted(&self, cluster: &ClusterHandle, author: &Author) -> Vec<String> {
        let mut failures = Vec::new();
        if self.spares_admitted {
            return failures;
        }
        for member in &self.admitted {
            if let Err(error) = restriction::restrict(cluster, author, member).await {
                failures.push(format!("{}: {error}", member.name));
            }
        }
        failures
    }

    /// Records the theft. If the CA is exposed, the leader then begins a rotation.
    async fn record(&self, records: &RecordStore, author: &Author) -> Result<(), MembershipError> {
        let action = format!("reported {} as stolen", self.host);
        for _ in 0..ROUNDS_MAX {
            let tombstone = records.get::<RemovedRecord>(&records::removed_key(self.host.id)).await?;
            // A repeated report must not cause another rotation.
            let Some(tombstone) = tombstone.filter(|tombstone| !tombstone.value.stolen) else {
                return Ok(());
            };
            let mut compare = vec![tombstone.unchanged()];
            let mut then =
                vec![record_store::put(tombstone.key, &RemovedRecord { stolen: true, ..tombstone.value })?];
            if let Some(ca) = records.get::<CaRecord>(&records::ca_key()).await?
                && self.had_key
            {
                compare.push(ca.unchanged());
                let exposed = Some(newest_generation(&ca.value));
                then.push(record_store::put(ca.key, &CaRecord { exposed, ..ca.value })?);
            }
            if records.audited(author, &action, compare, then).await? != TxnResult::Conflict {
                return Ok(());
            }
        }
        Err(MembershipError::Conflict)
    }
}

/// Revokes tokens and credentials.
pub async fn revoke_all(
    records: &RecordStore,
    author: &Author,
    tokens: &[Versioned<TokenRecord>],
    credentials: &[Versioned<CredentialRecord>],
) -> Result<(), RecordStoreError> {
    let mut revoked = Vec::new();
    for Versioned { value: token, .. } in tokens {
        revoked.push((retired_tokens::revoke(token)?.to_vec(), format!("token {}", token.id)));
    }
    for Versioned { key, value: credential, .. } in credentials {
        let name = format!("credential {} of {}", credential.id, credential.user);
        revoked.push((vec![Op::Delete { key: key.clone() }], name));
    }

    for batch in revoked.chunks(REVOKED_MAX) {
        let (then, names): (Vec<_>, Vec<_>) = batch.iter().cloned().unzip();
        records.audited(author, &format!("revoked {}", names.join(", ")), Vec::new(), then.concat()).await?;
    }
    Ok(())
}

/// All member ids that a host has had.
pub fn ids_of_host(records: &RecordStore, id: MemberId) -> Result<BTreeSet<MemberId>, RecordStoreError> {
    Ok(same_host(&all_known(records)?, id))
}

/// The members, then the absent hosts, then the removed members from the newest on.
fn all_known(records: &RecordStore) -> Result<Vec<Known>, RecordStoreError> {
    let absent = records.absent_local()?.into_iter().map(|host| host.value);
    let present = records.members_local()?.into_iter().chain(absent).map(|record: MemberRecord| Known {
        member: MemberRef::from(&record),
        origin: record.origin,
        successor: None,
        namesake: None,
        always_restricted: record.always_restricted,
        token: record.token,
        keyless: record.keyless,
        is_removed: false,
    });
    let mut removed = records.list_local::<RemovedRecord>(records::REMOVED)?;
    removed.compact_sort_by_key(|tombstone| std::cmp::Reverse(tombstone.revision));
    let removed = removed.into_iter().filter_map(|Versioned { key, value, .. }| {
        let RemovedRecord { name, origin, successor, namesake, token, keyless, always_restricted, .. } =
            value;
        let member = MemberRef { id: records::id_of(&key)?.parse().ok()?, name };
        Some(Known {
            member,
            origin,
            successor,
            namesake,
            token,
            keyless,
            always_restricted,
            is_removed: true,
        })
    });
    Ok(present.chain(removed).collect())
}

/// All member ids of the host that has, or had, this id.
fn same_host(known: &[Known], id: MemberId) -> BTreeSet<MemberId> {
    let no_other_host = |_: &Known, _: &BTreeSet<MemberId>| false;
    grow([id].into(), known, no_other_host)
}

/// Adds the members that `belongs` selects, and the earlier and later ids of each host, until there are no more.
fn grow(
    mut ids: BTreeSet<MemberId>,
    known: &[Known],
    belongs: impl Fn(&Known, &BTreeSet<MemberId>) -> bool,
) -> BTreeSet<MemberId> {
    loop {
        let count = ids.len();
        for one in known {
            let host = || std::iter::once(one.member.id).chain(one.successor);
            if belongs(one, &ids) || host().any(|id| ids.contains(&id)) {
                ids.extend(host());
            }
        }
        if ids.len() == count {
            return ids;
        }
    }
}
