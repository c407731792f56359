//! Reads the rules that are in the kernel: those of iptables-nft, iptables-legacy and nftables.

use std::collections::BTreeSet;

use appliance_resources::address::Family;
use serde_json::Value;

use super::ipset::Sets;
use super::system::{Input, System};
use super::{iptables, nft, ufw};
use crate::model::firewall::Firewall;

const OWN_TABLE: &str = "inet appliance";

/// Reads all firewalls that are in force on this host.
pub fn read_live(system: &dyn System) -> Result<Firewall, String> {
    let mut firewall = Firewall::default();
    for family in Family::ALL {
        read_iptables(system, family, "nft", &mut firewall)?;
        let legacy =
            Input::find(system, &[format!("/proc/net/{}_tables_names", family.select("ip", "ip6"))])?;
        if legacy.is_some_and(|names| !names.text.is_empty())
            && !read_iptables(system, family, "legacy", &mut firewall)?
        {
            return Err(
                "the kernel has rules of iptables-legacy, but iptables-legacy-save is missing; install it"
                    .to_owned(),
            );
        }
    }
    ufw::add_comments(system, &mut firewall)?;
    let nft = |arguments: &[&str]| match Input::of_program(system, "nft", arguments)? {
        Some(output) => Ok(output.text),
        None => Err("nft is missing; install the package nftables".to_owned()),
    };
    // Our own table can be large, and nft can fail at those of iptables.
    let chains = nft::objects(&nft(&["--json", "list", "chains"])?)?;
    let is_unread = |chain: &&Value| chain["hook"].is_string() && !nft::is_of_iptables(&firewall, chain);
    let tables: BTreeSet<String> =
        chains.iter().map(|object| &object["chain"]).filter(is_unread).map(nft::table_of).collect();
    for table in tables.iter().filter(|table| *table != OWN_TABLE) {
        if table.contains([';', '\n']) {
            return Err(format!("nft cannot list the table {table:?}"));
        }
        let command = format!("list table {table}");
        let (json, text) = (nft(&[nft::JSON_FLAGS, &command])?, nft(&[nft::TEXT_FLAGS, &command])?);
        nft::read(&json, &text, &[], &mut firewall)?;
    }
    Ok(firewall)
}

/// Returns whether the program is installed.
fn read_iptables(
    system: &dyn System,
    family: Family,
    backend: &str,
    firewall: &mut Firewall,
) -> Result<bool, String> {
    let program = format!("{}-{backend}", iptables::program(family));
    let Some(input) = Input::of_program(system, &format!("{program}-save"), &[])? else { return Ok(false) };
    let sets = Sets::for_rules(system, &input, &[])?;
    iptables::Reader::new(firewall, family, program, sets).read(&input)?;
    Ok(true)
}
