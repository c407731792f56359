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
//! * [`packet`], [`stage`] and [`always_open`] are the terms that the dataplane shares with the crate `appliance-analysis`.
//! * [`Status`] is the answer of the API to a refused request, with the texts of Kubernetes.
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

pub mod always_open;
mod as_number;
pub mod decode;
mod duration;
pub mod field_error;
pub mod kinds;
pub mod live_trace;
pub mod manifest;
pub mod meta;
pub mod nat;
pub mod node_configuration;
mod number;
mod openapi;
pub mod origin;
pub mod packet;
pub mod patch;
mod reported_addresses;
pub mod rule;
mod schema;
pub mod selector;
pub mod server_side_apply;
pub mod stage;
pub mod text;
pub mod validate;
pub mod yaml;

pub use crate::{
    decode::{DecodeError, Unknown},
    duration::parse_duration,
    field_error::{Cause, FieldError, FieldErrors, FieldWarning},
    kinds::{
        cluster_information::{ClusterInformation, ClusterInformationSpec},
        definition::{Cell, Column, KindInfo, Shown, Writers},
        disarm::{Disarm, DisarmSpec},
        felix_configuration::{FelixConfiguration, FelixConfigurationSpec, ProtoPort},
        global_network_policy::GlobalNetworkPolicy,
        global_network_set::{GlobalNetworkSet, GlobalNetworkSetSpec},
        host_endpoint::{EndpointPort, HostEndpoint, HostEndpointSpec},
        network_set::NetworkSet,
        node::{Node, NodeAddress, NodeBgp, NodeSpec, NodeStatus, OrchRef},
        node_report::{
            DriftReport, EndpointReport, EndpointState, EnforcementState, NodeReport, NodeReportStatus,
            Refusal, SettingReport, StagedReport, TrialReport, TrialState, UncoveredInterface,
        },
        policy_spec::{PolicySpec, PolicyType},
        policy_test::{OnFailure, PolicyTest, PolicyTestCase, PolicyTestEnd, PolicyTestSpec},
        profile::{Profile, ProfileSpec},
        revision::{ChangeOperation, ObjectChange, Revision, RevisionSpec},
        safety_settings::{SafetySettings, SafetySettingsSpec},
        tier::{Tier, TierAction, TierSpec},
        trial::{Trial, TrialDecision, TrialDeletion, TrialPhase, TrialSpec, TrialStatus},
        workload_endpoint::{IpNat, WorkloadEndpoint, WorkloadEndpointPort, WorkloadEndpointSpec},
    },
    meta::{
        api_status::{Reason, Status, StatusCause, StatusDetails},
        key::ResourceKey,
        kind::Kind,
        labels::{self, Labels},
        managed_fields::ManagedFields,
        object_meta::{OBJECT_BYTES_MAX, ObjectMeta, OwnerReference},
        resource::AnyResource,
        unknown_fields::UnknownFields,
    },
    openapi::{definition, field_definition},
    patch::PatchError,
    reported_addresses::{
        InterfaceAddresses, REPORTED_ADDRESSES_MAX, ReportedAddresses, is_visible_to_others,
    },
    rule::{
        Action, EntityRule, Icmp, Rule, RuleMetadata, ServiceAccountMatch, ServiceMatch,
        cidr::{parse_cidr, parse_net},
        port::Port,
        protocol::{Protocol, ProtocolName},
    },
    selector::{Restriction, Selector, SelectorError},
};
