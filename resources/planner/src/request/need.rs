//! What a command needs to know besides the stored objects. The planner has no I/O, so the node looks up each [`Need`] in advance, and puts
//! the result into the [`Facts`](crate::facts::Facts).

use crate::list::List;
use crate::nat::NatRules;
use crate::protect::Protect;
use crate::rollback::Rollback;
use crate::rules_file::RulesFile;

/// One thing for the node to look up. The comment of each variant begins with the fields of `Facts` that receive the result.
#[derive(Debug)]
pub enum Need<'a> {
    /// `hosts`: the members that the command names, with their SSH servers and networks.
    Hosts(&'a Protect),
    /// `hosts`: all members, with the SSH servers of those that get their first protection.
    Members(&'a RulesFile),
    /// `own_host`: the present network and the listeners of the node's own host.
    OwnHost,
    /// `with_local_rules`: the hosts that have rules with `--local`.
    LocalRules,
    /// `forwarding_hosts`, `cluster_ports`, and `own_host` with its listeners: the ports that these rules could take away.
    UsedPorts(Vec<&'a NatRules>),
    /// `past`: the objects as they were at the revision to restore.
    Past(&'a Rollback),
    /// `downloads`: the content of the URLs of this list.
    Download(&'a List),
    /// `downloads`, for the line of a rules file with this number, unless the list [follows](List::follows) its URLs already.
    FirstDownload(u64, &'a List),
}
