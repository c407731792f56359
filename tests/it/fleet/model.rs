//! What a person has asked for, and which connections that allows. The model knows nothing about tokens, certificates or the guard.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

pub(super) const DEVICES: usize = 2;

/// The machines that connect to the devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Alice,
    Bob,
    /// The only one that is ever blocked.
    Mallory,
}

/// A till reaches the database on the server, and a `deny` there names the kiosks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    Till,
    Kiosk,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Ssh {
    Everybody,
    From(Client),
    OnUplink,
}

/// The label and the options of `protect`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Settings {
    pub(super) role: Role,
    pub(super) ssh: Ssh,
}

/// A connection that concerns one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    /// Port 80 is open on all hosts, unless the client is blocked.
    Web,
    SharedPort,
    OwnPort,
    TillPort,
    ClosedPort,
    Ssh(Client),
    SshFromSite,
    Masquerade,
    /// These two lead from the device to the server.
    Database,
    DeniedToKiosks,
}

pub(super) type Probes = BTreeSet<Probe>;

/// What the cluster stores for a name.
#[derive(Clone, Debug)]
pub(super) struct Name {
    pub(super) settings: Settings,
    pub(super) has_own_port: bool,
    pub(super) masquerades: bool,
}

/// The data of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Store {
    pub(super) names: BTreeMap<String, Name>,
    pub(super) has_shared_port: bool,
    pub(super) has_block: bool,
    pub(super) limits_cluster_ports: bool,
    /// The numbers of the steps whose changes the store has.
    pub(super) history: BTreeSet<usize>,
}

#[derive(Debug)]
pub(super) struct Device {
    pub(super) name: String,
    pub(super) is_on: bool,
    /// What a person has last given to this device. `None` before its first boot.
    pub(super) given: Option<Settings>,
    pub(super) is_restricted: bool,
    /// The open ones of [`Probe::OWN`], and the last step, when the device last followed the cluster.
    pub(super) enforced: Probes,
    pub(super) last_step: Option<usize>,
    /// Whether the cluster has deleted or never had the protection that the device enforces.
    pub(super) is_forgotten: bool,
    /// Whether the changes that the cluster has lost made no difference to it. It may then follow later changes without a report.
    pub(super) has_lost_nothing: bool,
}

impl Client {
    pub(super) fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(172, 17, 0, 21 + self as u8)
    }
}

impl Settings {
    /// The flags of `protect` and of `token create`.
    pub(super) fn flags(self) -> String {
        let role = if self.role == Role::Till { "till" } else { "kiosk" };
        let (from, on) = match self.ssh {
            Ssh::Everybody => ("any".to_owned(), "any"),
            Ssh::From(client) => (client.address().to_string(), "any"),
            Ssh::OnUplink => ("any".to_owned(), "eth0"),
        };

        format!("--label role={role} --ssh-port 22 --ssh-from {from} --ssh-on {on}")
    }
}

impl Probe {
    /// The connections that the rules of the device decide.
    pub(super) const OWN: [Probe; 9] = [
        Probe::Web,
        Probe::SharedPort,
        Probe::OwnPort,
        Probe::TillPort,
        Probe::ClosedPort,
        Probe::Ssh(Client::Alice),
        Probe::Ssh(Client::Bob),
        Probe::SshFromSite,
        Probe::Masquerade,
    ];

    pub(super) const OF_SERVER: [Probe; 2] = [Probe::Database, Probe::DeniedToKiosks];

    pub(super) fn is_ssh(self) -> bool {
        matches!(self, Probe::Ssh(_) | Probe::SshFromSite)
    }

    pub(super) fn port(self) -> u16 {
        match self {
            Probe::Web | Probe::Masquerade => 80,
            Probe::SharedPort => 81,
            Probe::OwnPort => 82,
            Probe::TillPort => 83,
            Probe::ClosedPort => 84,
            Probe::Ssh(_) | Probe::SshFromSite => 22,
            Probe::Database => 5432,
            Probe::DeniedToKiosks => 8080,
        }
    }
}

impl Name {
    pub(super) fn new(settings: Settings) -> Name {
        Name { settings, has_own_port: false, masquerades: false }
    }
}

impl Store {
    /// Which of these connections the store allows for a name. An unknown name is not protected.
    pub(super) fn allows(&self, name: &str, probes: &[Probe]) -> Probes {
        let name = self.names.get(name);
        let is_open = |probe: &Probe| match (probe, name) {
            (Probe::Web, _) => !self.has_block,
            (Probe::Masquerade | Probe::Database, None) => false,
            (_, None) => true,
            (Probe::SharedPort, _) => self.has_shared_port,
            (Probe::OwnPort, Some(name)) => name.has_own_port,
            (Probe::ClosedPort, _) => false,
            (Probe::Ssh(client), Some(name)) => {
                !matches!(name.settings.ssh, Ssh::From(only) if only != *client)
            }
            (Probe::SshFromSite, Some(name)) => name.settings.ssh == Ssh::Everybody,
            (Probe::Masquerade, Some(name)) => name.masquerades,
            (Probe::TillPort | Probe::Database | Probe::DeniedToKiosks, Some(name)) => {
                name.settings.role == Role::Till
            }
        };

        probes.iter().copied().filter(is_open).collect()
    }
}

impl Device {
    pub(super) fn new(name: String) -> Device {
        Device {
            name,
            is_on: false,
            given: None,
            is_restricted: false,
            enforced: Probes::new(),
            last_step: None,
            is_forgotten: false,
            has_lost_nothing: false,
        }
    }

    /// Whether the store lacks something that this device has enforced.
    pub(super) fn is_ahead_of(&self, store: &Store) -> bool {
        self.is_forgotten || self.last_step.is_some_and(|step| !store.history.contains(&step))
    }
}
