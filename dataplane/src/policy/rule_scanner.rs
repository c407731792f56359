//! Parses the rules of a policy and collects the IP sets that they need.
//!
//! A rule that cannot be enforced is an error for the whole policy: without that rule, the policy would mean something
//! else. Selectors for namespaces and service accounts are rewritten to selectors for the labels
//! `projectcalico.org/namespace`, `pcns.…` and `pcsa.…`.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::{
    EntityRule, Icmp, PolicySpec, Port, Protocol, ProtocolName, Rule, Selector, labels, parse_net,
    selector::{Expr, hashed_id},
};
use ipnet::IpNet;

use crate::nft::{Family, PortRange};
use crate::policy::desired::{Domains, EntityMatch, IcmpMatch, PolicyRule, SetId};
use crate::policy::prefix_set::outermost;

/// The content of an IP set.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SetSpec {
    /// The addresses of everything that the selector matches.
    Addresses(Selector),
    /// The ports with this name of every endpoint that the selector matches.
    NamedPorts {
        selector: Selector,
        port: String,
        /// Only ports of this protocol; `None` for all protocols.
        protocol: Option<u8>,
    },
}

impl SetSpec {
    /// Selects the resources that contribute members.
    pub(crate) fn selector(&self) -> &Selector {
        match self {
            SetSpec::Addresses(selector) | SetSpec::NamedPorts { selector, .. } => selector,
        }
    }

    fn id(&self) -> SetId {
        let text = match self {
            SetSpec::Addresses(selector) => selector.unique_id(),
            SetSpec::NamedPorts { selector, port, protocol } => {
                let protocol = protocol.map_or_else(|| "any".to_owned(), |number| number.to_string());
                hashed_id("n", &format!("{},{protocol},{port}", selector.unique_id()))
            }
        };
        SetId(text.into())
    }
}

/// Why a rule cannot be enforced.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScanError {
    #[error("application-layer matches (http) need a proxy, which does not exist here")]
    Http,
    #[error("service matches need Kubernetes services, which do not exist here")]
    Services,
    #[error("{text:?} is not an address range")]
    Net { text: String },
    #[error("{0}")]
    Selector(#[from] appliance_resources::SelectorError),
    #[error("an ICMP code was given without a type")]
    CodeWithoutType,
    #[error("ports were given for a protocol that has none")]
    PortsWithoutProtocol,
    #[error("ipVersion {0} does not exist")]
    IpVersion(u8),
}

/// Parses the rules of one direction and adds the IP sets that they need to `sets`. `namespace` is that of the policy. An
/// error has the index of its rule.
pub(crate) fn scan(
    rules: &[Rule],
    namespace: Option<&str>,
    sets: &mut BTreeMap<SetId, SetSpec>,
) -> Result<Vec<PolicyRule>, (usize, ScanError)> {
    let mut scanned = Vec::with_capacity(rules.len());
    for (index, rule) in rules.iter().enumerate() {
        scanned.push(scan_rule(rule, namespace, sets).map_err(|error| (index, error))?);
    }
    Ok(scanned)
}

fn scan_rule(
    rule: &Rule,
    namespace: Option<&str>,
    sets: &mut BTreeMap<SetId, SetSpec>,
) -> Result<PolicyRule, ScanError> {
    let Rule {
        action,
        ip_version,
        protocol,
        icmp,
        not_protocol,
        not_icmp,
        source,
        destination,
        http,
        metadata: _,
    } = rule;
    if http.is_some() {
        return Err(ScanError::Http);
    }

    let has_port_numbers =
        |entity: &EntityRule| entity.ports.iter().chain(&entity.not_ports).any(|port| !port.is_named());
    let supports_ports = protocol.is_some_and(|protocol| protocol.supports_ports());
    if !supports_ports && (has_port_numbers(source) || has_port_numbers(destination)) {
        return Err(ScanError::PortsWithoutProtocol);
    }

    let mut scan = |entity| scan_entity(entity, *protocol, namespace, rule.has_exception(), sets);
    Ok(PolicyRule {
        action: *action,
        options: rule.options(),
        family: family(*ip_version, *protocol)?,
        protocol: protocol.map(|protocol| protocol.number()),
        not_protocol: not_protocol.map(|protocol| protocol.number()),
        icmp: parse_icmp(*icmp)?,
        not_icmp: parse_icmp(*not_icmp)?,
        source: scan(source)?,
        destination: scan(destination)?,
        is_before_nat: rule.is_before_nat(),
    })
}

/// The family that `ipVersion` or the name of an ICMP protocol requires. Address lists can restrict the rule further;
/// the renderer checks that.
fn family(ip_version: Option<u8>, protocol: Option<Protocol>) -> Result<Option<Family>, ScanError> {
    match (ip_version, protocol) {
        (Some(4), _) => Ok(Some(Family::V4)),
        (Some(6), _) => Ok(Some(Family::V6)),
        (Some(other), _) => Err(ScanError::IpVersion(other)),
        (None, Some(Protocol::Name(ProtocolName::Icmp))) => Ok(Some(Family::V4)),
        (None, Some(Protocol::Name(ProtocolName::IcmpV6))) => Ok(Some(Family::V6)),
        (None, _) => Ok(None),
    }
}

fn parse_icmp(icmp: Option<Icmp>) -> Result<Option<IcmpMatch>, ScanError> {
    match icmp {
        None | Some(Icmp { r#type: None, code: None }) => Ok(None),
        Some(Icmp { r#type: Some(kind), code }) => Ok(Some(IcmpMatch { kind, code })),
        Some(Icmp { r#type: None, code: Some(_) }) => Err(ScanError::CodeWithoutType),
    }
}

fn scan_entity(
    entity: &EntityRule,
    protocol: Option<Protocol>,
    namespace: Option<&str>,
    has_exception: bool,
    sets: &mut BTreeMap<SetId, SetSpec>,
) -> Result<EntityMatch, ScanError> {
    // `positive_selector` reads the other selectors.
    let EntityRule {
        nets,
        selector: _,
        namespace_selector: _,
        services,
        ports,
        not_nets,
        not_selector,
        not_ports,
        service_accounts: _,
        interfaces,
        domains,
    } = entity;
    if services.is_some() {
        return Err(ScanError::Services);
    }

    let mut add_set = |spec: SetSpec| {
        let id = spec.id();
        sets.insert(id.clone(), spec);
        id
    };

    // `selector` and `notSelector` become one set. With `has_exception`, each keeps its own, so an address in both does not match.
    let positive = positive_selector(entity, namespace)?;
    let negative = parse_selector(not_selector)?;
    let (set, not_set) = match (positive.clone(), negative) {
        (Some(positive), Some(negative)) if !has_exception => (Some(positive.and(negative.negated())), None),
        (positive, negative) => (positive, negative),
    };

    let port_owners = positive.unwrap_or_else(Selector::all);
    let mut named = |ports: &[Port]| -> Vec<SetId> {
        let names = ports.iter().filter_map(|port| match port {
            Port::Named(name) => Some(name.clone()),
            Port::Range { .. } => None,
        });
        let protocol = protocol.map(|protocol| protocol.number());
        let spec = |port| SetSpec::NamedPorts { selector: port_owners.clone(), port, protocol };
        names.map(|name| add_set(spec(name))).collect()
    };
    let (named_ports, not_named_ports) = (named(ports), named(not_ports));

    Ok(EntityMatch {
        nets: parse_nets(nets)?,
        not_nets: parse_nets(not_nets)?,
        set: set.map(|selector| add_set(SetSpec::Addresses(selector))),
        not_set: not_set.map(|selector| add_set(SetSpec::Addresses(selector))),
        ports: ranges(ports),
        named_ports,
        not_ports: ranges(not_ports),
        not_named_ports,
        interfaces: interfaces[..].into(),
        domains: (!domains.is_empty()).then(|| Arc::new(Domains::new(domains))),
    })
}

/// The selector for the positive conditions: `selector`, `namespaceSelector` and `serviceAccounts`. Selectors of a
/// NetworkPolicy match only in its own namespace, unless there is a `namespaceSelector`.
pub(crate) fn positive_selector(
    entity: &EntityRule,
    namespace: Option<&str>,
) -> Result<Option<Selector>, ScanError> {
    let mut parts: Vec<Selector> = parse_selector(&entity.selector)?.into_iter().collect();
    if let Some(namespaces) = parse_selector(&entity.namespace_selector)? {
        parts.push(namespace_selector(&namespaces));
    } else if let Some(namespace) = namespace.filter(|_| selects_by_label(entity)) {
        parts.push(in_namespace(namespace)?);
    }
    if let Some(accounts) = &entity.service_accounts {
        if !accounts.names.is_empty() {
            let names: Vec<String> = accounts.names.iter().map(|name| format!("'{name}'")).collect();
            parts.push(format!("{} in {{{}}}", labels::SERVICE_ACCOUNT, names.join(", ")).parse()?);
        }
        if let Some(selector) = parse_selector(&accounts.selector)? {
            parts.push(selector.with_label_prefix(labels::SERVICE_ACCOUNT_PREFIX));
        }
    }
    Ok(parts.into_iter().reduce(Selector::and))
}

fn selects_by_label(entity: &EntityRule) -> bool {
    let is_blank = |text: &str| text.trim().is_empty();
    let accounts = entity.service_accounts.as_ref();
    !is_blank(&entity.selector)
        || !is_blank(&entity.not_selector)
        || accounts.is_some_and(|accounts| !accounts.names.is_empty() || !is_blank(&accounts.selector))
}

fn in_namespace(namespace: &str) -> Result<Selector, ScanError> {
    Ok(format!("{} == '{namespace}'", labels::NAMESPACE).parse()?)
}

/// Rewrites the `namespaceSelector` of a rule to a selector for endpoint labels.
fn namespace_selector(namespaces: &Selector) -> Selector {
    match namespaces.expr() {
        Expr::Global => Selector::has(labels::NAMESPACE).negated(),
        _ => namespaces.with_label_prefix(labels::NAMESPACE_PREFIX).with_all_as(labels::NAMESPACE),
    }
}

/// The selector for the endpoints of a policy. `namespace` is that of a NetworkPolicy, which selects only endpoints in it.
/// With a namespace selector, a policy matches only endpoints in a namespace; with a service account selector, `all()`
/// means all endpoints with a service account. HostEndpoints have neither.
pub(crate) fn policy_selector(spec: &PolicySpec, namespace: Option<&str>) -> Result<Selector, ScanError> {
    let mut parts: Vec<Selector> =
        parse_selector(&spec.selector)?.into_iter().filter(|main| *main.expr() != Expr::All).collect();
    if let Some(namespace) = namespace {
        parts.push(in_namespace(namespace)?);
    }

    let rewrite = |parts: &mut Vec<Selector>, label| {
        parts.iter_mut().for_each(|part| *part = part.with_all_as(label));
    };
    if let Some(namespaces) = parse_selector(&spec.namespace_selector)? {
        parts.push(namespaces.with_label_prefix(labels::NAMESPACE_PREFIX));
        rewrite(&mut parts, labels::NAMESPACE);
        let in_namespace = Selector::has(labels::NAMESPACE);
        if parts.last() != Some(&in_namespace) {
            parts.push(in_namespace);
        }
    }
    if let Some(accounts) = parse_selector(&spec.service_account_selector)? {
        parts.push(accounts.with_label_prefix(labels::SERVICE_ACCOUNT_PREFIX));
        rewrite(&mut parts, labels::SERVICE_ACCOUNT);
    }
    Ok(parts.into_iter().reduce(Selector::and).unwrap_or_else(Selector::all))
}

/// Parses a selector field; a blank field has no selector.
fn parse_selector(text: &str) -> Result<Option<Selector>, ScanError> {
    if text.trim().is_empty() { Ok(None) } else { Ok(Some(text.parse()?)) }
}

fn parse_nets(texts: &[String]) -> Result<Vec<IpNet>, ScanError> {
    let parse = |text: &String| {
        parse_net(text).map(|net| net.trunc()).ok_or_else(|| ScanError::Net { text: text.clone() })
    };
    Ok(outermost(&texts.iter().map(parse).collect::<Result<Vec<IpNet>, ScanError>>()?))
}

/// The numeric ports of a list, sorted. Overlapping and adjacent ranges are merged, so the single ports that remain
/// need no interval set.
fn ranges(ports: &[Port]) -> Vec<PortRange> {
    let mut ranges: Vec<PortRange> = ports
        .iter()
        .filter_map(|port| match port {
            Port::Range { min, max } => Some(PortRange { min: *min, max: *max }),
            Port::Named(_) => None,
        })
        .collect();
    PortRange::join(&mut ranges, 1);
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_policy(main: &str, namespaces: &str, accounts: &str, expected: &str) {
        let spec = PolicySpec {
            selector: main.to_owned(),
            namespace_selector: namespaces.to_owned(),
            service_account_selector: accounts.to_owned(),
            ..PolicySpec::default()
        };
        assert_eq!(policy_selector(&spec, None).unwrap().canonical(), expected);
    }

    #[test]
    fn quoted_text_in_policy_selectors_is_not_rewritten() {
        check_policy("", "", "", "all()");
        check_policy("a == 'all()'", "", "", r#"a == "all()""#);
        check_policy("", "all()", "", "has(projectcalico.org/namespace)");
        check_policy(
            "a == 'all()'",
            "env == 'prod' || !has(x)",
            "",
            r#"((a == "all()" && (pcns.env == "prod" || !has(pcns.x))) && has(projectcalico.org/namespace))"#,
        );
        check_policy("all()", "", "team == 'a'", r#"pcsa.team == "a""#);
        check_policy("", "", "all()", "has(projectcalico.org/serviceaccount)");
    }

    #[test]
    fn selectors_of_a_rule_become_ip_sets() {
        let mut sets = BTreeMap::new();
        let entity = EntityRule {
            selector: "role=='web'".to_owned(),
            not_selector: "role == \"bad\"".to_owned(),
            namespace_selector: "global()".to_owned(),
            ports: vec![Port::Named("http".to_owned()), Port::single(80), Port::Range { min: 70, max: 90 }],
            ..EntityRule::default()
        };
        let matched = scan_entity(&entity, Some(Protocol::TCP), None, false, &mut sets).unwrap();
        assert_eq!(matched.ports, [PortRange { min: 70, max: 90 }]);
        assert_eq!(matched.named_ports.len(), 1);
        let texts: Vec<String> = sets.values().map(|spec| spec.selector().canonical()).collect();
        let positive = r#"role == "web" && !has(projectcalico.org/namespace)"#;
        assert!(texts.contains(&format!("({positive})")), "named ports leave notSelector out: {texts:?}");
        assert_eq!(sets[&matched.set.unwrap()].selector().restrictions().len(), 2);
        assert_eq!(matched.not_set, None, "merged into the positive set");
    }

    #[test]
    fn overlapping_and_adjacent_ports_are_merged() {
        let merged = |ports: &[(u16, u16)]| {
            let ports: Vec<Port> =
                ports.iter().map(|(min, max)| Port::Range { min: *min, max: *max }).collect();
            ranges(&ports).iter().map(|range| (range.min, range.max)).collect::<Vec<_>>()
        };
        assert_eq!(merged(&[(80, 80), (1, 65535), (81, 90)]), [(1, 65535)]);
        assert_eq!(merged(&[(92, 92), (80, 80), (81, 90)]), [(80, 90), (92, 92)]);
    }

    #[test]
    fn rules_that_cannot_be_enforced_are_errors() {
        let mut rule = Rule::new(appliance_resources::Action::Allow);
        rule.destination.ports = vec![Port::single(80)];
        assert_eq!(
            scan(&[rule.clone()], None, &mut BTreeMap::new()),
            Err((0, ScanError::PortsWithoutProtocol))
        );
        rule.protocol = Some(Protocol::TCP);
        assert!(scan(&[rule.clone()], None, &mut BTreeMap::new()).is_ok());
        rule.http = Some(serde_json::Map::new());
        assert_eq!(scan(&[rule], None, &mut BTreeMap::new()), Err((0, ScanError::Http)));
    }
}
