//! Builds the transaction that makes a joining node a member, after checking its id, its name and its addresses.
//!
//! The node's [`Permission`] selects one of three cases. A new host uses a token. A host that has lost its data replaces its old member. A
//! host that was removed, or that a restore has lost, is readmitted with an approval. A member id that ends gets a *tombstone*, its
//! [`RemovedRecord`], so that it is never used again.
//!
//! The transaction is conditional: tokens, ids and names must not have changed since they were checked. So two concurrent joins cannot use
//! the same token, id or name.

use appliance_resources::Message;
use appliance_storage::{Compare, Op};
use time::OffsetDateTime;

use crate::join::permission::{Applicant, Permission};
use crate::join::protection::TokenEffect;
use crate::join::protocol::JoinRequest;
use crate::join::refusal::JoinRefusal;
use crate::join::returning::{self, ReturningHost};
use crate::join::{replacement, reserved_names};
use crate::peers::own_addresses::only_loopback;
use crate::records::record_store::{self, RecordStore, Versioned};
use crate::records::{self, MemberId, MemberRecord, RemovedRecord, TokenRecord, origins};

/// Upper limit for the node names in the record of a token, which each join writes again.
const TOKEN_USERS_MAX: usize = 16;

/// How often a restricted host can replace its member in an hour. Each time leaves a tombstone for ever.
const REPLACEMENTS_PER_HOUR_MAX: usize = 5;

/// A request to join, and what it is checked against.
#[derive(Clone, Copy)]
pub(crate) struct JoinAttempt<'a> {
    pub(crate) applicant: Applicant<'a>,
    records: &'a RecordStore,
    pub(crate) request: &'a JoinRequest,
    now: OffsetDateTime,
    /// Whether the node is known to answer at its addresses.
    pub(crate) is_reachable: bool,
}

/// The conditions and writes of the transaction that makes a node a member.
pub(crate) struct AddMember {
    pub(crate) compare: Vec<Compare>,
    pub(crate) then: Vec<Op>,
    /// For the audit trail.
    pub(crate) action: String,
    /// What the token does to the protection of the host, which belongs into the same transaction.
    pub(crate) effect: Option<TokenEffect>,
}

impl<'a> JoinAttempt<'a> {
    pub(crate) fn new(applicant: Applicant<'a>, is_reachable: bool) -> JoinAttempt<'a> {
        let Applicant { cluster, request, now, .. } = applicant;

        JoinAttempt { applicant, records: &cluster.records, request, now, is_reachable }
    }

    /// The transaction that adds `candidate`; `None` if the node is a member already.
    pub(crate) fn add_member(&self, candidate: &MemberRecord) -> Result<Option<AddMember>, JoinRefusal> {
        let JoinRequest { member: id, name, .. } = self.request;
        let is_member = self.is_member(candidate)?;
        let permission = self.applicant.permission(is_member)?;
        if is_member {
            return Ok(None);
        }

        let name_key = records::name_key(name);
        let name_owner = self.records.get_local::<MemberId>(&name_key)?;
        let name_unchanged = match &name_owner {
            Some(owner) => owner.unchanged(),
            None => Compare::Absent { key: name_key.clone() },
        };

        let mut add = AddMember {
            compare: vec![
                Compare::Absent { key: records::member_key(*id) },
                Compare::Absent { key: records::removed_key(*id) },
                name_unchanged,
            ],
            then: vec![record_store::put(name_key, id)?],
            effect: None,
            action: format!("joined as {}member {id}", if candidate.restricted { "restricted " } else { "" }),
        };

        let name_owner = name_owner.map(|owner| owner.value);
        match permission {
            Permission::Token(token) => self.use_token(*token, name_owner, candidate, &mut add)?,
            Permission::Replaces(old) => {
                let old = self.stored_predecessor(old, name_owner, candidate, &mut add)?;
                self.replace(old, name_owner, candidate, &mut add)?;
            }
            Permission::Returns(host) => self.readmit(*host, name_owner, candidate, &mut add)?,
        }
        Ok(Some(add))
    }

    /// The stored member that a host with the certificate of `old` replaces. That is `old` itself, unless the cluster has lost it.
    ///
    /// A cluster that returns with older data can have forgotten that `old` has replaced an earlier member of the same name. Only the
    /// cluster can have issued that certificate, so the host takes the place of the earlier member again, if that has the same rights.
    /// Otherwise an operator must remove the earlier member first.
    fn stored_predecessor(
        &self,
        old: MemberId,
        name_owner: Option<MemberId>,
        candidate: &MemberRecord,
        add: &mut AddMember,
    ) -> Result<MemberId, JoinRefusal> {
        let removed_key = records::removed_key(old);
        let is_known =
            self.records.host_local(old)?.is_some() || self.records.reader().contains(&removed_key);
        if is_known {
            return Ok(old);
        }

        let name = &candidate.name;
        let Some(owner) = name_owner else {
            add.then.push(replacement::withdrawal(name));
            return Ok(old);
        };
        if self.records.host_local(owner)?.is_none_or(|owner| owner.value.restricted != candidate.restricted)
        {
            let cause = format!(
                "the cluster has lost changes, and knows an earlier {name} with other rights. If this host has taken its place: "
            );
            let command = replacement::command(name, &returning::fingerprint(name, old));
            return Err(JoinRefusal::NeedsApproval {
                code: 403,
                message: Message::from(cause).then(command),
            });
        }

        // Give `old` a tombstone too. Otherwise a copy of its certificate could take the place again.
        let by = format!("member {}, which replaces it", candidate.id);
        let tombstone = RemovedRecord {
            successor: Some(candidate.id),
            ..RemovedRecord::new(&candidate.name, by, self.now)
        };
        add.compare.push(Compare::Absent { key: removed_key.clone() });
        add.then.push(record_store::put(removed_key, &tombstone)?);
        Ok(owner)
    }

    /// Whether an earlier request has added this node.
    fn is_member(&self, candidate: &MemberRecord) -> Result<bool, JoinRefusal> {
        let id = self.request.member;
        if self.records.get_local::<RemovedRecord>(&records::removed_key(id))?.is_some() {
            return Err(JoinRefusal::IdRemoved(id));
        }
        match self.records.get_local::<MemberRecord>(&records::member_key(id))?.map(|member| member.value) {
            // The id would come with the vote or the certificates of another host.
            None if self.records.raft().status().is_in_group(id.0)
                || self.records.host_local(id)?.is_some() =>
            {
                Err(JoinRefusal::IdTaken(id))
            }
            None => Ok(false),
            Some(member) if member.key != candidate.key || member.name != candidate.name => {
                Err(JoinRefusal::IdTaken(id))
            }
            Some(member) if member.leaving => Err(JoinRefusal::IdRemoved(id)),
            Some(_) => Ok(true),
        }
    }

    /// Adds a new host, and counts the use of its token.
    fn use_token(
        &self,
        token: Versioned<TokenRecord>,
        name_owner: Option<MemberId>,
        candidate: &MemberRecord,
        add: &mut AddMember,
    ) -> Result<(), JoinRefusal> {
        let name = &self.request.name;
        let is_approved = self.claim_name(&token.value, name_owner, candidate, add)?;

        // Nobody connects to a restricted host, so its addresses do not matter.
        if !candidate.restricted {
            let mut members = self.records.members_local()?;
            members.retain(|member| !member.restricted);
            check_addresses(self.request, self.is_reachable, &members)?;
        }
        self.remove_absent_namesake(candidate, add)?;

        let record = MemberRecord {
            token: Some(token.value.id.clone()),
            ephemeral_seconds: token.value.ephemeral_seconds,
            origin: token.value.origin,
            ..candidate.clone()
        };
        add.action.push_str(&format!(" with token {}", token.value.id));
        add.effect = TokenEffect::of(self.records, &token.value, name, is_approved)?;
        add.compare.push(token.unchanged());
        add.then.push(record_store::put(token.key.clone(), &count_use(token.value, name))?);
        add.then.push(record_store::put(records::member_key(candidate.id), &record)?);
        Ok(())
    }

    /// Adds a host that an operator has approved. Its old certificates stay invalid, because somebody else may have a copy.
    fn readmit(
        &self,
        host: ReturningHost,
        name_owner: Option<MemberId>,
        candidate: &MemberRecord,
        add: &mut AddMember,
    ) -> Result<(), JoinRefusal> {
        if name_owner.is_some() {
            return Err(host.refusal(self.applicant.cluster)?);
        }
        self.remove_absent_namesake(candidate, add)?;
        add.compare.extend(host.approval.iter().map(Versioned::unchanged));
        add.then.push(replacement::withdrawal(&host.name));

        let is_of_other_cluster = host.cluster != self.applicant.cluster.cluster_id;
        if is_of_other_cluster && !self.records.reader().contains(&records::origin_key(&host.cluster)) {
            add.then.push(origins::put_unknown(&host.cluster)?);
        }

        // A host that a restore has lost has no tombstone yet, and gets one.
        let always_restricted = host.was_always_restricted();
        let new_tombstone = || RemovedRecord {
            keyless: always_restricted,
            always_restricted,
            ephemeral_seconds: host.listed.as_ref().and_then(|listed| listed.ephemeral_seconds),
            ..RemovedRecord::new(&host.name, "a restore", self.now)
        };
        add.compare.extend(host.tombstone.iter().map(Versioned::unchanged));
        let old = host.tombstone.map_or_else(new_tombstone, |tombstone| tombstone.value);

        let record = MemberRecord {
            keyless: old.keyless && candidate.keyless,
            always_restricted: always_restricted && candidate.always_restricted,
            origin: old.origin,
            token: old.token.clone(),
            ephemeral_seconds: old.ephemeral_seconds,
            ..candidate.clone()
        };
        let tombstone = RemovedRecord { namesake: Some(candidate.id), ..old };
        add.action.push_str(&format!(", with the approved certificate of member {}", host.id));
        add.then.push(record_store::put(records::member_key(candidate.id), &record)?);
        add.then.push(record_store::put(records::removed_key(host.id), &tombstone)?);
        Ok(())
    }

    /// Removes the host with the same name that has not returned after a recovery, if there is one. The new member takes its name.
    fn remove_absent_namesake(
        &self,
        candidate: &MemberRecord,
        add: &mut AddMember,
    ) -> Result<(), JoinRefusal> {
        let Some(absent) = self.applicant.absent_namesake()? else { return Ok(()) };
        let by = format!("member {}, which has its name", candidate.id);
        let tombstone =
            RemovedRecord { namesake: Some(candidate.id), ..RemovedRecord::of(&absent.value, by, self.now) };

        add.compare.push(absent.unchanged());
        add.then.push(record_store::put(records::removed_key(absent.value.id), &tombstone)?);
        add.then.push(Op::Delete { key: absent.key });
        Ok(())
    }

    /// Refuses a name that belongs to a member, that is approved for another host, or that has rights which a shared token must not give to
    /// a restricted host. Returns whether the host uses an operator's approval.
    fn claim_name(
        &self,
        token: &TokenRecord,
        name_owner: Option<MemberId>,
        candidate: &MemberRecord,
        add: &mut AddMember,
    ) -> Result<bool, JoinRefusal> {
        let name = self.request.name.clone();
        let fingerprint = replacement::fingerprint(&name, &candidate.key);
        if let Some(member) = name_owner {
            return Err(JoinRefusal::NameTaken { name, member, fingerprint });
        }

        let has_named_token = token.node_name.is_some();
        let reserved_by = match replacement::approved(self.records, &name)? {
            Some(approved) if approved.value == fingerprint || has_named_token => {
                add.compare.push(approved.unchanged());
                add.then.push(replacement::withdrawal(&name));
                return Ok(true);
            }
            Some(_) => return Err(JoinRefusal::OtherHostApproved { name, fingerprint }),
            None if token.restricted && !has_named_token => {
                let absent =
                    self.applicant.absent_namesake()?.map(|_| "a host that has not returned".to_owned());
                reserved_names::find(self.records, &name)?.or(absent)
            }
            None => None,
        };
        match reserved_by {
            Some(object) => Err(JoinRefusal::NameReserved { name, object, fingerprint }),
            None => Ok(false),
        }
    }

    /// Replaces the member `old` by the candidate. Refuses that if `old` was removed, because its certificate stays valid after the
    /// removal.
    fn replace(
        &self,
        old: MemberId,
        name_owner: Option<MemberId>,
        candidate: &MemberRecord,
        add: &mut AddMember,
    ) -> Result<(), JoinRefusal> {
        let (member_key, removed_key) = (records::member_key(old), records::removed_key(old));
        let member = self.records.host_local(old)?;
        if name_owner.is_some_and(|owner| owner != old)
            || member.as_ref().is_some_and(|member| member.value.name != candidate.name)
        {
            return Err(JoinRefusal::NoProof { old });
        }
        if member.as_ref().is_some_and(|member| member.value.leaving)
            || self.records.get_local::<RemovedRecord>(&removed_key)?.is_some()
        {
            return Err(JoinRefusal::Removed { old });
        }

        add.compare.push(match &member {
            Some(member) => member.unchanged(),
            None => Compare::Absent { key: member_key.clone() },
        });
        add.compare.push(Compare::Absent { key: removed_key.clone() });
        if candidate.restricted && self.recent_replacements()? >= REPLACEMENTS_PER_HOUR_MAX {
            return Err(JoinRefusal::TooManyReplacements);
        }

        // What an operator has decided about the old member holds for the new one, too.
        let key = member.as_ref().map_or(member_key, |member| member.key.clone());
        let member =
            member.map_or_else(|| MemberRecord::new(old, &candidate.name, self.now), |member| member.value);
        let record = MemberRecord {
            demoted: member.demoted,
            origin: member.origin,
            keyless: member.keyless && candidate.keyless,
            always_restricted: member.always_restricted && candidate.always_restricted,
            token: member.token.clone(),
            ephemeral_seconds: member.ephemeral_seconds,
            seen: member.seen.clone(),
            ..candidate.clone()
        };
        add.action.push_str(&format!(", in place of member {old}"));
        add.then.push(record_store::put(records::member_key(candidate.id), &record)?);

        let by = format!("member {}, which replaces it", candidate.id);
        let removed =
            RemovedRecord { successor: Some(candidate.id), ..RemovedRecord::of(&member, by, self.now) };
        add.then.push(Op::Delete { key });
        add.then.push(record_store::put(removed_key, &removed)?);
        Ok(())
    }

    /// How often a member with this name was replaced in the last hour.
    fn recent_replacements(&self) -> Result<usize, JoinRefusal> {
        let removed = self.records.list_local::<RemovedRecord>(records::REMOVED)?.into_iter();
        let own = removed.filter(|old| old.value.name == self.request.name && old.value.successor.is_some());
        Ok(own.filter(|old| (self.now - old.value.at).abs() < time::Duration::HOUR).count())
    }
}

/// Refuses a node that advertises only loopback addresses, unless all members do so because they run on one host for a test.
///
/// Also refuses a node that answers at the address of another member. The same address alone is no reason, because hosts behind different
/// NAT routers often have it.
fn check_addresses(
    request: &JoinRequest,
    is_reachable: bool,
    members: &[MemberRecord],
) -> Result<(), JoinRefusal> {
    if only_loopback(&request.peer) && !members.iter().all(|member| only_loopback(&member.peer)) {
        return Err(JoinRefusal::Loopback { address: request.peer.join(", ") });
    }
    if !is_reachable {
        return Ok(());
    }

    for member in members {
        if let Some(address) = request.peer.iter().find(|address| member.peer.contains(address)) {
            return Err(JoinRefusal::AddressTaken {
                address: address.clone(),
                name: member.name.clone(),
                member: member.id,
            });
        }
    }
    Ok(())
}

/// Counts a use, and adds the node to the latest users of the token.
fn count_use(mut token: TokenRecord, node_name: &str) -> TokenRecord {
    token.uses_left = token.uses_left.map(|left| left.saturating_sub(1));
    token.used_by.push(node_name.to_owned());
    let surplus = token.used_by.len().saturating_sub(TOKEN_USERS_MAX);
    token.used_by.drain(..surplus);
    token
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::protocol::tests::{NOW, request};

    #[test]
    fn address_of_another_member_is_refused() {
        let at = |peer: &str| MemberRecord {
            peer: vec!["n5.lab:2380".to_owned(), peer.to_owned()],
            ..MemberRecord::new(MemberId(5), "n5", NOW)
        };
        check_addresses(&request(), true, &[at("10.0.0.3:2380"), at("10.0.0.2:3380")])
            .expect("another host, another port");
        let refusal = check_addresses(&request(), true, &[at("10.0.0.2:2380")]).expect_err("refused");
        let text = refusal.to_string();
        assert!(text.contains("10.0.0.2:2380 belongs to member 0000000000000005 (n5)"), "{text}");
        assert_eq!(refusal.code().0, 409);
    }

    #[test]
    fn loopback_address_is_refused_unless_all_members_have_one() {
        let member = |peer: &str| MemberRecord {
            peer: vec![peer.to_owned()],
            ..MemberRecord::new(MemberId(5), "n5", NOW)
        };
        let joining = JoinRequest { peer: vec!["127.0.0.1:3380".to_owned()], ..request() };
        check_addresses(&joining, true, &[member("127.0.0.1:2380")]).expect("all on one host");
        let refusal = check_addresses(&joining, true, &[member("127.0.0.1:2380"), member("10.0.0.3:2380")]);
        let text = refusal.expect_err("refused").to_string();
        assert!(text.contains("127.0.0.1:3380") && text.contains("--advertise-address"), "{text}");
    }

    #[test]
    fn use_of_a_token_is_counted_with_the_node_name() {
        let token = TokenRecord {
            restricted: false,
            node_name: None,
            labels: Default::default(),
            protect: None,
            ephemeral_seconds: None,
            ca: String::new(),
            origin: None,
            revoked: false,
            id: "t".to_owned(),
            hash: String::new(),
            role: "node".to_owned(),
            created: NOW,
            expires: NOW,
            uses_left: Some(1),
            used_by: Vec::new(),
            created_by: "admin".to_owned(),
            description: String::new(),
            other: records::Other::new(),
        };
        let token = count_use(token, "n2");
        assert_eq!((token.uses_left, &token.used_by), (Some(0), &vec!["n2".to_owned()]));

        let token = (0..100).fold(token, |token, number| count_use(token, &format!("host{number}")));
        assert_eq!(token.used_by.len(), TOKEN_USERS_MAX, "the record stays small");
        assert_eq!(token.used_by.last().map(String::as_str), Some("host99"));
    }
}
