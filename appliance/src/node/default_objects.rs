//! The objects that every cluster has: tiers, the default profile, and the settings.
//!
//! Each member creates the missing ones at each start.

use std::time::Duration;

use appliance_cluster::address::Host;
use appliance_cluster::records::author;
use appliance_cluster::retry::Retry;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_registry::write::Write;
use appliance_resources::kinds::cluster_information::CLUSTER_TYPE;
use appliance_resources::{
    Action, AnyResource, ClusterInformation, ClusterInformationSpec, FelixConfiguration, Node, NodeAddress,
    NodeSpec, ObjectMeta, Profile, ProfileSpec, Reason, Rule, Tier, TierAction, TierSpec,
};

/// The reason that is stored with each revision.
const REASON: &str = "objects of a new cluster";

/// How long a write is repeated while there is no leader, or the queue is full.
const RETRY: Retry = Retry { timeout: Duration::from_secs(60), pause: Duration::from_millis(100) };

/// Returns the default objects: Calico's tiers, the profile that allows everything, the settings, the cluster's id,
/// and the Node of this member.
pub(crate) fn objects(cluster_id: &str, node_name: &str, hosts: &[Host]) -> Vec<AnyResource> {
    let allow = || vec![Rule::new(Action::Allow)];
    vec![
        tier("default", 1_000_000.0, TierAction::Deny),
        tier("kube-admin", 1_000.0, TierAction::Pass),
        tier("kube-baseline", 10_000_000.0, TierAction::Pass),
        Profile {
            metadata: ObjectMeta::named("projectcalico-default-allow"),
            spec: ProfileSpec { ingress: allow(), egress: allow(), ..ProfileSpec::default() },
        }
        .into(),
        FelixConfiguration { metadata: ObjectMeta::named("default"), ..FelixConfiguration::default() }.into(),
        ClusterInformation {
            metadata: ObjectMeta::named("default"),
            spec: ClusterInformationSpec {
                cluster_guid: cluster_id.to_owned(),
                cluster_type: CLUSTER_TYPE.to_owned(),
                datastore_ready: Some(true),
                ..ClusterInformationSpec::default()
            },
        }
        .into(),
        node(node_name, hosts),
    ]
}

fn tier(name: &str, order: f64, default_action: TierAction) -> AnyResource {
    let spec = TierSpec { order: Some(order), default_action: Some(default_action) };
    Tier { metadata: ObjectMeta::named(name), spec, ..Tier::default() }.into()
}

/// The Node object has only the addresses that other hosts can use.
fn node(name: &str, hosts: &[Host]) -> AnyResource {
    let address = |host: &Host| match host {
        Host::Address(address) if !address.is_loopback() => {
            Some(NodeAddress { address: address.to_string(), r#type: "InternalIP".to_owned() })
        }
        Host::Address(_) | Host::Name(_) => None,
    };
    let spec = NodeSpec { addresses: hosts.iter().filter_map(address).collect(), ..NodeSpec::default() };
    Node { metadata: ObjectMeta::named(name), spec, ..Node::default() }.into()
}

/// Creates the objects that do not exist.
pub(crate) async fn create_all(
    registry: &Registry,
    node_name: &str,
    objects: Vec<AnyResource>,
) -> Result<(), String> {
    for object in objects {
        let key = object.key();
        let created = RETRY.run(is_temporary, || create_missing(registry, node_name, &object)).await;
        if created.map_err(|error| format!("cannot create the default object {key}: {error}"))? {
            tracing::info!("created the default object {key}");
        }
    }
    Ok(())
}

/// Creates the object unless it exists. Returns whether this call has created it.
async fn create_missing(
    registry: &Registry,
    node_name: &str,
    object: &AnyResource,
) -> Result<bool, ApiError> {
    if registry.find(&object.key()).await?.is_some() {
        return Ok(false);
    }
    let dry_run = false;
    match Write::by_node(registry, author::node(node_name, REASON)).create(object.clone(), dry_run).await {
        Ok(_) => Ok(true),
        // Another member has created it in the meantime.
        Err(error) if error.is_already_exists() => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_temporary(error: &ApiError) -> bool {
    let reason = error.status().reason;
    matches!(reason, Some(Reason::ServiceUnavailable | Reason::TooManyRequests | Reason::Timeout))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use appliance_resources::Status;

    use super::*;

    fn all() -> Vec<AnyResource> {
        let hosts = ["10.0.0.1", "127.0.0.1", "node.example"].map(|host| host.parse().expect("host"));
        objects("c0ffee", "node-1", &hosts)
    }

    #[test]
    fn default_objects_are_complete() {
        let names: Vec<String> = all().iter().map(|object| object.key().to_string()).collect();
        assert_eq!(
            names,
            [
                "Tier(default)",
                "Tier(kube-admin)",
                "Tier(kube-baseline)",
                "Profile(projectcalico-default-allow)",
                "FelixConfiguration(default)",
                "ClusterInformation(default)",
                "Node(node-1)",
            ]
        );
    }

    #[test]
    fn default_objects_are_valid() {
        for mut object in all() {
            object.set_defaults();
            object.validate().unwrap_or_else(|errors| panic!("{}: {errors}", object.key()));
        }
    }

    #[test]
    fn node_has_only_addresses_that_others_can_use() {
        let AnyResource::Node(node) = all().pop().expect("objects") else { panic!("the node comes last") };
        let addresses: Vec<&str> = node.spec.addresses.iter().map(|a| a.address.as_str()).collect();
        assert_eq!(addresses, ["10.0.0.1"]);
    }

    #[tokio::test]
    async fn request_is_repeated_during_an_election_but_not_after_a_refusal() {
        let attempts = Cell::new(0);
        let answer = RETRY.run(is_temporary, || {
            attempts.set(attempts.get() + 1);
            let answer = match attempts.get() {
                1 | 2 => Err(ApiError::from(Status::unavailable("no leader".to_owned(), 1))),
                _ => Ok(()),
            };
            async { answer }
        });
        answer.await.expect("answered");
        assert_eq!(attempts.get(), 3);

        let rejected =
            RETRY.run(is_temporary, || async { Err::<(), _>(ApiError::from(Status::bad_request("no"))) });
        rejected.await.expect_err("refused at once");
    }
}
