//! The kinds of resources, one file for each.
//!
//! A file has everything that distinguishes its kind: the fields with their descriptions, and in `Definition` the names,
//! table columns, defaults and checks. To add a kind, write its file, and add it to the two lists below. A kind without an effect on
//! packets sets `no_effect`. One with an effect also needs a feature level (`appliance/cluster/src/records/feature_level.rs`), because
//! older members would ignore its objects.
//!
//! The macro `kind!` gives each kind its metadata and the JSON format of Calico: `kind`, `apiVersion`, `metadata` and
//! the other fields.

pub mod bgp_configuration;
pub mod bgp_filter;
pub mod bgp_peer;
pub mod block_affinity;
pub mod calico_node_status;
pub mod cluster_access;
pub mod cluster_information;
pub mod definition;
pub mod disarm;
pub mod felix_configuration;
pub mod global_network_policy;
pub mod global_network_set;
pub mod host_endpoint;
pub mod ip_pool;
pub mod ip_reservation;
pub mod ipam_block;
pub mod ipam_configuration;
pub mod ipam_handle;
pub mod kube_controllers_configuration;
pub mod list_source;
pub(crate) mod metadata;
pub mod nat_policy;
pub mod network_policy;
pub mod network_set;
pub mod node;
pub mod node_report;
mod policy_domains;
pub mod policy_spec;
pub mod policy_test;
pub mod profile;
pub mod revision;
pub mod safety_settings;
pub mod staged_global_network_policy;
pub mod staged_kubernetes_network_policy;
pub mod staged_network_policy;
pub mod tier;
pub mod trial;
pub mod workload_endpoint;

pub(crate) use self::definition::Definition;

/// Calls a macro with the types of all kinds.
macro_rules! for_each_kind {
    ($macro:ident) => {
        $macro! {
            host_endpoint::HostEndpoint,
            global_network_policy::GlobalNetworkPolicy,
            profile::Profile,
            tier::Tier,
            global_network_set::GlobalNetworkSet,
            node::Node,
            felix_configuration::FelixConfiguration,
            cluster_information::ClusterInformation,
            workload_endpoint::WorkloadEndpoint,
            node_report::NodeReport,
            revision::Revision,
            trial::Trial,
            policy_test::PolicyTest,
            safety_settings::SafetySettings,
            disarm::Disarm,
            cluster_access::ClusterAccess,
            list_source::ListSource,
            nat_policy::NatPolicy,
            network_set::NetworkSet,
            network_policy::NetworkPolicy,
            staged_global_network_policy::StagedGlobalNetworkPolicy,
            staged_network_policy::StagedNetworkPolicy,
            staged_kubernetes_network_policy::StagedKubernetesNetworkPolicy,
            ip_pool::IPPool,
            ip_reservation::IPReservation,
            ipam_configuration::IPAMConfiguration,
            ipam_block::IPAMBlock,
            ipam_handle::IPAMHandle,
            block_affinity::BlockAffinity,
            bgp_configuration::BGPConfiguration,
            bgp_peer::BGPPeer,
            bgp_filter::BGPFilter,
            calico_node_status::CalicoNodeStatus,
            kube_controllers_configuration::KubeControllersConfiguration,
        }
    };
}

pub(crate) use for_each_kind;

/// Declares a kind: its struct, its JSON format and its schema. The comments are descriptions for operators. `as` restricts
/// the values of a field.
macro_rules! kind {
    ($(#[doc = $about:literal])+ $name:ident {
        $($(#[doc = $doc:literal])+ $field:ident: $type:ty $(as $shape:expr)?),+ $(,)?
    }) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
        #[serde(default)]
        pub struct $name {
            /// The metadata.
            pub metadata: crate::object_meta::ObjectMeta,
            $($(#[doc = $doc])+ pub $field: $type,)+
        }

        impl $name {
            pub(crate) const DESCRIPTION: &str = concat!($($about),+);
            pub(crate) const FIELDS: crate::schema::Fields = crate::schema::Fields {
                declared: &[
                    crate::schema::Field::new::<String>("apiVersion", " The API group and its version."),
                    crate::schema::Field::new::<String>("kind", " The kind of the object."),
                    crate::schema::Field::new::<crate::object_meta::ObjectMeta>(
                        "metadata",
                        " The name, the labels and other data that all kinds have.",
                    ),
                    $(crate::schema::Field::new::<$type>(stringify!($field), concat!($($doc),+))
                        $(.accepting($shape))?),+
                ],
                absent: &[],
                others: &[],
            };
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap as _;
                let info = &<$name as crate::kinds::Definition>::INFO;
                let mut map = serializer.serialize_map(None)?;
                map.serialize_entry("kind", info.name)?;
                map.serialize_entry("apiVersion", info.group.api_version)?;
                map.serialize_entry("metadata", &self.metadata)?;
                $(
                    // An empty status is omitted. A spec is always written, because clients expect it.
                    if stringify!($field) == "spec" || self.$field != <$type>::default() {
                        map.serialize_entry(stringify!($field), &self.$field)?;
                    }
                )+
                map.end()
            }
        }
    };
}

pub(crate) use kind;

#[cfg(test)]
mod tests;
