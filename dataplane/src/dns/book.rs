//! Stores what this host has learned from DNS responses: the addresses of each list of patterns, and the names of recent addresses.
//!
//! A *list* is the DNS patterns of one outgoing rule, such as `*.debian.org, example.com`. Its *members* are the addresses that were
//! learned for them, and the *end* of a member is the time at which it is removed.
//!
//! Times are seconds of a clock that never jumps. Each change of a list is returned, and the caller brings it into the kernel.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::rule::domain;

use crate::dns::aliases::Aliases;
use crate::dns::message::Response;
use crate::dns::recency::Recency;
use crate::dns::updates::MemberUpdate;
use crate::policy::desired::Domains;

/// Upper limit for the addresses of one list. Beyond it, the least recently seen address is removed.
const LIST_ADDRESSES_MAX: usize = 4_096;

/// The same for all lists together. Beyond it, the largest list loses an address.
const ADDRESSES_MAX: usize = 32_768;

/// Upper limit for the pairs of an address and a name that are kept to explain flows, and to fill new lists.
const RECENT_MAX: usize = 8_192;

/// Upper limit for those names at one address. It keeps queries of the book short, because held responses wait for its lock.
const NAMES_MAX: usize = 16;

/// A longer time to live counts as this one.
const TTL_SECONDS_MAX: u32 = 86_400;

/// How long an address stays after its time to live, and after its last use. Many programs ignore the time to live.
const GRACE_SECONDS: u32 = 3_600;

/// A lookup that is older than this has probably not caused a new connection.
const LOOKUP_SECONDS: u32 = 120;

/// How long after its end a name is still shown as the cause of denied connections to its address.
const EXPLAINS_SECONDS: u32 = 7 * 86_400;

/// Upper limit for the node's own queries whose responses are ignored, and for how long each is.
const HIDDEN_MAX: usize = 64;
const HIDDEN_SECONDS: u32 = 10;

#[derive(Default)]
pub(super) struct Book {
    /// The lists, by the id of their patterns.
    lists: BTreeMap<u64, List>,
    /// The ids of the lists that contain each pattern.
    by_pattern: HashMap<String, Vec<u64>>,
    /// The sum of the members of all lists.
    addresses: usize,
    /// The pairs of an address and a name in recent responses, also those that no list wants.
    recent: Recency<(IpAddr, Arc<str>), Seen>,
    aliases: Aliases,
    /// The time of each query of the node whose response is ignored, by its id and name.
    hidden: Recency<(u16, String), u32>,
    /// How many addresses were removed before their end because of a limit.
    pub(super) displaced: u64,
}

struct List {
    domains: Arc<Domains>,
    /// The end of each address.
    members: Recency<IpAddr, u32>,
    /// Whether the members that an earlier process has left in the kernel are included.
    has_adopted: bool,
}

/// When a response last had an address for a name, and the end of that address.
#[derive(Clone, Copy)]
struct Seen {
    at: u32,
    end: u32,
}

impl Book {
    /// Replaces the lists. A new list begins with the addresses from earlier responses, because programs may still use them without a
    /// new lookup.
    pub(super) fn set_lists(&mut self, wanted: &[Arc<Domains>], now: u32) {
        let mut earlier = std::mem::take(&mut self.lists);
        let mut new = BTreeSet::new();
        self.by_pattern.clear();
        for domains in wanted {
            let list = match earlier.remove(&domains.id()) {
                Some(list) => list,
                None => {
                    new.insert(domains.id());
                    List { domains: Arc::clone(domains), members: Recency::default(), has_adopted: false }
                }
            };
            self.lists.insert(domains.id(), list);
            for pattern in domains.patterns() {
                self.by_pattern.entry(pattern.clone()).or_default().push(domains.id());
            }
        }
        self.addresses = self.lists.values().map(|list| list.members.len()).sum();
        if new.is_empty() {
            return;
        }

        // The names of some addresses are not known, as after a restart. But a list that matches all patterns of another list can
        // take all its addresses.
        let mut known = Vec::new();
        for narrow in earlier.values().chain(self.lists.values()).filter(|list| list.members.len() > 0) {
            for id in self.wider_lists(&narrow.domains, &new) {
                let room = ADDRESSES_MAX.saturating_sub(known.len());
                known.extend(narrow.members.iter().map(|(address, end)| (id, *address, *end)).take(room));
            }
        }
        for ((address, name), seen) in self.recent.iter().filter(|(_, seen)| seen.end > now) {
            known.extend(self.lists_for(name).intersection(&new).map(|id| (*id, *address, seen.end)));
        }
        for (id, address, end) in known {
            self.admit(id, address, end);
        }
    }

    pub(super) fn lists(&self) -> Vec<Arc<Domains>> {
        self.lists.values().map(|list| Arc::clone(&list.domains)).collect()
    }

    pub(super) fn has_lists(&self) -> bool {
        !self.lists.is_empty()
    }

    /// The number of addresses in all lists.
    pub(super) fn len(&self) -> usize {
        self.addresses
    }

    /// Notes a response. An address that a list has already is added again, in case the kernel has lost it.
    pub(super) fn learn(&mut self, response: &Response, now: u32) -> Vec<MemberUpdate> {
        let hidden_at = self.hidden.get(&(response.id, response.name.clone()));
        if hidden_at.is_some_and(|at| now.saturating_sub(*at) <= HIDDEN_SECONDS) {
            return Vec::new();
        }

        // The addresses count for the name in the question, and for each name whose aliases lead to it.
        let asked = Arc::<str>::from(response.name.as_str());
        let mut names = vec![(Arc::clone(&asked), u32::MAX)];
        names.extend(self.aliases.names_of(&asked, now).into_iter().filter(|(name, _)| *name != asked));

        let end = end_after(response.ttl, now);
        let mut updates = Vec::new();
        for (name, leads_here_until) in names {
            let lists = self.lists_for(&name);
            if !lists.is_empty() {
                for (target, ttl) in &response.targets {
                    let alias_end = now.saturating_add((*ttl).min(TTL_SECONDS_MAX) + LOOKUP_SECONDS);
                    self.aliases.add(target, &name, alias_end.min(leads_here_until));
                }
            }

            for address in response.addresses.iter().copied() {
                self.remember(address, &name, Seen { at: now, end });
                for list in lists.iter().copied() {
                    updates.extend(self.admit(list, address, end));
                    updates.push(MemberUpdate::Add { list, address });
                }
            }
        }
        updates
    }

    /// Makes the book ignore the response to this query of the node.
    pub(super) fn hide_query(&mut self, id: u16, name: &str, now: u32) {
        self.hidden.insert((id, name.to_owned()), now);
        if self.hidden.len() > HIDDEN_MAX {
            self.hidden.remove_oldest();
        }
    }

    /// The names of the addresses that end soon. If the name of an address is forgotten, each exact name of its list can be the one.
    pub(super) fn names_to_renew(&self, now: u32, limit: usize) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for list in self.lists.values() {
            let patterns = list.domains.patterns();
            for (address, _) in list.members.iter().filter(|(_, end)| ends_soon(**end, now)) {
                let mut known: Vec<String> =
                    self.recent_names(*address).map(|(name, _)| name.to_string()).collect();
                known.retain(|name| domain::matches_any(patterns, std::slice::from_ref(name)));
                if known.is_empty() {
                    known.extend(patterns.iter().filter(|pattern| domain::is_name(pattern)).cloned());
                }

                names.extend(known);
                if names.len() >= limit {
                    return names;
                }
            }
        }
        names
    }

    /// A name still has these addresses. Those that its lists have stay for longer, and no other one is added.
    pub(super) fn renew(&mut self, name: &str, addresses: &BTreeSet<IpAddr>, ttl: u32, now: u32) {
        let end = end_after(ttl, now);
        let name = Arc::<str>::from(name);
        for id in self.lists_for(&name) {
            for address in addresses.iter().copied() {
                if self.lists[&id].members.get(&address).is_some() {
                    self.admit(id, address, end);
                    let at = self.recent.get(&(address, Arc::clone(&name))).map_or(0, |seen| seen.at);
                    self.remember(address, &name, Seen { at, end });
                }
            }
        }
    }

    /// Compares a list with its sets in the kernel, and returns the corrections. The first comparison *adopts* unknown members, because
    /// an earlier process has learned them. They get the longest time to live.
    pub(super) fn compare(&mut self, id: u64, in_kernel: &BTreeSet<IpAddr>, now: u32) -> Vec<MemberUpdate> {
        let Some(list) = self.lists.get_mut(&id) else { return Vec::new() };
        let adopts = !list.has_adopted;
        list.has_adopted = true;

        let missing = list.members.iter().filter(|(address, _)| !in_kernel.contains(address));
        let mut updates: Vec<MemberUpdate> =
            missing.map(|(address, _)| MemberUpdate::Add { list: id, address: *address }).collect();

        let unknown: Vec<IpAddr> =
            in_kernel.iter().copied().filter(|address| list.members.get(address).is_none()).collect();
        for address in unknown {
            if adopts {
                updates.extend(self.admit(id, address, now.saturating_add(TTL_SECONDS_MAX + GRACE_SECONDS)));
            } else {
                updates.push(MemberUpdate::Remove { list: id, address });
            }
        }
        updates
    }

    /// The addresses that end soon, unless the host uses them.
    pub(super) fn ending(&self, now: u32) -> BTreeSet<IpAddr> {
        let members = self.lists.values().flat_map(|list| list.members.iter());
        members.filter(|(_, end)| ends_soon(**end, now)).map(|(address, _)| *address).collect()
    }

    /// Keeps the addresses that are in use, and removes those that have ended.
    pub(super) fn expire(&mut self, in_use: &BTreeSet<IpAddr>, now: u32) -> Vec<MemberUpdate> {
        let mut updates = Vec::new();
        for (id, list) in &mut self.lists {
            let members: Vec<(IpAddr, u32)> =
                list.members.iter().map(|(address, end)| (*address, *end)).collect();
            for (address, end) in members {
                if in_use.contains(&address) {
                    list.members.insert(address, end.max(now.saturating_add(GRACE_SECONDS)));
                } else if end <= now {
                    list.members.remove(&address);
                    updates.push(MemberUpdate::Remove { list: *id, address });
                }
            }
        }
        self.addresses -= updates.len();
        updates
    }

    /// The names by which the rules know an address. A list that has it for a forgotten name contributes its patterns.
    pub(super) fn names(&self, address: IpAddr, now: u32) -> Vec<String> {
        let mut names: Vec<String> =
            self.seen(address, now).into_iter().map(|(name, _)| name.to_string()).collect();
        let known = names.len();
        for list in self.lists.values().filter(|list| list.members.get(&address).is_some()) {
            if !domain::matches_any(list.domains.patterns(), &names[..known]) {
                names.extend_from_slice(list.domains.patterns());
            }
        }
        names
    }

    /// The names that have probably led a program to an address, the latest first. A program can also use an address that has ended.
    pub(super) fn causes(&self, address: IpAddr, now: u32) -> Vec<Arc<str>> {
        let mut seen = self.seen(address, now);
        if seen.is_empty() {
            let ended = self.recent_names(address).filter(|(_, seen)| now - seen.end <= EXPLAINS_SECONDS);
            seen.extend(ended.map(|(name, seen)| (name, seen.at)).max_by_key(|(_, at)| *at));
        }

        let recent = seen.iter().filter(|(_, at)| now.saturating_sub(*at) <= LOOKUP_SECONDS).count();
        seen.into_iter().take(recent.max(1)).map(|(name, _)| Arc::clone(name)).collect()
    }

    /// The names of an address with the times of their responses, the latest first.
    fn seen(&self, address: IpAddr, now: u32) -> Vec<(&Arc<str>, u32)> {
        let current = self.recent_names(address).filter(|(_, seen)| seen.end > now);
        let mut names: Vec<(&Arc<str>, u32)> = current.map(|(name, seen)| (name, seen.at)).collect();
        names.sort_by_key(|(_, at)| std::cmp::Reverse(*at));
        names
    }

    fn recent_names(&self, address: IpAddr) -> impl Iterator<Item = (&Arc<str>, &Seen)> {
        let entries = self.recent.from((address, Arc::from("")));
        entries.take_while(move |((other, _), _)| *other == address).map(|((_, name), seen)| (name, seen))
    }

    fn remember(&mut self, address: IpAddr, name: &Arc<str>, seen: Seen) {
        let others = self.recent_names(address).filter(|(other, _)| *other != name);
        let others: Vec<(u32, &Arc<str>)> = others.map(|(other, seen)| (seen.at, other)).collect();
        if others.len() >= NAMES_MAX
            && let Some((_, oldest)) = others.into_iter().min()
        {
            self.recent.remove(&(address, Arc::clone(oldest)));
        }
        self.recent.insert((address, Arc::clone(name)), seen);
        if self.recent.len() > RECENT_MAX {
            self.recent.remove_oldest();
        }
    }

    /// Those of the `candidates` that match all names of a list.
    fn wider_lists(&self, narrow: &Domains, candidates: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut wider = candidates.clone();
        for pattern in narrow.patterns() {
            wider = &wider & &self.lists_for(pattern);
        }
        wider
    }

    fn lists_for(&self, name: &str) -> BTreeSet<u64> {
        domain::patterns_of(name)
            .filter_map(|pattern| self.by_pattern.get(&pattern))
            .flatten()
            .copied()
            .collect()
    }

    /// Adds an address to a list, or prolongs it. If that exceeds a limit, it returns the removal of another address.
    fn admit(&mut self, id: u64, address: IpAddr, end: u32) -> Option<MemberUpdate> {
        let list = self.lists.get_mut(&id)?;
        let known = list.members.get(&address).copied();
        list.members.insert(address, end.max(known.unwrap_or(0)));
        self.addresses += usize::from(known.is_none());

        let full = if list.members.len() > LIST_ADDRESSES_MAX {
            list
        } else if self.addresses > ADDRESSES_MAX {
            self.lists.values_mut().max_by_key(|list| list.members.len())?
        } else {
            return None;
        };
        let address = full.members.remove_oldest()?;
        self.addresses -= 1;
        self.displaced += 1;
        Some(MemberUpdate::Remove { list: full.domains.id(), address })
    }
}

fn end_after(ttl: u32, now: u32) -> u32 {
    now.saturating_add(ttl.min(TTL_SECONDS_MAX) + GRACE_SECONDS)
}

fn ends_soon(end: u32, now: u32) -> bool {
    end.saturating_sub(now) < GRACE_SECONDS / 2
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::dns::message::ResponseStatus;
    use crate::dns::message::tests::response;

    fn list(patterns: &str) -> Arc<Domains> {
        Arc::new(Domains::new(&patterns.split(',').map(str::to_owned).collect::<Vec<_>>()))
    }

    fn address(number: usize) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + number as u32).into()
    }

    fn learn(book: &mut Book, name: &str, number: usize, ttl: u32, now: u32) -> Vec<MemberUpdate> {
        let (name, addresses) = (name.to_owned(), vec![address(number)]);
        book.learn(
            &Response {
                id: 0,
                status: ResponseStatus::Answer,
                name,
                addresses,
                ttl,
                targets: Vec::new(),
                is_truncated: false,
            },
            now,
        )
    }

    fn book(lists: &[&Arc<Domains>]) -> Book {
        let mut book = Book::default();
        book.set_lists(&Vec::from_iter(lists.iter().copied().cloned()), 0);
        book
    }

    fn members(book: &Book, domains: &Domains) -> Vec<IpAddr> {
        book.lists[&domains.id()].members.iter().map(|(address, _)| *address).collect()
    }

    #[test]
    fn address_ends_after_its_time_to_live_and_its_last_use() {
        let (names, none) = (list("a.example,b.example"), BTreeSet::new());
        let mut book = book(&[&names]);
        learn(&mut book, "a.example", 1, 60, 0);
        learn(&mut book, "b.example", 1, 0, 1);
        learn(&mut book, "a.example", 2, 0, 0);
        learn(&mut book, "a.example", 3, u32::MAX, 0);
        assert_eq!(learn(&mut book, "c.example", 4, 0, 0), []);
        assert_eq!(book.ending(GRACE_SECONDS), [address(1), address(2)].into());
        assert_eq!(book.expire(&[address(2)].into(), GRACE_SECONDS + 59), []);
        let removal = |number| [MemberUpdate::Remove { list: names.id(), address: address(number) }];
        assert_eq!(book.expire(&none, GRACE_SECONDS + 60), removal(1));
        assert_eq!(book.expire(&none, 2 * GRACE_SECONDS + 59), removal(2));
        assert_eq!(book.expire(&none, TTL_SECONDS_MAX + GRACE_SECONDS), removal(3));
        assert_eq!(book.len(), 0);
    }

    #[test]
    fn flood_of_names_displaces_only_the_oldest_addresses_of_large_lists() {
        let (small, large) =
            (list("pay.example"), Vec::from_iter((0..9).map(|n| list(&format!("*.{n}x.example")))));
        let mut book = book(&Vec::from_iter(large.iter().chain([&small])));
        learn(&mut book, "pay.example", 0, 0, 0);
        for number in 0..LIST_ADDRESSES_MAX {
            learn(&mut book, &format!("n{number}.0x.example"), number, 0, 0);
        }
        learn(&mut book, "again.0x.example", 0, 0, 0);
        let (list, new) = (large[0].id(), LIST_ADDRESSES_MAX);
        let expected = [
            MemberUpdate::Remove { list, address: address(1) },
            MemberUpdate::Add { list, address: address(new) },
        ];
        assert_eq!(learn(&mut book, "new.0x.example", new, 0, 0), expected);
        for number in 0..ADDRESSES_MAX {
            learn(&mut book, &format!("n.{}x.example", 1 + number % 8), number, 0, 0);
        }
        assert_eq!((book.len(), book.recent.len()), (ADDRESSES_MAX, RECENT_MAX));
        assert_eq!(members(&book, &small), [address(0)]);
        assert_eq!(
            book.names(address(0), 0),
            ["*.0x.example", "pay.example"],
            "patterns stand for forgotten names"
        );
        for number in 0..2 * NAMES_MAX {
            learn(&mut book, &format!("n{number}.example"), 7, 0, number as u32);
        }
        assert_eq!(book.recent_names(address(7)).count(), NAMES_MAX);
        assert_eq!(*book.causes(address(7), 100)[0], format!("n{}.example", 2 * NAMES_MAX - 1));
    }

    #[test]
    fn new_list_begins_with_the_addresses_that_programs_may_have() {
        let (old, wider, other) = (list("a.example"), list("*.example"), list("c.example"));
        let mut book = book(&[&old]);
        book.compare(old.id(), &[address(1)].into(), 0);
        learn(&mut book, "b.example", 2, 60, 0);
        learn(&mut book, "b.example", 3, 0, 0);
        book.set_lists(&[wider.clone(), other.clone()], GRACE_SECONDS);
        assert_eq!(
            [members(&book, &wider), members(&book, &other)],
            [vec![address(1), address(2)], Vec::new()]
        );
    }

    #[test]
    fn members_of_the_kernel_are_adopted_only_at_first() {
        let names = list("a.example");
        let (mut book, list) = (book(&[&names]), names.id());
        assert_eq!(book.compare(list, &[address(1)].into(), 0), []);
        let expected = [
            MemberUpdate::Add { list, address: address(1) },
            MemberUpdate::Remove { list, address: address(2) },
        ];
        assert_eq!(book.compare(list, &[address(2)].into(), 0), expected);
    }

    #[test]
    fn recent_lookups_explain_a_shared_address() {
        let mut book = Book::default();
        for (name, now) in [("old.example", 0), ("b.example", 1_000), ("a.example", 1_001)] {
            learn(&mut book, name, 1, 0, now);
        }
        let causes = |now| book.causes(address(1), now).join(",");
        assert_eq!(
            [1_002, 2_000, 1_001 + GRACE_SECONDS, 1_002 + GRACE_SECONDS + EXPLAINS_SECONDS].map(causes),
            ["a.example,b.example", "a.example", "a.example", ""]
        );
    }

    #[test]
    fn address_stays_while_its_name_resolves_to_it() {
        let names = list("a.example,*.b.example");
        let mut book = book(&[&names]);
        book.compare(names.id(), &[address(9)].into(), 0);
        learn(&mut book, "x.b.example", 1, 0, 0);
        learn(&mut book, "x.b.example", 2, 0, 0);
        learn(&mut book, "other.example", 2, 0, 0);
        assert_eq!(book.names_to_renew(0, 9), BTreeSet::new());

        let now = GRACE_SECONDS - 1;
        assert_eq!(book.names_to_renew(now, 9), ["x.b.example".to_owned()].into());
        book.renew("x.b.example", &[address(1), address(3)].into(), 0, now);
        book.expire(&BTreeSet::new(), GRACE_SECONDS);

        assert_eq!(members(&book, &names), [address(9), address(1)]);
        assert_eq!(book.names(address(1), GRACE_SECONDS), ["x.b.example"]);
        let of_adopted = book.names_to_renew(TTL_SECONDS_MAX + GRACE_SECONDS, 9);
        assert!(of_adopted.contains("a.example"), "{of_adopted:?}");
    }

    #[test]
    fn response_for_the_target_of_an_alias_counts_until_the_alias_ends() {
        let names = list("a.example");
        let mut book = book(&[&names]);
        let mut respond = |question: &str, records: &[&str], now| {
            book.learn(&Response::parse(&response(question, records)).unwrap(), now).len()
        };

        assert_eq!(respond("a.example", &["a.example CNAME b.example"], 0), 0);
        assert_eq!(respond("b.example", &["b.example CNAME c.example", "c.example A 10.0.0.1"], 1), 1);
        assert_eq!(respond("c.example", &["c.example A 10.0.0.2"], 2), 1);
        assert_eq!(respond("z.example", &["z.example CNAME c.example", "c.example A 10.0.0.3"], 3), 0);
        assert_eq!(respond("c.example", &["c.example A 10.0.0.4"], 60 + LOOKUP_SECONDS), 0);
        assert_eq!(members(&book, &names), [address(1), address(2)]);
    }

    #[test]
    fn hidden_query_teaches_nothing() {
        let mut book = book(&[&list("a.example"), &list("b.example")]);
        book.hide_query(0, "a.example", 0);

        assert_eq!(learn(&mut book, "a.example", 1, 0, 0), []);
        assert_eq!(learn(&mut book, "b.example", 1, 0, 0).len(), 1);
        assert_eq!(learn(&mut book, "a.example", 1, 0, HIDDEN_SECONDS + 1).len(), 1);
    }
}
