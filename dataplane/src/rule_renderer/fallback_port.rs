//! Lets the SSH port of the fallback follow the server, without the store that would be needed to render the fallback again.
//!
//! The rules look the port up in a set, whose members can be replaced. The name of the set has the port at the time of the save.

use std::collections::BTreeSet;
use std::path::Path;

use appliance_resources::packet::TCP;
use appliance_resources::packet::stage::Stage;

use crate::TABLE;
use crate::nft::actual::ActualSet;
use crate::nft::{Element, Expr, Kernel, Nft, NftError, Op, Set, SetKind, Side};
use crate::rule_renderer::{TableBuilder, failsafe_chains};

const SET_PREFIX: &str = "ssh_port_";

/// Makes the rules that match only the port of SSH use the set, in this chain and in that of the failsafe ports.
pub(super) fn move_into_set(TableBuilder { structure, ruleset, .. }: &mut TableBuilder<'_>, chain: &str) {
    let Some(port) = structure.settings.ssh_port else { return };
    let chains = [chain, failsafe_chains::chain(&Stage::Input.info())];
    let set = format!("{SET_PREFIX}{port}");
    let (tcp, fixed) = (Expr::L4Proto { op: Op::Eq, protocol: TCP }, Expr::port(Side::Destination, port));

    let chains = ruleset.chains.iter_mut().filter(|(name, _)| chains.contains(&name.as_str()));
    for rule in chains.flat_map(|(_, chain)| chain.rules_mut()).filter(|rule| rule.exprs.contains(&tcp)) {
        if let Some(expr) = rule.exprs_mut().iter_mut().find(|expr| **expr == fixed) {
            *expr = Expr::ProtocolPortSet { side: Side::Destination, set: set.clone() };
        }
    }
    let members = [Element::ProtocolPort { protocol: TCP, port }].into_iter().collect();
    ruleset.sets.insert(set, Set::new(SetKind::ProtocolPorts, members));
}

/// If the kernel has the fallback, opens the ports of the SSH server in the place of the one that it has left. `search` gets the open
/// ports, and returns those at which the server answers.
pub async fn follow(
    nft: &Path,
    search: impl FnOnce(&BTreeSet<u16>) -> BTreeSet<u16>,
) -> Result<(), NftError> {
    let mut kernel = Kernel::open(nft, TABLE);
    let sets = kernel.outline().await?.table.sets;
    let Some((name, saved, ActualSet::Known(set))) =
        sets.iter().find_map(|(name, set)| Some((name, name.strip_prefix(SET_PREFIX)?.parse().ok()?, set)))
    else {
        return Ok(());
    };

    let open = BTreeSet::from_iter(set.elements.iter().filter_map(|member| match member {
        Element::ProtocolPort { port, .. } => Some(*port),
        _ => None,
    }));
    // While a server answers at the saved port, another one is a second service, which stays closed.
    let found = search(&open);
    let wanted = if found.contains(&saved) { [saved].into() } else { found };

    if !wanted.is_empty() && wanted != open {
        let members = Vec::from_iter(wanted.iter().map(|port| format!("tcp . {port}"))).join(", ");
        let set = format!("inet {TABLE} {name}");
        kernel.load(format!("flush set {set}\nadd element {set} {{ {members} }}\n")).await?;
    }
    Ok(())
}
