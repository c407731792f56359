//! The kinds of resources, and how they are found by their names.
//!
//! Manifests use the exact name, `kubectl` the plural, singular and short names, and `ctl` the names of calicoctl in any case.

use crate::kinds::{
    self, Definition,
    definition::{KindInfo, Writers},
    for_each_kind,
};

/// Declares the enum from the list of all kinds.
macro_rules! declare_kinds {
    ($($module:ident::$kind:ident),+ $(,)?) => {
        /// A kind of resource.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[allow(missing_docs, reason = "each variant is named after the type of the kind, which is documented")]
        pub enum Kind {
            $($kind),+
        }

        impl Kind {
            /// All kinds in the order of the enum.
            pub const ALL: &'static [Kind] = &[$(Kind::$kind),+];

            /// The properties of the kind.
            pub fn info(self) -> &'static KindInfo {
                match self { $(Kind::$kind => &<kinds::$module::$kind as Definition>::INFO),+ }
            }
        }
    };
}

for_each_kind!(declare_kinds);

impl Kind {
    /// The name in manifests, for example `HostEndpoint`.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    /// The name in URLs and keys, for example `hostendpoints`.
    pub fn plural(self) -> &'static str {
        self.info().plural
    }

    /// The singular name for `kubectl`, for example `hostendpoint`.
    pub fn singular(self) -> String {
        self.name().to_lowercase()
    }

    /// The kind of a list, for example `HostEndpointList`.
    pub fn list_name(self) -> String {
        format!("{self}List")
    }

    /// Whether objects of this kind have a namespace.
    pub fn namespaced(self) -> bool {
        self.info().is_namespaced
    }

    /// The short names for `kubectl`.
    pub fn short_names(self) -> &'static [&'static str] {
        self.info().short_names
    }

    /// The API group.
    pub fn group(self) -> &'static str {
        self.info().group.name
    }

    /// The API version in the group.
    pub fn version(self) -> &'static str {
        self.info().group.version
    }

    /// Group and version, as in the field `apiVersion`.
    pub fn api_version(self) -> &'static str {
        self.info().group.api_version
    }

    /// Plural and group, for example `hostendpoints.projectcalico.org`.
    pub fn qualified_plural(self) -> String {
        format!("{}.{}", self.plural(), self.group())
    }

    /// Whether clients write objects of this kind. The nodes create the objects of the other kinds, which clients can only read.
    pub fn is_stored(self) -> bool {
        !matches!(self, Kind::NodeReport | Kind::Revision) && self.info().writers != Writers::Nodes
    }

    /// The kinds with which operators describe policy. Other programs write most objects of the others. Tiers and profiles are the
    /// first, because other objects need them.
    pub const POLICY: [Kind; 14] = [
        Kind::Tier,
        Kind::Profile,
        Kind::GlobalNetworkSet,
        Kind::NetworkSet,
        Kind::GlobalNetworkPolicy,
        Kind::NetworkPolicy,
        Kind::StagedGlobalNetworkPolicy,
        Kind::StagedNetworkPolicy,
        Kind::StagedKubernetesNetworkPolicy,
        Kind::HostEndpoint,
        Kind::FelixConfiguration,
        Kind::ClusterAccess,
        Kind::ListSource,
        Kind::NatPolicy,
    ];

    /// The kind that a staged policy becomes when it is enforced. `None` for other kinds.
    pub fn enforced_kind(self) -> Option<Kind> {
        match self {
            Kind::StagedGlobalNetworkPolicy => Some(Kind::GlobalNetworkPolicy),
            Kind::StagedNetworkPolicy => Some(Kind::NetworkPolicy),
            _ => None,
        }
    }

    /// A note for users of a kind whose objects have no effect on packets.
    pub fn note(self) -> Option<String> {
        let why = self.info().no_effect?;
        Some(format!("{self} objects are stored, but have no effect on packets: {why}"))
    }

    /// The kind with this exact name.
    pub fn from_name(name: &str) -> Option<Kind> {
        Kind::find(|kind| kind.name() == name)
    }

    /// The kind with this plural in a URL.
    pub fn from_plural(group: &str, plural: &str) -> Option<Kind> {
        Kind::find(|kind| kind.plural() == plural && kind.group() == group)
    }

    /// The kind with this name in calicoctl: the singular, the plural or a short name, in any case.
    pub fn from_alias(alias: &str) -> Option<Kind> {
        let alias = alias.to_lowercase();
        Kind::find(|kind| {
            kind.plural() == alias
                || kind.singular() == alias
                || kind.info().ctl_names.contains(&alias.as_str())
        })
    }

    fn find(wanted: impl Fn(Kind) -> bool) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|kind| wanted(*kind))
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_finds_its_kind() {
        for kind in Kind::ALL {
            assert_eq!(kind.name(), format!("{kind:?}"));
            assert_eq!(Kind::from_name(kind.name()), Some(*kind));
            assert_eq!(Kind::from_plural(kind.group(), kind.plural()), Some(*kind));
            for alias in [kind.name(), kind.plural()].iter().chain(kind.info().ctl_names) {
                assert_eq!(Kind::from_alias(&alias.to_uppercase()), Some(*kind), "{alias}");
            }
            assert_eq!(kind.api_version(), format!("{}/{}", kind.group(), kind.version()));
        }
    }

    #[test]
    fn names_in_manifests_are_case_sensitive() {
        assert_eq!(Kind::from_name("hostendpoint"), None);
        assert_eq!(Kind::from_plural("apps", "hostendpoints"), None);
        assert_eq!(Kind::from_alias("netset"), None);
    }
}
