//! The properties of a kind besides its fields: its names, table columns, defaults and checks. The file of each kind provides them by
//! implementing `Definition`.

use serde_json::Value;

use crate::validate::{Checker, NameRule, name};

/// An API group with its version.
#[derive(Debug, PartialEq, Eq)]
pub struct ApiGroup {
    /// The name, for example `projectcalico.org`.
    pub name: &'static str,
    /// The version in the group.
    pub version: &'static str,
    /// Group and version, as in the field `apiVersion`.
    pub api_version: &'static str,
    /// The common prefix of all objects in the store.
    pub store_prefix: &'static str,
}

/// The group of Calico's kinds. The keys are those of Calico in etcd, so that data can move in both directions.
pub const CALICO: ApiGroup = ApiGroup {
    name: "projectcalico.org",
    version: "v3",
    api_version: "projectcalico.org/v3",
    store_prefix: "/calico/resources/v3/projectcalico.org/",
};

/// The group of our own kinds.
pub const APPLIANCE: ApiGroup = ApiGroup {
    name: "appliance",
    version: "v1",
    api_version: "appliance/v1",
    store_prefix: "/appliance/resources/v1/appliance/",
};

/// The roles that may write objects of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writers {
    /// Administrators only.
    Administrators,
    /// Administrators and operators.
    Operators,
    /// No client. Each node writes its own object.
    Nodes,
}

/// The properties of a kind.
#[derive(Debug)]
pub struct KindInfo {
    /// The name in manifests, for example `HostEndpoint`.
    pub name: &'static str,
    /// The name in URLs and keys, for example `hostendpoints`.
    pub plural: &'static str,
    /// Short names for `kubectl`.
    pub short_names: &'static [&'static str],
    /// Short names for `ctl`, which are those of calicoctl.
    pub ctl_names: &'static [&'static str],
    /// The API group.
    pub group: &'static ApiGroup,
    /// Whether the objects have a namespace.
    pub is_namespaced: bool,
    /// Whether clients write the status at a path of its own, `PLURAL/NAME/status`. Other writes keep it. Only for kinds
    /// without a namespace.
    pub has_status_path: bool,
    /// The rule for the names of objects.
    pub name_rule: NameRule,
    /// The roles that may write the objects.
    pub writers: Writers,
    /// Why the objects have no effect on packets. `None` for kinds that have one.
    pub no_effect: Option<&'static str>,
    /// The columns of `kubectl get` after the name. They are those of Calico's CRDs.
    pub kubectl_columns: &'static [Column],
    /// The columns of `ctl get`. They are those of calicoctl.
    pub ctl_columns: &'static [Column],
}

impl KindInfo {
    /// The properties that most kinds have.
    pub(crate) const DEFAULT: KindInfo = KindInfo {
        name: "",
        plural: "",
        short_names: &[],
        ctl_names: &[],
        group: &CALICO,
        is_namespaced: false,
        has_status_path: false,
        name_rule: name::subdomain,
        writers: Writers::Administrators,
        no_effect: None,
        kubectl_columns: &[AGE],
        ctl_columns: &[NAME],
    };
}

/// A column of a table.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    /// The heading.
    pub heading: &'static str,
    /// The value in the column.
    pub cell: Cell,
    /// The tables that have the column.
    pub shown: Shown,
}

/// The tables that have a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shown {
    /// All tables.
    Always,
    /// Wide tables.
    Wide,
    /// Only tables for which the column is requested by its heading.
    OnRequest,
}

/// How the value of a column is found. Texts such as `/spec/node` are JSON pointers.
#[derive(Clone, Copy, Debug)]
pub enum Cell {
    /// The value. Lists are joined by commas.
    Value(&'static str),
    /// The first of these values that exists, or the text.
    FirstOf(&'static [&'static str], &'static str),
    /// A number, or `<nil>` in `ctl`, as in calicoctl.
    Order(&'static str),
    /// The length of a list.
    Count(&'static str),
    /// Labels, as `key=value`.
    Labels(&'static str),
    /// A list that is cut after 80 characters in `ctl`, as in calicoctl.
    Truncated(&'static str),
    /// The field of a condition in the status: the type of the condition, and the field.
    Condition(&'static str, &'static str),
    /// The time since the one at this pointer.
    Since(&'static str),
    /// A text that is calculated from the object.
    Computed(fn(&Value) -> String),
}

/// The name of the object, for `ctl`.
pub(crate) const NAME: Column = always("NAME", Cell::Value("/metadata/name"));

/// The time since the object was created.
pub(crate) const AGE: Column = always("Age", Cell::Since("/metadata/creationTimestamp"));

pub(crate) const fn always(heading: &'static str, cell: Cell) -> Column {
    Column { heading, cell, shown: Shown::Always }
}

pub(crate) const fn wide(heading: &'static str, cell: Cell) -> Column {
    Column { heading, cell, shown: Shown::Wide }
}

pub(crate) const fn on_request(heading: &'static str, cell: Cell) -> Column {
    Column { heading, cell, shown: Shown::OnRequest }
}

/// Implemented by the type of each kind.
pub(crate) trait Definition: Sized {
    /// The properties of the kind.
    const INFO: KindInfo;

    /// Sets omitted fields, before an object is validated and stored. Doing it twice must change nothing, so that a write
    /// without changes is detected. Never changes a value that the operator wrote.
    fn set_defaults(&mut self) {}

    /// Checks the values. The types of the fields have been checked before.
    fn check(&self, _checker: &mut Checker) {}

    /// Checks that concern only a write. `old` is the stored object. Objects that were stored before such a check existed stay
    /// valid, so an upgrade does not end their enforcement.
    fn check_write(&self, _old: Option<&Self>, _checker: &mut Checker) {}

    /// The tier to which the object belongs. It must exist.
    fn tier(&self) -> Option<&str> {
        None
    }
}
