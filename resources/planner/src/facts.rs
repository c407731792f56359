//! The facts that the planner needs besides the stored objects, such as the time, the SSH ports of a host, or the content of a download.
//!
//! The planner has no I/O, so the node gathers the facts in advance. `Request::needs` says which of them a command uses.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use appliance_resources::expiry::Time;
use appliance_resources::network::HostNetwork;
use appliance_resources::{AnyResource, ListSourceSpec, ResourceKey};
use ipnet::IpNet;

use crate::fleet::SshSearch;
use crate::source::{PlanError, Source};

/// The facts for one command. They stay the same when a concurrent write makes the node plan again.
#[derive(Debug, Default)]
pub struct Facts {
    /// The time of the command.
    pub now: Time,
    /// Whether the changes will be tried first.
    pub is_trial: bool,
    /// How long the node keeps the objects of a command with `--local`.
    pub local_for: Option<Duration>,
    /// The members that `protect` names, or for `sync` all members.
    pub hosts: BTreeMap<String, SshSearch>,
    /// The host of the node.
    pub own_host: Option<Box<OwnHost>>,
    /// The hosts that have local rules.
    pub with_local_rules: BTreeSet<String>,
    /// The SSH servers of the hosts that get a port forward.
    pub forwarding_hosts: BTreeMap<String, SshSearch>,
    /// The API port and the peer port.
    pub cluster_ports: BTreeSet<u16>,
    /// The addresses that no forward may give to another machine.
    pub used_addresses: UsedAddresses,
    /// The history for a rollback.
    pub past: Past,
    /// The downloads, by the name of their list.
    pub downloads: BTreeMap<String, Download>,
}

/// What the node that plans knows about its own host. This is more than the store has, and newer.
#[derive(Debug)]
pub struct OwnHost {
    /// The name of the node.
    pub name: String,
    /// Its network now.
    pub network: HostNetwork,
    /// The protocols and ports on which it listens. They matter only beside published ports.
    pub listening: BTreeSet<(u8, u16)>,
    /// The protocols and ports on which it listens only at loopback addresses. They matter only for a port forward.
    pub loopback_ports: BTreeSet<(u8, u16)>,
}

/// The addresses at which the cluster and the user reach the hosts.
#[derive(Debug, Default)]
pub struct UsedAddresses {
    /// The advertised addresses, by the name of their member.
    pub advertised: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The addresses to which the SSH sessions of the user go.
    pub sessions: BTreeSet<IpAddr>,
}

/// What a rollback needs from the history.
#[derive(Debug, Default)]
pub struct Past {
    /// For an undo: the objects that the undone revision has changed.
    pub undone: Vec<ResourceKey>,
    /// The objects that `Rollback::keys` asks for, as they were at the revision to restore.
    pub objects: Vec<AnyResource>,
}

/// The content of the URLs of a list.
#[derive(Debug)]
pub struct Download {
    /// The settings with which the files were read.
    pub spec: ListSourceSpec,
    /// Sorted, without repetitions, and not empty.
    pub nets: Vec<IpNet>,
}

impl Facts {
    /// The facts for a command that needs only the time.
    pub fn at(now: Time) -> Facts {
        Facts { now, ..Facts::default() }
    }

    /// The newest description of the network of a host that gets NAT. It prefers what the host has just reported to the stored one, because
    /// a script can add an address just before its rule.
    pub(crate) fn network_of(
        &self,
        host: &str,
        source: &dyn Source,
    ) -> Result<Option<Cow<'_, HostNetwork>>, PlanError> {
        let own = self.own_host.as_deref().filter(|own| own.name == host).map(|own| &own.network);
        let answered =
            || self.forwarding_hosts.get(host)?.network.as_ref().filter(|network| network.is_described());

        match own.or_else(answered) {
            Some(network) => Ok(Some(Cow::Borrowed(network))),
            None => Ok(source.network(host)?.map(Cow::Owned)),
        }
    }
}
