//! The resource model: the objects that an operator writes, and their meaning.
//!
//! Most kinds are Calico's `projectcalico.org/v3`, with Calico's field names and storage keys, so that data can move in both
//! directions. The kinds of the group `appliance` are our own, such as the [`Trial`].
//!
//! ```text
//!   YAML, JSON ─► text ───► yaml ─► manifest ──────► decode ─► schema ─► kinds
//!                 encoding  lines   documents,       kind      shape of  typed object,
//!                                   canonical form             fields    defaults, checks
//! ```
//!
//! * [`manifest::read`] splits a file into objects, and keeps the file, the document and the line of each.
//! * [`AnyResource::from_value`] checks an object against the schema, and reports all errors together.
//! * [`AnyResource::set_defaults`] sets omitted fields, and [`AnyResource::validate`] reports each wrong value as a
//!   [`FieldError`].
//! * [`ReportedAddresses`] adds the addresses that hosts report to their HostEndpoints.
//! * [`address`] has the IP versions, and sets of addresses as ranges of numbers.
//! * [`host`] and [`network`] describe what a node knows about its host.
//! * [`packet`] has the terms that the dataplane shares with the crate `appliance-analysis`.
//! * [`protection`], [`blocks`] and [`rule::options`] are the labels and annotations that have an effect here, but not in Calico.
//! * [`Status`] is the answer of the API to a refused request, with the texts of Kubernetes.
//! * [`compact`] sorts and collects with less machine code than the standard library.
//!
//! A resource keeps ranges and selectors as the operator wrote them. Code that needs their meaning parses them again, with
//! [`parse_net`] or as a [`Selector`].
//!
//! This crate has no I/O, no clock, no threads and no random order; `clippy.toml` forbids them. Its input comes from clients,
//! so everything has a limit: the depth of selectors, documents and patches, the size of documents, and the number of
//! operations. No input may cause a panic.
//!
//! To add a field, change the type in `kinds`, and add cases to `testdata/validate`. Do not add a default for existing
//! objects: every `kubectl apply` would then show a change.

pub mod address;
mod as_number;
pub mod blocks;
pub mod command;
pub mod command_result;
mod command_warning;
pub mod compact;
pub mod decode;
mod duration;
pub mod empty_conditions;
pub mod expiry;
pub mod field_error;
pub mod host;
pub mod kinds;
pub mod kubectl;
pub mod labels;
pub mod managed_fields;
pub mod manifest;
pub mod message;
pub mod meta;
pub mod name_list;
pub mod nat;
pub mod network;
pub mod no_effect;
pub mod node_configuration;
mod number;
pub mod object_meta;
mod openapi;
pub mod packet;
pub mod patch;
pub mod protection;
mod reported_addresses;
pub mod rule;
pub mod rule_text;
mod schema;
pub mod selector;
pub mod server_side_apply;
pub mod services;
pub mod text;
pub mod three_valued;
pub mod validate;
pub mod yaml;

pub use self::labels::Labels;
pub use self::managed_fields::ManagedFields;
pub use self::object_meta::{OBJECT_BYTES_MAX, ObjectMeta, OwnerReference};
pub use self::schema::shared_list::SharedList;
pub use self::schema::unknown_fields::UnknownFields;
pub use crate::address::is_link_local_v6;
pub use crate::decode::{DecodeError, Unknown};
pub use crate::duration::parse_duration;
pub use crate::field_error::{Cause, FieldError, FieldErrors, FieldWarning};
pub use crate::kinds::cluster_access::{ClusterAccess, ClusterAccessSpec};
pub use crate::kinds::cluster_information::{ClusterInformation, ClusterInformationSpec};
pub use crate::kinds::definition::{Cell, Column, KindInfo, Shown, Writers};
pub use crate::kinds::disarm::{Disarm, DisarmSpec};
pub use crate::kinds::felix_configuration::{FelixConfiguration, FelixConfigurationSpec, ProtoPort};
pub use crate::kinds::global_network_policy::GlobalNetworkPolicy;
pub use crate::kinds::global_network_set::{GlobalNetworkSet, GlobalNetworkSetSpec};
pub use crate::kinds::host_endpoint::{EndpointPort, HostEndpoint, HostEndpointSpec};
pub use crate::kinds::list_source::{ListSource, ListSourceSpec};
pub use crate::kinds::nat_policy::NatPolicy;
pub use crate::kinds::network_set::NetworkSet;
pub use crate::kinds::node::{Node, NodeAddress, NodeBgp, NodeSpec, NodeStatus, OrchRef};
pub use crate::kinds::node_report::{
    DriftReport, EndpointReport, EndpointState, EnforcementState, KeptProtection, LostChanges, LostRules,
    MissingModule, NodeReport, NodeReportStatus, Refusal, SettingReport, StagedReport, TrialReport,
    TrialState, UncoveredInterface,
};
pub use crate::kinds::policy_spec::{PolicySpec, PolicyType};
pub use crate::kinds::policy_test::{OnFailure, PolicyTest, PolicyTestCase, PolicyTestEnd, PolicyTestSpec};
pub use crate::kinds::profile::{Profile, ProfileSpec};
pub use crate::kinds::revision::{ChangeOperation, ObjectChange, Revision, RevisionSpec};
pub use crate::kinds::safety_settings::{SafetySettings, SafetySettingsSpec};
pub use crate::kinds::tier::{Tier, TierAction, TierSpec};
pub use crate::kinds::trial::{Trial, TrialDecision, TrialDeletion, TrialPhase, TrialSpec, TrialStatus};
pub use crate::kinds::workload_endpoint::{
    IpNat, WorkloadEndpoint, WorkloadEndpointPort, WorkloadEndpointSpec,
};
pub use crate::message::Message;
pub use crate::meta::api_status::{Reason, Status, StatusCause, StatusDetails};
pub use crate::meta::failure::{Failure, FailureCause, InvalidField};
pub use crate::meta::key::ResourceKey;
pub use crate::meta::kind::Kind;
pub use crate::meta::resource::AnyResource;
pub use crate::openapi::{definition, field_definition};
pub use crate::patch::PatchError;
pub use crate::reported_addresses::{
    InterfaceAddresses, Links, REPORTED_ADDRESSES_MAX, ReportedAddresses, is_visible_to_others,
};
pub use crate::rule::cidr::{parse_cidr, parse_net};
pub use crate::rule::port::Port;
pub use crate::rule::protocol::{Protocol, ProtocolName};
pub use crate::rule::{Action, EntityRule, Icmp, Rule, RuleMetadata, ServiceAccountMatch, ServiceMatch};
pub use crate::selector::{Restriction, Selector, SelectorError};
