//! The questions that a command has for the node, whose answers are its [`Facts`](crate::facts::Facts).

use crate::list::List;
use crate::nat::NatRules;
use crate::protect::Protect;
use crate::rollback::Rollback;
use crate::rules_file::RulesFile;

/// One question. Each variant names the fields of the facts that answer it.
#[derive(Debug)]
pub enum Need<'a> {
    /// `hosts`: the members that the command names, with their SSH servers and networks.
    Hosts(&'a Protect),
    /// `hosts`: all members, with the SSH servers of those that get their first protection.
    Members(&'a RulesFile),
    /// `own_host`.
    OwnHost,
    /// `with_local_rules`.
    LocalRules,
    /// `forwarding_hosts`, `cluster_ports`, and `own_host` with its listeners: the ports that these rules could take away.
    UsedPorts(Vec<&'a NatRules>),
    /// `past`.
    Past(&'a Rollback),
    /// `downloads`.
    Download(&'a List),
    /// `downloads`, for the line of a rules file with this number, unless the list [follows](List::follows) its URLs already.
    FirstDownload(u64, &'a List),
}
