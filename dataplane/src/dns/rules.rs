//! The chains that bring responses to the learner, and its updates into the sets. They decide about no packet of another program.
//!
//! ```text
//!  input ──► dns/responses ──► dns/resolvers ──► dns/response ──► dns/hold    while the lease runs; otherwise a copy
//!  output ─► dns/updates ────► dns/update ─────► dns/update/N                 add or delete a member, and drop the datagram
//! ```
//!
//! They are added to the wanted table on its way to the kernel, and are never saved: the next kernel may lack their modules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::packet::{LOOPBACK, TCP, UDP};
use appliance_resources::protection::DNS_PORT;
use ipnet::IpNet;

use crate::dns::updates::{self, LEASE_KEY, PRIORITY};
use crate::nft::{
    Chain, Expr, Family, Hook, HookPoint, Interim, Op, Rule, Ruleset, Set, SetKind, SetUpdate, Side,
};
use crate::policy::desired::Domains;
use crate::rule_renderer::disarm_rules::DISARMED;
use crate::rule_renderer::names;

/// For how long the kernel holds responses after the learner has last renewed the lease.
const LEASE_SECONDS: u32 = 2;

/// Responses are read after other firewalls, so one that they drop is ignored. They are also read after NAT, so the source is the
/// server that the program has asked.
const RESPONSES_PRIORITY: i32 = 300;
/// Before connection tracking and all other firewalls.
const UPDATES_PRIORITY: i32 = -450;

const LEASE: &str = "dns/lease";
const RESOLVERS: &str = "dns/resolvers";
const RESPONSE: &str = "dns/response";
const HOLD: &str = "dns/hold";
const UPDATE: &str = "dns/update";

/// Everything that these chains depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Learning {
    /// The sets of learned addresses that the table has.
    pub(crate) sets: Vec<(Arc<Domains>, Family)>,
    /// The servers whose responses count.
    pub(crate) resolvers: BTreeSet<IpAddr>,
    /// Whether responses wait for the learner.
    pub(crate) holds: bool,
    /// Whether the learner gets a copy of the others.
    pub(crate) copies: bool,
}

impl Learning {
    /// The chains, and the set of the lease.
    pub(crate) fn render(&self) -> Ruleset {
        let mut part = Ruleset::default();
        if self.holds || self.copies {
            self.add_responses(&mut part);
        }
        if !self.sets.is_empty() {
            self.add_updates(&mut part);
        }
        // The interim ruleset would end a chain that it cuts with a drop.
        for chain in part.chains.values_mut() {
            chain.interim = Interim::Empty;
        }
        part
    }

    fn add_responses(&self, part: &mut Ruleset) {
        let rule = |exprs| Rule::new("DNS response", exprs);
        let from_port = |protocol| {
            let protocol = Expr::L4Proto { op: Op::Eq, protocol };
            rule(vec![protocol, Expr::port(Side::Source, DNS_PORT), Expr::Reply, Expr::goto(RESOLVERS)])
        };
        let hook = Hook::filter(HookPoint::Input, RESPONSES_PRIORITY);
        part.chains
            .insert("dns/responses".to_owned(), Chain::base(hook, vec![from_port(UDP), from_port(TCP)]));

        let from_resolver = |net: IpNet| {
            let address = Expr::Address { side: Side::Source, op: Op::Eq, net };
            rule(vec![Expr::NfProto(Family::of(&net)), address, Expr::goto(RESPONSE)])
        };
        let resolvers = self.resolvers.iter().copied().map(IpNet::from).map(from_resolver);
        part.chains.insert(RESOLVERS.to_owned(), Chain::new(resolvers.collect()));

        let copy = Vec::from_iter(self.copies.then_some(Expr::Copy));
        let mut rules = Vec::new();
        if self.holds {
            let is_in = |set: &str| Expr::NfProtoSet { set: set.to_owned() };
            rules.push(rule([vec![is_in(DISARMED)], copy.clone(), vec![Expr::accept()]].concat()));
            rules.push(rule(vec![is_in(LEASE), Expr::goto(HOLD)]));
            part.chains.insert(HOLD.to_owned(), Chain::new(vec![rule(vec![Expr::Hold])]));
        }
        rules.push(rule([copy, vec![Expr::accept()]].concat()));
        part.chains.insert(RESPONSE.to_owned(), Chain::new(rules));
    }

    fn add_updates(&self, part: &mut Ruleset) {
        let rule = |exprs| Rule::new("update from the node", exprs);
        let change = |key: [u8; 8], set: String, addresses, update| {
            rule(vec![
                Expr::PayloadBegins(key.into()),
                Expr::UpdateSet { set, addresses, update },
                Expr::drop(),
            ])
        };

        let own =
            vec![Expr::Priority(PRIORITY), Expr::interfaces(Side::Destination, LOOPBACK), Expr::goto(UPDATE)];
        let hook = Hook::filter(HookPoint::Output, UPDATES_PRIORITY);
        part.chains.insert("dns/updates".to_owned(), Chain::base(hook, vec![rule(own)]));

        // The first byte of its key leads a datagram to one of several short chains.
        let mut groups: BTreeMap<u8, Vec<Rule>> = BTreeMap::new();
        for (domains, family) in &self.sets {
            for update in [SetUpdate::Add, SetUpdate::Delete] {
                let key = updates::key(domains.id(), *family, update == SetUpdate::Add);
                groups.entry(key[0]).or_default().push(change(
                    key,
                    names::learned(domains, *family),
                    Some(*family),
                    update,
                ));
            }
        }
        let mut rules = Vec::new();
        for (group, of_group) in groups {
            let name = format!("{UPDATE}/{group}");
            rules.push(rule(vec![Expr::PayloadBegins([group].into()), Expr::jump(&name)]));
            part.chains.insert(name, Chain::new(of_group));
        }
        rules.push(change(LEASE_KEY, LEASE.to_owned(), None, SetUpdate::Renew(LEASE_SECONDS)));
        rules.push(rule(vec![Expr::drop()]));
        part.chains.insert(UPDATE.to_owned(), Chain::new(rules));
        part.sets.insert(LEASE.to_owned(), Set::timed(SetKind::RecordedFamilies));
    }
}
