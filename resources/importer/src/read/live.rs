//! Reads the firewall to import from the running kernel: the rules of iptables-nft, iptables-legacy and nftables.

use std::collections::BTreeSet;

use appliance_resources::address::Family;

use super::nft::{self, Listing};
use super::system::{Input, System};
use super::{idioms, iptables, iptables_nft, ufw, zone};
use crate::model::firewall::Firewall;

const OWN_TABLE: &str = "inet appliance";

/// Reads all firewalls that are in force on this host.
pub fn read_live(system: &dyn System) -> Result<Firewall, String> {
    let mut firewall = Firewall::default();

    for table in tables(system)? {
        match iptables_nft::split_name(&table) {
            Some((family, name)) => iptables_nft::read(system, family, name, &mut firewall)?,
            None => nft::read(&Listing::of_table(system, &table)?, &[], &mut firewall)?,
        }
    }
    for family in Family::ALL {
        read_legacy(system, family, &mut firewall)?;
    }

    ufw::add_comments(system, &mut firewall)?;
    zone::name_live_ports(system, &mut firewall);
    idioms::recognise(&mut firewall.tables);
    Ok(firewall)
}

/// The names of the tables to read: those with a base chain and those of iptables, but not our own.
///
/// The caller lists them one by one instead of the whole ruleset, because our own table can be large, and because nft can fail at a table
/// of iptables.
fn tables(system: &dyn System) -> Result<BTreeSet<String>, String> {
    let objects = nft::objects(&nft::run(system, &["--json", "list", "chains"])?)?;

    let mut tables = BTreeSet::new();
    for chain in objects.iter().filter_map(|object| object.get("chain")) {
        let table = nft::table_of(chain);
        if table != OWN_TABLE && (chain["hook"].is_string() || iptables_nft::split_name(&table).is_some()) {
            tables.insert(table);
        }
    }
    Ok(tables)
}

/// Adds the rules of iptables-legacy, if the kernel has any such table.
fn read_legacy(system: &dyn System, family: Family, firewall: &mut Firewall) -> Result<(), String> {
    let names = Input::find(system, &[format!("/proc/net/{}_tables_names", family.select("ip", "ip6"))])?;
    if names.is_none_or(|names| names.text.is_empty()) {
        return Ok(());
    }

    let program = format!("{}-legacy", iptables::program(family));
    let saved = Input::of_program(system, &format!("{program}-save"), &[])?
        .ok_or("the kernel has rules of iptables-legacy, but iptables-legacy-save is missing; install it")?;
    iptables::read_output(system, &saved, family, program, firewall)
}
