//! A list of policies in the order of their evaluation, which is cheap to copy and to change.
//!
//! The list consists of *chunks* of about 200 policies. Clones share them, so a change copies only one chunk. A new chunk begins at
//! each policy whose name has a hash that is divisible by 200. So equal lists have equal chunks, whatever edits have led to them.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use appliance_resources::PolicyType;
use appliance_resources::packet::stage::PolicyClass;

use crate::policy::rules::Rules;

/// The average number of policies in a chunk.
pub(crate) const CHUNK_POLICIES: u32 = 200;

/// What happens to a policy. A changed one is removed and added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Add,
    Remove,
}

impl Edit {
    /// Adds 1 to a count, or subtracts 1.
    pub(crate) fn count(self, count: &mut usize) {
        match self {
            Edit::Add => *count += 1,
            Edit::Remove => *count -= 1,
        }
    }
}

/// Policies in the order of their evaluation. The fields after `chunks` count the policies with a certain property, so that questions
/// such as [`PolicyList::has_pass`] need no search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyList {
    len: usize,
    chunks: Vec<Arc<Chunk>>,
    passing_ingress: usize,
    passing_egress: usize,
    limiting: usize,
    rejecting: usize,
    staged: usize,
    with_domains: usize,
    opening_addresses: usize,
}

impl PolicyList {
    /// Adds or removes a policy. It does nothing if the list already has it, or lacks it.
    pub(crate) fn edit(&mut self, edit: Edit, policy: &Arc<Rules>) {
        let at = self.chunks.partition_point(|chunk| chunk.0[0].by_rank(policy).is_le()).saturating_sub(1);
        let policies = self.chunks.get(at).map_or(&[][..], |chunk| &chunk.0);
        match (edit, policies.binary_search_by(|other| other.by_rank(policy))) {
            (Edit::Add, Err(place)) => self.insert(at, place, Arc::clone(policy)),
            (Edit::Remove, Ok(place)) => self.remove(at, place),
            _ => return,
        }

        let counts = [
            (true, &mut self.len),
            (policy.has_pass(PolicyType::Ingress), &mut self.passing_ingress),
            (policy.has_pass(PolicyType::Egress), &mut self.passing_egress),
            (policy.has_limit(), &mut self.limiting),
            (policy.has_reject(), &mut self.rejecting),
            (policy.is_staged(), &mut self.staged),
            (policy.domains().next().is_some(), &mut self.with_domains),
            (policy.only_opens_addresses(), &mut self.opening_addresses),
        ];
        counts.into_iter().filter(|(applies, _)| *applies).for_each(|(_, count)| edit.count(count));
    }

    /// Inserts a policy at a place in the chunk `at`, and splits that chunk if necessary.
    fn insert(&mut self, at: usize, place: usize, policy: Arc<Rules>) {
        let Some(chunk) = self.chunks.get_mut(at) else {
            return self.chunks.push(Arc::new(Chunk(vec![policy])));
        };
        let policies = &mut Arc::make_mut(chunk).0;
        policies.insert(place, policy);
        // If the new policy is the first of the list, the earlier first one may begin a chunk.
        let split = place.max(1);
        if begins_chunk(&policies[split]) {
            let rest = policies.split_off(split);
            self.chunks.insert(at + 1, Arc::new(Chunk(rest)));
        }
    }

    /// Removes a policy from the chunk `at`. If it has begun that chunk, the rest joins the previous one.
    fn remove(&mut self, at: usize, place: usize) {
        Arc::make_mut(&mut self.chunks[at]).0.remove(place);
        if place == 0 && at > 0 {
            let rest = self.chunks.remove(at);
            Arc::make_mut(&mut self.chunks[at - 1]).0.extend_from_slice(&rest.0);
        } else if self.chunks[at].0.is_empty() {
            self.chunks.remove(at);
        }
    }

    /// The policies in their order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Rules>> {
        self.chunks.iter().flat_map(|chunk| chunk.policies())
    }

    pub(crate) fn chunks(&self) -> &[Arc<Chunk>] {
        &self.chunks
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn has_pass(&self, direction: PolicyType) -> bool {
        match direction {
            PolicyType::Ingress => self.passing_ingress > 0,
            PolicyType::Egress => self.passing_egress > 0,
        }
    }

    /// Whether the list only opens forwarded ports, as the policies of `allow --address` do. Then its tier denies no forwarded packet
    /// at its end, whatever its default action is.
    pub(crate) fn only_opens(&self, class: PolicyClass) -> bool {
        class == PolicyClass::Forward && self.opening_addresses == self.len
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.limiting > 0
    }

    pub(crate) fn has_reject(&self) -> bool {
        self.rejecting > 0
    }

    pub(crate) fn has_staged(&self) -> bool {
        self.staged > 0
    }

    pub(crate) fn has_domains(&self) -> bool {
        self.with_domains > 0
    }
}

/// Consecutive policies of a list. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk(Vec<Arc<Rules>>);

impl Chunk {
    pub(crate) fn policies(&self) -> &[Arc<Rules>] {
        &self.0
    }
}

/// Reads only the ends, which tell most chunks apart.
impl Hash for Chunk {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.0.len(), self.0.first(), self.0.last()).hash(state);
    }
}

fn begins_chunk(policy: &Rules) -> bool {
    policy.name_hash.is_multiple_of(CHUNK_POLICIES)
}

#[cfg(test)]
mod tests {
    use appliance_resources::{Kind, ResourceKey};

    use super::*;
    use crate::policy::rules::Order;

    #[test]
    fn chunks_do_not_depend_on_the_order_of_the_edits() {
        let policy = |number: u32| {
            let key = ResourceKey::global(Kind::GlobalNetworkPolicy, format!("p{number}"));
            Arc::new(Rules::empty(Arc::new(key), "default", Order::new(Some(number.into()))))
        };
        let all = Vec::from_iter((0..1_500).map(policy));
        for step in [1, 7, 1_499] {
            let (mut list, mut has) = (PolicyList::default(), vec![false; all.len()]);
            for at in (0..2 * all.len()).map(|turn| turn * step % all.len()) {
                has[at] = !has[at];
                list.edit(if has[at] { Edit::Add } else { Edit::Remove }, &all[at]);
                let wanted =
                    Vec::from_iter(all.iter().zip(&has).filter(|(_, has)| **has).map(|(p, _)| p.clone()));
                let chunks = wanted.chunk_by(|_, next| !begins_chunk(next));
                assert!(
                    list.chunks().iter().map(|chunk| chunk.policies()).eq(chunks),
                    "step {step}, policy {at}"
                );
                assert_eq!(list.len(), wanted.len());
            }
        }
    }
}
