//! Finds the endpoints whose policy the kernel refuses, and denies everything on them.
//!
//! The kernel does not report which rule it refuses. So `nft -c` checks rulesets in which only some endpoints have their
//! policy. By halving, one endpoint among hundreds is found after about ten checks; endpoints with the same policy are
//! checked together. The other endpoints are enforced as written. An endpoint stays in quarantine until a policy or
//! endpoint changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::ResourceKey;

use crate::nft::plan::LoadMode;
use crate::nft::{Nft, NftError};
use crate::policy::desired::Endpoint;
use crate::policy::{Desired, Structure};
use crate::reconciler::controller::Stored;
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::{RenderOptions, render};

/// Searches for the endpoints to quarantine. Returns `None` if the kernel refuses the ruleset even with all endpoints in
/// quarantine, or if nft does not work.
pub(super) async fn find<N: Nft>(
    enforcer: &mut Enforcer<N>,
    stored: &Stored,
    options: &RenderOptions,
) -> Option<Stored> {
    let desired = stored.desired();
    let with_policy = |some: &[Vec<&ResourceKey>]| {
        let kept: BTreeSet<&ResourceKey> = some.iter().flatten().copied().collect();
        with_denied(desired, &desired.structure.endpoints.keys().filter(|key| !kept.contains(key)).collect())
    };
    let closed = render(&with_policy(&[]), options);
    enforcer.check(&closed).await.ok()?;
    if enforcer.is_table_missing() {
        // The search can take long, and without a table all endpoints are open.
        enforcer.enforce(&closed, LoadMode::Direct).await.ok()?;
    }
    let mut quarantined = BTreeMap::new();
    let mut groups = vec![alike(&desired.structure)];
    while let Some(group) = groups.pop() {
        match enforcer.check(&render(&with_policy(&group), options)).await {
            Ok(()) => {}
            Err(NftError::Refused(reason) | NftError::Stale(reason)) => match &group[..] {
                [] => return None,
                [one] => quarantined.extend(one.iter().map(|key| ((*key).clone(), reason.clone()))),
                several => {
                    let (left, right) = several.split_at(several.len() / 2);
                    groups.extend([left.to_vec(), right.to_vec()]);
                }
            },
            Err(NftError::Unavailable(_) | NftError::Interrupted(_)) => return None,
        }
    }
    Some(stored.with_quarantine(with_denied(desired, &quarantined.keys().collect()), quarantined, options))
}

/// The endpoints, those with the same policy together. The kernel accepts or refuses all of them.
fn alike(structure: &Structure) -> Vec<Vec<&ResourceKey>> {
    let mut groups: Vec<Vec<&ResourceKey>> = Vec::new();
    for (key, endpoint) in &structure.endpoints {
        let is_alike = |group: &&mut Vec<&ResourceKey>| {
            group[0].kind == key.kind && structure.endpoints.get(group[0]) == Some(endpoint)
        };
        match groups.iter_mut().find(is_alike) {
            Some(group) => group.push(key),
            None => groups.push(vec![key]),
        }
    }
    groups
}

/// `desired` with these endpoints denying everything.
fn with_denied(desired: &Desired, denied: &BTreeSet<&ResourceKey>) -> Desired {
    let mut structure = Structure::clone(&desired.structure);
    for (_, endpoint) in structure.endpoints.iter_mut().filter(|(key, _)| denied.contains(key)) {
        // Its rules may be what the kernel refuses, so none of them stays.
        endpoint.deny();
        let Endpoint { denied, sources, .. } = std::mem::take(endpoint);
        *endpoint = Endpoint { denied, sources, ..Endpoint::default() };
    }
    Desired { structure: Arc::new(structure), ..desired.clone() }
}
