//! [`AnyResource`], the enum with one variant for each kind, for code that handles objects without knowing their kind.
//!
//! A macro generates the enum, and the methods that only dispatch to the kind, from the list in `kinds/mod.rs`.

use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::PolicyType;
use crate::blocks::BLOCK;
use crate::blocks::ban::Ban;
use crate::expiry::Time;
use crate::field_error::FieldErrors;
use crate::kinds::policy_spec::PolicySpec;
use crate::kinds::{self, Definition, for_each_kind, metadata};
use crate::meta::key::ResourceKey;
use crate::meta::kind::Kind;
use crate::object_meta::ObjectMeta;
use crate::schema::Fields;
use crate::validate::Checker;

/// Generates the enum and all functions with one match arm for each kind.
macro_rules! any_resource {
    ($($module:ident::$kind:ident),+ $(,)?) => {
        /// An object of any kind.
        #[derive(Debug, PartialEq)]
        #[allow(missing_docs, reason = "each variant is named after the kind it holds, which is documented")]
        pub enum AnyResource {
            $($kind(kinds::$module::$kind)),+
        }

        impl AnyResource {
            /// The kind.
            pub fn kind(&self) -> Kind {
                match self { $(AnyResource::$kind(_) => Kind::$kind),+ }
            }

            /// The metadata.
            pub fn meta(&self) -> &ObjectMeta {
                match self { $(AnyResource::$kind(resource) => &resource.metadata),+ }
            }

            /// The metadata, to change it.
            pub fn meta_mut(&mut self) -> &mut ObjectMeta {
                match self { $(AnyResource::$kind(resource) => &mut resource.metadata),+ }
            }

            /// Sets omitted fields to their defaults. Doing it twice changes nothing.
            pub fn set_defaults(&mut self) {
                self.meta_mut().namespace.take_if(|namespace| namespace.is_empty());
                match self { $(AnyResource::$kind(resource) => resource.set_defaults()),+ }
            }

            /// The tier to which the object belongs. It must exist.
            pub fn tier(&self) -> Option<&str> {
                match self { $(AnyResource::$kind(resource) => resource.tier()),+ }
            }

            fn check(&self, checker: &mut Checker) {
                match self { $(AnyResource::$kind(resource) => resource.check(checker)),+ }
            }

            fn check_write(&self, old: Option<&AnyResource>, checker: &mut Checker) {
                match self {
                    $(AnyResource::$kind(resource) => {
                        let old = old.and_then(|old| match old {
                            AnyResource::$kind(old) => Some(old),
                            _ => None,
                        });
                        resource.check_write(old, checker);
                    })+
                }
            }

            /// Deserializes a value that the schema has accepted.
            pub(crate) fn deserialize(kind: Kind, value: Value) -> serde_json::Result<AnyResource> {
                match kind { $(Kind::$kind => serde_json::from_value(value).map(AnyResource::$kind)),+ }
            }

            /// The fields of a kind.
            pub(crate) fn fields(kind: Kind) -> Fields {
                match kind { $(Kind::$kind => kinds::$module::$kind::FIELDS),+ }
            }

            /// What a kind is for. The lines begin with a space.
            pub(crate) fn description(kind: Kind) -> &'static str {
                match kind { $(Kind::$kind => kinds::$module::$kind::DESCRIPTION),+ }
            }

            /// The JSON without the fields that this version does not know.
            fn known_fields(&self) -> Value {
                let value = match self { $(AnyResource::$kind(resource) => serde_json::to_value(resource)),+ };
                // Resources contain only values that JSON can represent.
                value.expect("resources are plain JSON")
            }
        }

        impl Clone for AnyResource {
            // A derived `clone` would be inlined, and so compiled again in each crate that calls it.
            #[inline(never)]
            fn clone(&self) -> AnyResource {
                match self { $(AnyResource::$kind(resource) => AnyResource::$kind(resource.clone())),+ }
            }
        }

        impl Serialize for AnyResource {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if !self.meta().unknown_fields.is_empty() {
                    return self.to_value().serialize(serializer);
                }
                match self { $(AnyResource::$kind(resource) => resource.serialize(serializer)),+ }
            }
        }

        $(impl From<kinds::$module::$kind> for AnyResource {
            fn from(resource: kinds::$module::$kind) -> AnyResource {
                AnyResource::$kind(resource)
            }
        })+
    };
}

for_each_kind!(any_resource);

impl Kind {
    /// Whether objects of this kind have a field at this path, such as `spec.order` or `metadata.labels.role`.
    pub fn has_field(self, path: &str) -> bool {
        AnyResource::fields(self).contain(path)
    }
}

impl AnyResource {
    /// Checks the values, after the defaults were set. Returns all errors.
    ///
    /// Only this object is checked; the API checks whether its tier exists.
    pub fn validate(&self) -> Result<(), FieldErrors> {
        let mut checker = Checker::new(self.meta().is_derived);
        metadata::check(&mut checker, self.kind().info(), self.meta());
        self.check(&mut checker);
        checker.into_result()
    }

    /// The same before a write, with the checks that concern only writes. `old` is the stored object.
    pub fn validate_write(&self, old: Option<&AnyResource>) -> Result<(), FieldErrors> {
        let mut errors = self.validate().err().unwrap_or_default();
        let mut checker = Checker::default();
        self.check_write(old, &mut checker);
        errors.0.extend(checker.into_result().err().unwrap_or_default().0);
        errors.into_result()
    }

    /// The endpoints and rules of a policy, also of a staged one. `None` for other kinds.
    pub fn policy(&self) -> Option<&PolicySpec> {
        match self {
            AnyResource::GlobalNetworkPolicy(policy) => Some(&policy.spec),
            AnyResource::NetworkPolicy(policy) => Some(&policy.spec),
            AnyResource::StagedGlobalNetworkPolicy(policy) => Some(&policy.spec),
            AnyResource::StagedNetworkPolicy(policy) => Some(&policy.spec),
            _ => None,
        }
    }

    /// The rules of a policy or a profile, in both directions.
    pub fn rules(&self) -> impl Iterator<Item = &crate::Rule> {
        self.rules_for(PolicyType::Ingress).iter().chain(self.rules_for(PolicyType::Egress))
    }

    /// The DNS names and patterns in these rules, as they are written.
    pub fn domains(&self) -> impl Iterator<Item = &String> {
        self.rules().flat_map(|rule| rule.source.domains.iter().chain(&rule.destination.domains))
    }

    /// The rules for one direction.
    pub fn rules_for(&self, direction: PolicyType) -> &[crate::Rule] {
        let lists = match self {
            AnyResource::Profile(profile) => Some([&profile.spec.ingress, &profile.spec.egress]),
            _ => self.policy().map(|policy| [&policy.ingress, &policy.egress]),
        };
        lists.map_or(&[], |[ingress, egress]| if direction == PolicyType::Ingress { ingress } else { egress })
    }

    /// The policy that a staged policy would become. `None` for other objects, for a StagedKubernetesNetworkPolicy, and if `stagedAction`
    /// is not `Set`.
    pub fn as_enforced(&self) -> Option<AnyResource> {
        let kind = self.kind().enforced_kind()?;
        let staged = self.policy().filter(|spec| matches!(spec.staged_action.as_str(), "" | "Set"))?;
        let spec = crate::PolicySpec { staged_action: String::new(), ..staged.clone() };
        let ObjectMeta { name, namespace, labels, annotations, .. } = self.meta().clone();
        let metadata = ObjectMeta { namespace, labels, annotations, ..ObjectMeta::named(name) };
        Some(match kind {
            Kind::NetworkPolicy => crate::kinds::network_policy::NetworkPolicy { metadata, spec }.into(),
            _ => crate::GlobalNetworkPolicy { metadata, spec }.into(),
        })
    }

    /// The ban that this object is.
    pub fn ban(&self) -> Option<Ban> {
        let block = self.block()?;
        Ban::new(&block.metadata, &block.spec.nets)
    }

    /// The object, if it is a block.
    pub fn block(&self) -> Option<&crate::GlobalNetworkSet> {
        match self {
            AnyResource::GlobalNetworkSet(set) if set.metadata.labels.contains_key(BLOCK) => Some(set),
            _ => None,
        }
    }

    /// The times at which the object or one of its rules ends.
    pub fn expiries(&self) -> impl Iterator<Item = Time> {
        let ends_as_a_whole = self.block().is_some() || self.kind() == Kind::NatPolicy;
        let end = if ends_as_a_whole { Time::of(&self.meta().annotations) } else { None };

        self.rules().filter_map(|rule| rule.options().expires).chain(end)
    }

    /// The key of the object.
    pub fn key(&self) -> ResourceKey {
        let meta = self.meta();
        ResourceKey { kind: self.kind(), namespace: meta.namespace.clone(), name: meta.name.clone() }
    }

    /// The object as JSON: `kind`, `apiVersion`, `metadata` and the other fields. Omitted fields are not written.
    pub fn to_value(&self) -> Value {
        let mut value = self.known_fields();
        self.meta().unknown_fields.add_to(&mut value);
        value
    }

    /// Takes over the unknown fields of the stored object that a client did not send back, because it does not know them
    /// either. Returns the paths of fields without a place: the rule that had them was changed or replaced.
    pub fn restore_unknown_fields(&mut self, stored: &AnyResource) -> Vec<String> {
        let fields = &stored.meta().unknown_fields;
        if fields.is_empty() {
            return Vec::new();
        }
        let new = self.known_fields();
        self.meta_mut().unknown_fields.restore(fields, &stored.known_fields(), &new)
    }
}
