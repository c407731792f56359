//! Decides whether a past change concerns one host, for `history HOST`.
//!
//! A rule is judged by the labels that the host has now. An unprotected host is treated as if it were protected, so its history also shows
//! the rules that will apply once it is.

use appliance_analysis::tracer::{KINDS, PreparedPolicy};
use appliance_dataplane::policy::relevance::Relevance;
use appliance_registry::stored;
use appliance_resources::{AnyResource, Kind, Labels, ResourceKey, RevisionSpec, Selector, protection};
use appliance_storage::{Event, PastChange, Record};

/// Selects the changes of one host.
pub(super) struct HostFilter<'a> {
    name: &'a str,
    relevance: Relevance<'a>,
    /// The labels of each endpoint of the host.
    labels: Vec<&'a Labels>,
    /// The policies that the first `protect` of any host creates.
    shared_policies: [ResourceKey; 2],
}

impl<'a> HostFilter<'a> {
    pub(super) fn new(
        name: &'a str,
        prepared: &'a PreparedPolicy,
        future_endpoint: Option<&'a AnyResource>,
    ) -> HostFilter<'a> {
        let objects = KINDS.into_iter().flat_map(|kind| prepared.of_kind(kind)).chain(future_endpoint);
        let objects = Vec::from_iter(objects);
        let labels = objects.iter().filter_map(|object| match object {
            AnyResource::HostEndpoint(endpoint) if endpoint.spec.node == name => {
                Some(&endpoint.metadata.labels)
            }
            _ => None,
        });

        HostFilter {
            name,
            labels: labels.collect(),
            relevance: Relevance::new(objects, [name].into()),
            shared_policies: protection::policies().map(|policy| policy.key()),
        }
    }

    /// Whether a change affects the rules of the host, has it as a client or a server, or is an action such as its join or its removal.
    pub(super) fn is_concerned(&self, spec: &RevisionSpec, change: Option<&PastChange>) -> bool {
        let has_joined = spec.is_join && spec.author.rsplit(':').next() == Some(self.name);

        // The history has an action only as its text.
        let is_named = spec.action.split([' ', ',', '(', ')']).any(|word| word == self.name);

        has_joined
            || is_named
            || change.is_some_and(|change| change.events.iter().any(|event| self.is_affected(event)))
    }

    fn is_affected(&self, event: &Event) -> bool {
        let Some(key) = event.key.as_str().and_then(ResourceKey::parse) else { return false };

        // Commands create the shared objects for the first host that needs them, so these changes are not about any one host.
        let is_shared = self.shared_policies.contains(&key)
            || (key.kind == Kind::Tier && protection::is_tier_of_commands(&key.name));
        let is_read_by_hosts = key.kind == Kind::Node || stored::is_enforced(&event.key);
        if is_shared || !is_read_by_hosts || key.kind == Kind::Trial {
            return false;
        }

        let decode = |record: &Option<Record>| stored::decode(&key, &record.as_ref()?.value).ok();
        let before = decode(&event.before);
        let after = decode(&event.after);

        !self.relevance.of_change(before.as_ref(), after.as_ref()).is_empty()
            || before.iter().chain(&after).any(|object| self.is_peer_in(object))
    }

    /// Whether a rule of the object selects the host as the other end of a connection.
    fn is_peer_in(&self, object: &AnyResource) -> bool {
        let texts = object.rules().flat_map(|rule| [&rule.source.selector, &rule.destination.selector]);
        let mut selectors =
            texts.filter(|text| !text.is_empty()).filter_map(|text| text.parse::<Selector>().ok());

        selectors.any(|selector| self.labels.iter().any(|labels| selector.matches(labels)))
    }
}
