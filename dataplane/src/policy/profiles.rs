//! Keeps the parsed profiles by name for the policy calculation. A profile has the rules that apply to an endpoint when no policy has
//! decided.
//!
//! `projectcalico-default-allow` always exists, as in Calico: without it, every endpoint that lists it would deny all.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::{Action, Kind, Profile, ResourceKey, Rule};

use crate::policy::desired::ProfileRef;
use crate::policy::parsed::{Prepared, prepare_profile};

/// The existing profiles.
#[derive(Clone, Debug)]
pub(crate) struct Profiles {
    prepared: BTreeMap<String, Prepared>,
}

impl Default for Profiles {
    fn default() -> Profiles {
        let mut profiles = Profiles { prepared: BTreeMap::new() };
        profiles.set(DEFAULT_ALLOW_PROFILE, None);
        profiles
    }
}

impl Profiles {
    /// Adds, replaces or removes a profile.
    pub(crate) fn set(&mut self, name: &str, profile: Option<&Profile>) {
        let prepared = match profile {
            Some(profile) => prepare_profile(profile),
            None if name == DEFAULT_ALLOW_PROFILE => prepare_profile(&default_allow()),
            None => {
                self.prepared.remove(name);
                return;
            }
        };
        self.prepared.insert(name.to_owned(), prepared);
    }

    /// A profile that can be enforced.
    pub(crate) fn get(&self, name: &str) -> Option<&Prepared> {
        self.prepared.get(name).filter(|prepared| prepared.problem().is_none())
    }

    /// What an endpoint that lists the profile `name` gets: its rules, or `Missing` if it does not exist or cannot be enforced.
    pub(crate) fn reference(&self, name: &str) -> ProfileRef {
        match self.get(name).and_then(Prepared::rules) {
            Some(rules) => ProfileRef::Present(Arc::clone(rules)),
            None => ProfileRef::Missing(ResourceKey::global(Kind::Profile, name)),
        }
    }

    /// Why an existing profile cannot be enforced.
    pub(crate) fn problem(&self, name: &str) -> Option<&str> {
        self.prepared.get(name)?.problem()
    }
}

fn default_allow() -> Profile {
    let mut profile = Profile::default();
    profile.metadata.name = DEFAULT_ALLOW_PROFILE.to_owned();
    profile.spec.ingress = vec![Rule::new(Action::Allow)];
    profile.spec.egress = vec![Rule::new(Action::Allow)];
    profile
}
