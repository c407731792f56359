//! [`Source`] is the planner's read-only view of the cluster: the stored objects, the open trial, and what the hosts have reported. The
//! node implements it with its store, and `ctl` with requests to the API. [`PlanError`] says why a command has no plan.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_resources::host::sites::Visibility;
use appliance_resources::network::HostNetwork;
use appliance_resources::{
    AnyResource, FailureCause, FelixConfiguration, HostEndpoint, Kind, Message, ResourceKey, Status,
};
use ipnet::IpNet;

/// Why there is no plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanError {
    /// The command is wrong, or does not fit the stored objects.
    Refused(Message),
    /// The command could cut clients off, or open a host by accident. The text continues "nothing was changed, because".
    Unsafe(Message),
    /// The error belongs to the line of a rules file with this number.
    OnLine(u64, Box<PlanError>),
    /// The [`Source`] has failed.
    Unreadable(String),
}

impl PlanError {
    pub(crate) fn on_line(line: u64, error: impl Into<PlanError>) -> PlanError {
        match error.into() {
            error @ PlanError::Unreadable(_) => error,
            error => PlanError::OnLine(line, Box::new(error)),
        }
    }

    /// The error for the client. `refusal` chooses the code.
    pub fn into_status(self, refusal: fn(Message) -> Status) -> Status {
        match self {
            PlanError::Refused(why) => refusal(why),
            PlanError::Unsafe(why) => refusal(Message::from("nothing was changed, because ").then(why))
                .with_cause(FailureCause::Unsafe),
            PlanError::OnLine(line, error) => error.into_status(refusal).on_line(line),
            PlanError::Unreadable(why) => Status::internal(why),
        }
    }

    /// The text for the user.
    pub fn into_message(self) -> Message {
        self.into_status(Status::bad_request).text()
    }
}

impl<T: Into<Message>> From<T> for PlanError {
    fn from(why: T) -> PlanError {
        PlanError::Refused(why.into())
    }
}

/// The state of a cluster. Each object has its defaults and its `resourceVersion`.
pub trait Source {
    /// `None` if the object does not exist.
    fn get(&self, key: &ResourceKey) -> Result<Option<AnyResource>, PlanError>;

    /// The objects of a kind that match a label selector of Kubernetes. An empty one matches all. Bans can be missing.
    fn list(&self, kind: Kind, labels: &str) -> Result<Vec<AnyResource>, PlanError>;

    /// All objects of a kind, if the source has them decoded already. Unlike those of [`Source::list`], they serve only for warnings: they
    /// can lack their `resourceVersion`, and a HostEndpoint can have the addresses that its host reports.
    fn decoded(&self, _kind: Kind) -> Option<Vec<&AnyResource>> {
        None
    }

    /// The bans that have an address. A source can find them without a search through all.
    fn bans_of(&self, address: IpAddr) -> Result<Vec<AnyResource>, PlanError> {
        self.bans(&|net| net.contains(&address), usize::MAX)
    }

    /// Up to `limit` bans whose network `is_wanted`, from those that [`Source::list`] omits. A ban is a block that a program owns.
    fn bans(&self, is_wanted: &dyn Fn(&IpNet) -> bool, limit: usize) -> Result<Vec<AnyResource>, PlanError>;

    /// The changes of the open trial. `None` is a deletion.
    fn on_trial(&self) -> &BTreeMap<ResourceKey, Option<AnyResource>>;

    /// The addresses that a host reports for an interface, or for all with `*`.
    fn addresses(&self, host: &str, interface: &str) -> Result<Vec<IpAddr>, PlanError>;

    /// The network of a host. `None` if it has not described it.
    fn network(&self, host: &str) -> Result<Option<HostNetwork>, PlanError>;

    /// Whether all members can close the openings that older releases leave.
    fn closes_by_default(&self) -> Result<bool, PlanError> {
        Ok(true)
    }

    /// The verified addresses of all members.
    fn member_addresses(&self) -> Result<Vec<IpAddr>, PlanError>;

    /// The members that connect through a proxy or a load balancer, each with the address of that relay.
    fn relays(&self) -> Result<Vec<(String, IpAddr)>, PlanError> {
        Ok(Vec::new())
    }

    /// How the members see a host.
    fn visibility(&self, _host: &str) -> Result<Visibility, PlanError> {
        Ok(Visibility::default())
    }

    /// Whether a host has become a member after a revision.
    fn joined_after(&self, host: &str, revision: u64) -> Result<bool, PlanError>;
}

/// The objects that the hosts enforce: those of the open trial, and the other stored ones.
pub(crate) fn in_force(source: &dyn Source, kind: Kind, labels: &str) -> Result<Vec<AnyResource>, PlanError> {
    let mut objects = source.list(kind, labels)?;
    objects.retain(|object| !source.on_trial().contains_key(&object.key()));
    // The objects of the trial are not filtered by `labels`, so the caller must check their labels.
    objects.extend(source.on_trial().values().flatten().filter(|object| object.kind() == kind).cloned());
    Ok(objects)
}

pub(crate) fn is_host(source: &dyn Source, name: &str) -> Result<bool, PlanError> {
    let is_valid = appliance_resources::validate::name::subdomain(name).is_ok();
    Ok(is_valid && source.get(&ResourceKey::global(Kind::Node, name))?.is_some())
}

pub(crate) fn as_endpoint(object: &AnyResource) -> Option<&HostEndpoint> {
    match object {
        AnyResource::HostEndpoint(endpoint) => Some(endpoint),
        _ => None,
    }
}

pub(crate) fn as_configuration(object: &AnyResource) -> Option<&FelixConfiguration> {
    match object {
        AnyResource::FelixConfiguration(configuration) => Some(configuration),
        _ => None,
    }
}
