//! The DNAT rules of other programs on this host, such as the published ports of Docker. They are only read, for traces.
//! The same reader names the other firewalls, and describes their policies for forwarded packets.

use std::io;

use appliance_resources::address::Family;
use appliance_resources::host::nat::{NatCondition, NatRule};
use appliance_resources::network::ForwardPolicy;

use crate::legacy_tables;
use crate::nf_tables::{NfTables, OWN_TABLE, OtherFilters};
use crate::routes::Routes;

/// Reads the rules in the network namespace of the thread that opens it.
pub struct NatReader {
    netlink: NfTables,
    routes: Routes,
    /// The last rules, and the generation of the ruleset then.
    known: Option<(u32, Vec<NatRule>)>,
    /// The same for the other firewalls.
    firewalls: Option<(u32, OtherFilters)>,
    /// The same for their policies.
    policies: Option<(u32, Vec<ForwardPolicy>)>,
}

impl NatReader {
    /// Fails without netlink.
    pub fn open() -> io::Result<NatReader> {
        Ok(NatReader {
            netlink: NfTables::open()?,
            routes: Routes::open()?,
            known: None,
            firewalls: None,
            policies: None,
        })
    }

    /// The rules in their order. While the ruleset is the same, this only asks for the routes to the targets.
    pub fn rules(&mut self) -> io::Result<Vec<NatRule>> {
        let generation = self.netlink.generation()?;
        let mut rules = match &self.known {
            Some((known, rules)) if *known == generation => rules.clone(),
            _ => self.known.insert((generation, self.netlink.nat_rules()?)).1.clone(),
        };
        for rule in &mut rules {
            let Some(target) = &mut rule.target else { continue };
            match target.address.map(|address| self.routes.leaving(address)) {
                Some(Ok(interface)) => target.interface = interface,
                // The route can appear at any time.
                Some(Err(_)) => rule.target = None,
                None => {}
            }
        }
        for family in Family::ALL.into_iter().filter(|family| legacy_tables::loaded(*family).contains("nat"))
        {
            rules.push(NatRule {
                table: "nat of iptables-legacy".to_owned(),
                conditions: vec![NatCondition::Family(family)],
                unless: Vec::new(),
                target: None,
            });
        }
        Ok(rules)
    }

    /// The chains of other tables whose policy drops forwarded packets.
    pub(crate) fn forward_policies(&mut self) -> io::Result<Vec<ForwardPolicy>> {
        let generation = self.netlink.generation()?;
        Ok(match &self.policies {
            Some((known, policies)) if *known == generation => policies.clone(),
            _ => self.policies.insert((generation, self.netlink.forward_policies()?)).1.clone(),
        })
    }

    /// The other firewalls that can drop packets.
    pub(crate) fn other_firewalls(&mut self) -> io::Result<OtherFilters> {
        let generation = self.netlink.generation()?;
        let mut names = match &self.firewalls {
            Some((known, names)) if *known == generation => names.clone(),
            _ => self.firewalls.insert((generation, self.netlink.other_firewalls(OWN_TABLE)?)).1.clone(),
        };
        if Family::ALL.into_iter().any(|family| legacy_tables::loaded(family).contains("filter")) {
            names.firewalls.insert("iptables-legacy (if it has rules)".to_owned());
        }
        Ok(names)
    }
}
