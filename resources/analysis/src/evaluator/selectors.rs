//! Combines the selector fields of a policy or a rule into one selector, as Calico does. For example, a `namespaceSelector` becomes a
//! condition for the labels that each endpoint inherits from its namespace.

use std::str::FromStr;

use appliance_resources::labels::{NAMESPACE, NAMESPACE_PREFIX, SERVICE_ACCOUNT, SERVICE_ACCOUNT_PREFIX};
use appliance_resources::selector::{Expr, SelectorError};
use appliance_resources::{EntityRule, PolicySpec, Selector};

/// The addresses that one side of a rule selects.
#[derive(Default, PartialEq)]
pub(super) struct Peers {
    /// The address must belong to an object that this selects.
    pub(super) selector: Option<Selector>,
    /// The address must not belong to an object that this selects.
    pub(super) not_selector: Option<Selector>,
}

/// The endpoints to which a policy applies.
pub(super) fn policy_selector(spec: &PolicySpec, namespace: Option<&str>) -> Result<Selector, SelectorError> {
    let mut selector = Selector::from_str(&spec.selector)?;
    // Next to a selector for namespaces, all() means all objects with a namespace. It must be replaced before `and`, which
    // removes it. A HostEndpoint has no namespace, so such a policy never applies to it, whatever labels it inherits.
    if let Some(namespaces) = optional(&spec.namespace_selector)? {
        let namespaces = in_namespaces(&namespaces).and(Selector::has(NAMESPACE));
        selector = selector.with_all_as(NAMESPACE).and(namespaces);
    }

    if let Some(accounts) = optional(&spec.service_account_selector)? {
        let accounts = accounts.with_label_prefix(SERVICE_ACCOUNT_PREFIX);
        selector = match namespace {
            None => selector.with_all_as(SERVICE_ACCOUNT).and(accounts.with_all_as(SERVICE_ACCOUNT)),
            Some(_) => selector.and(accounts),
        };
    }

    Ok(match namespace {
        Some(namespace) => selector.and(Selector::label_in(NAMESPACE, [namespace.to_owned()])),
        None => selector,
    })
}

/// The addresses for the source or the destination of a rule. `namespace` is that of the policy. With `has_exception`, `notSelector` stays a
/// separate set of addresses to exclude, and is not merged into the selector.
pub(super) fn peers(
    entity: &EntityRule,
    namespace: Option<&str>,
    has_exception: bool,
) -> Result<Peers, SelectorError> {
    let not_selector = optional(&entity.not_selector)?;
    let mut parts = Vec::new();
    parts.extend(optional(&entity.selector)?);
    if let Some(accounts) = &entity.service_accounts {
        if !accounts.names.is_empty() {
            parts.push(Selector::label_in(SERVICE_ACCOUNT, accounts.names.iter().cloned()));
        }
        parts.extend(
            optional(&accounts.selector)?.map(|selector| selector.with_label_prefix(SERVICE_ACCOUNT_PREFIX)),
        );
    }

    match (optional(&entity.namespace_selector)?, namespace) {
        (Some(namespaces), _) => parts.push(in_namespaces(&namespaces)),
        // The rule of a NetworkPolicy selects only in its own namespace.
        (None, Some(namespace)) if !parts.is_empty() || not_selector.is_some() => {
            parts.push(Selector::label_in(NAMESPACE, [namespace.to_owned()]));
        }
        (None, _) => {}
    }

    Ok(match parts.into_iter().reduce(Selector::and) {
        Some(selector) if !has_exception => {
            let excluded = not_selector.map(Selector::negated);
            Peers { selector: Some(excluded.into_iter().fold(selector, Selector::and)), not_selector: None }
        }
        selector => Peers { selector, not_selector },
    })
}

/// What is in the selected namespaces. `global()` selects what has no namespace.
fn in_namespaces(namespaces: &Selector) -> Selector {
    match namespaces.expr() {
        Expr::Global => Selector::has(NAMESPACE).negated(),
        _ => namespaces.with_label_prefix(NAMESPACE_PREFIX).with_all_as(NAMESPACE),
    }
}

/// An empty selector in a rule is no condition. `all()` is one: the address must belong to an object.
fn optional(text: &str) -> Result<Option<Selector>, SelectorError> {
    if text.trim().is_empty() { Ok(None) } else { Selector::from_str(text).map(Some) }
}
