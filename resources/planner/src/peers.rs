//! The clients and servers of `allow` and `deny`: addresses, hosts, lists, labels and DNS names.
//!
//! [`Peers`] is the parsed value of a flag such as `--from 10.0.0.0/8,web1`. Only the store can tell whether a name such as `web1` is a
//! host, a list or a DNS name. So a second step *resolves* the peers into the networks and selectors of a policy (`Resolved`).

use std::collections::BTreeSet;
use std::fmt;

use appliance_resources::blocks::LIST;
use appliance_resources::compact::CompactSort;
use appliance_resources::protection::{self, PROTECTED};
use appliance_resources::rule::NETS_MAX;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::domain;
use appliance_resources::{AnyResource, EntityRule, Kind, Message};
use ipnet::IpNet;

use crate::sites::{self, SiteSet};
use crate::source::{PlanError, Source, is_host};
use crate::text::{command, missing_commas};
use crate::{list, list_source, nets};

/// Upper limit for the alternatives in one selector, so that it stays within the limit for its length.
pub(crate) const SELECTORS_MAX: usize = 8;

/// One end of a rule. A peer needs to match only one entry. Without entries, everybody matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    pub(crate) nets: BTreeSet<IpNet>,
    /// Hosts, lists and DNS names.
    pub(crate) names: BTreeSet<String>,
    /// The hosts, single labels and `all` after `site-of:`.
    pub(crate) sites: BTreeSet<String>,
    /// Each entry has labels that must all match.
    pub(crate) labels: BTreeSet<Vec<(String, String)>>,
    /// All protected hosts.
    pub(crate) all: bool,
}

/// How to resolve a name that is neither a host nor a list.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Unknown {
    /// It is an error.
    Refuse,
    /// It is a name in DNS if it has the form of one, and is refused otherwise.
    IsDomain,
    /// It is a host that no longer exists, as in the removal of a rule.
    IsHost,
    /// It is a name in DNS if it has the form of one, and otherwise a host that no longer exists.
    IsDomainOrHost,
}

/// What a name stands for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Meaning {
    Host,
    List,
    Domain,
}

/// Finds the meaning of a name. The error is for a name without one.
pub(crate) type Meanings<'a> = &'a dyn Fn(&str) -> Result<Meaning, PlanError>;

impl Peers {
    /// Parses the values of a flag. The labels in one value belong together.
    pub fn parse(flag: &str, values: &[String]) -> Result<Peers, String> {
        let mut peers = Peers::default();
        let mut is_anywhere = false;
        for value in values {
            let (mut labels, mut has_site) = (Vec::new(), false);
            for item in value.split(',').map(str::trim) {
                let fail = |why: String| format!("{flag} {item:?}: {why}");
                if has_several_values(item) {
                    return Err(fail(missing_commas(item)));
                }
                match item.to_lowercase().as_str() {
                    // An empty variable in a script must not open a port for everybody.
                    "" => return Err(fail("is empty; for everybody, write `any`".to_owned())),
                    "any" | "anywhere" => is_anywhere = true,
                    "all" => peers.all = true,
                    name if name.starts_with(sites::PREFIX) => {
                        peers.sites.insert(site(flag, item)?);
                        has_site = true;
                    }
                    _ if item.contains('=') => labels.push(label(item).map_err(fail)?),
                    name if has_domain_with_more(name) => {
                        return Err(fail(
                            "must be only the name, without a scheme, a port or a path".to_owned(),
                        ));
                    }
                    name if nets::looks_like_address(item) && !name.starts_with("list:") => {
                        peers.nets.extend(nets::typed(item).map_err(fail)?);
                    }
                    name => {
                        let is_domain = domain::check(name).is_ok();
                        peers.names.insert(if is_domain { domain::canonical(name) } else { name.to_owned() });
                    }
                }
            }

            if has_site && !labels.is_empty() {
                return Err(format!(
                    "{flag} {value}: {} takes only one label; to add other hosts, repeat {flag}",
                    sites::PREFIX
                ));
            }

            labels.compact_sort();
            if let Some([(key, _), _]) = labels.windows(2).find(|pair| pair[0].0 == pair[1].0) {
                return Err(format!(
                    "{flag} {value}: no host has two values for {key}; repeat {flag} for each"
                ));
            }
            if !labels.is_empty() {
                peers.labels.insert(labels);
            }
        }
        Ok(if is_anywhere { Peers::default() } else { peers })
    }

    /// These addresses and networks.
    pub(crate) fn of_nets(nets: impl IntoIterator<Item = IpNet>) -> Peers {
        Peers { nets: nets.into_iter().collect(), ..Peers::default() }
    }

    /// The peers that a selector of single labels matches, such as `role == 'web' || role == 'db'`. `None` for any other selector.
    pub fn of_selector(selector: &str) -> Option<Peers> {
        let mut values = Vec::new();
        for term in selector.split(" || ") {
            let (key, value) = term.strip_suffix('\'')?.split_once(" == '")?;
            values.push(match key {
                protection::HOST | LIST => value.to_owned(),
                PROTECTED => "all".to_owned(),
                _ => format!("{key}={value}"),
            });
        }
        Peers::parse("", &values).ok()
    }

    /// One host.
    pub fn host(name: String) -> Peers {
        Peers { names: [name].into(), ..Peers::default() }
    }

    pub(crate) fn is_anywhere(&self) -> bool {
        *self == Peers::default()
    }

    /// Whether there is no host, label, list or DNS name among them.
    pub(crate) fn has_only_addresses(&self) -> bool {
        *self == Peers { nets: self.nets.clone(), ..Peers::default() }
    }

    /// Whether one of the networks contains all of `net`.
    pub(crate) fn has_net(&self, net: &IpNet) -> bool {
        self.nets.iter().any(|own| own.contains(net))
    }

    /// Whether these are only addresses, each of which is in a network of the other peers.
    pub(crate) fn are_addresses_within(&self, other: &Peers) -> bool {
        self.has_only_addresses() && self.nets.iter().all(|net| other.has_net(net))
    }

    /// Whether both are only addresses, and have none in common.
    pub(crate) fn are_addresses_outside(&self, other: &Peers) -> bool {
        let has_only_nets = |peers: &Peers| !peers.nets.is_empty() && peers.has_only_addresses();
        let overlaps = |own: &IpNet| other.nets.iter().any(|net| net.contains(own) || own.contains(net));

        has_only_nets(self) && has_only_nets(other) && !self.nets.iter().any(overlaps)
    }

    /// Adds the entries of other peers.
    pub(crate) fn add(&mut self, other: Peers) {
        let Peers { nets, names, sites, labels, all } = other;

        self.nets.extend(nets);
        self.names.extend(names);
        self.sites.extend(sites);
        self.labels.extend(labels);
        self.all |= all;
    }

    /// The number of entries. Everybody counts as one.
    pub(crate) fn count(&self) -> usize {
        (self.nets.len() + self.names.len() + self.sites.len() + self.labels.len()).max(1)
    }

    /// The canonical values of the flag that names these peers.
    pub fn values(&self) -> Vec<String> {
        let mut plain: Vec<String> =
            self.nets.iter().map(net_text).chain(self.names.iter().cloned()).collect();
        plain.extend(self.sites.iter().map(|target| format!("{}{target}", sites::PREFIX)));
        if self.all {
            plain.push("all".to_owned());
        }
        let mut values = if plain.is_empty() { Vec::new() } else { vec![plain.join(",")] };
        values.extend(self.labels.iter().map(|labels| together(labels)));
        values
    }

    /// The selector for these hosts. `None` if there are other peers than hosts.
    pub fn host_selector(&self, source: &dyn Source) -> Result<Option<String>, PlanError> {
        let Resolved { nets, selectors, lists, .. } = self.resolve(source, &[], Unknown::Refuse)?;
        let has_only_hosts = !selectors.is_empty() && nets.is_empty() && lists.is_empty();
        Ok(has_only_hosts.then(|| selectors.join(" || ")))
    }

    /// Finds out which names are hosts, lists or names in DNS, in this order. `new_lists` are written together with the rule.
    pub(crate) fn resolve(
        &self,
        source: &dyn Source,
        new_lists: &[&str],
        unknown: Unknown,
    ) -> Result<Resolved, PlanError> {
        self.resolve_with(&|name| {
            if new_lists.contains(&list_name(name)) {
                return Ok(Meaning::List);
            }
            if is_host(source, name)? {
                return Ok(Meaning::Host);
            }
            // A list is stored as network sets, its parts. A blocked list is no peer.
            match (first_part(source, list_name(name))?, unknown) {
                (Some(part), _) if part.block().is_none() => Ok(Meaning::List),
                (_, Unknown::IsDomainOrHost) if domain::check(name).is_ok() => Ok(Meaning::Domain),
                (_, Unknown::IsHost | Unknown::IsDomainOrHost) => Ok(Meaning::Host),
                (Some(_), _) => Err(blocked_list(list_name(name)).into()),
                (None, _)
                    if list_source::find(source, list_name(name))?.is_some()
                        && domain::check(name).is_err() =>
                {
                    let why = format!("the list {} is not downloaded yet. To do that now: ", list_name(name));
                    Err(Message::from(why).then(command(["refresh", list_name(name)])).into())
                }
                (None, Unknown::IsDomain) => as_domain(name),
                (None, Unknown::Refuse) => Err(unknown_name(list_name(name)).into()),
            }
        })
    }

    /// Resolves the peers with a function that knows the meaning of each name.
    pub(crate) fn resolve_with(&self, meanings: Meanings<'_>) -> Result<Resolved, PlanError> {
        let mut resolved = Resolved { nets: self.nets.iter().copied().collect(), ..Resolved::default() };
        for name in &self.names {
            match meanings(name)? {
                Meaning::List => resolved.lists.push(list_selector(list_name(name))),
                Meaning::Domain => resolved.domains.push(name.clone()),
                Meaning::Host => {
                    resolved.hosts.push(name.clone());
                    resolved.selectors.push(protection::selector(name));
                }
            }
        }

        for target in &self.sites {
            let hosts =
                Peers::parse("", std::slice::from_ref(target))?.resolve_with(meanings)?.selectors.pop();
            let hosts =
                hosts.ok_or_else(|| format!("{target} is no host of this cluster, and has no site"))?;
            let set = SiteSet { target: target.clone(), hosts };
            resolved.lists.push(set.selector());
            resolved.sites.push(set);
        }

        let selector = |labels: &Vec<(String, String)>| {
            labels.iter().map(|(key, value)| format!("{key} == '{value}'")).collect::<Vec<_>>().join(" && ")
        };
        resolved
            .selectors
            .extend(self.labels.iter().map(selector).chain(self.all.then(|| format!("has({PROTECTED})"))));
        Ok(resolved)
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.values().join(" or ").as_str() {
            "" => formatter.write_str("anywhere"),
            "all" => formatter.write_str("all protected hosts"),
            entries => formatter.write_str(entries),
        }
    }
}

/// Peers in the terms of a policy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolved {
    pub(crate) nets: Vec<IpNet>,
    /// The selectors for endpoints.
    pub(crate) selectors: Vec<String>,
    /// The selectors for lists.
    pub(crate) lists: Vec<String>,
    pub(crate) hosts: Vec<String>,
    /// The DNS names, sorted.
    pub(crate) domains: Vec<String>,
    /// The network sets for `site-of:`. Their selectors are among the `lists`.
    pub(crate) sites: Vec<SiteSet>,
}

impl Resolved {
    pub(crate) fn host(name: &str) -> Resolved {
        Resolved {
            selectors: vec![protection::selector(name)],
            hosts: vec![name.to_owned()],
            ..Resolved::default()
        }
    }

    /// The conditions for one end of a rule. Each needs a rule of its own.
    pub(crate) fn entities(&self) -> Vec<EntityRule> {
        let mut entities = Vec::new();
        for nets in self
            .nets
            .chunk_by(|one, next| one.addr().is_ipv4() == next.addr().is_ipv4())
            .flat_map(|nets| nets.chunks(NETS_MAX))
        {
            entities.push(EntityRule {
                nets: nets.iter().map(IpNet::to_string).collect(),
                ..EntityRule::default()
            });
        }
        for selectors in [&self.selectors[..], &self.lists].concat().chunks(SELECTORS_MAX) {
            entities.push(EntityRule { selector: selectors.join(" || "), ..EntityRule::default() });
        }
        for domains in self.domains.chunks(domain::PATTERNS_MAX) {
            entities.push(EntityRule { domains: domains.to_vec(), ..EntityRule::default() });
        }
        if entities.is_empty() { vec![EntityRule::default()] } else { entities }
    }
}

/// `env=prod,role=web`.
pub(crate) fn together(labels: &[(String, String)]) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// Parses `KEY=VALUE`, as a label that a user may choose.
pub fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("must be KEY=VALUE, for example role=web")?;
    protection::check_label(key.trim(), value.trim())?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// The canonical form of what follows `site-of:`.
fn site(flag: &str, item: &str) -> Result<String, String> {
    let invalid =
        || format!("{flag} {item:?}: {} takes a host, a label such as role=shop, or `all`", sites::PREFIX);
    let target = item.split_once(':').map_or("", |(_, target)| target);
    let is_address = !target.contains('=') && nets::looks_like_address(target);
    if target.is_empty() || is_address || target.contains(':') {
        return Err(invalid());
    }
    Peers::parse(flag, &[target.to_owned()])?.values().pop().ok_or_else(invalid)
}

/// The list that a name means if it is no host.
pub(crate) fn list_name(name: &str) -> &str {
    name.strip_prefix("list:").unwrap_or(name)
}

pub(crate) fn list_selector(list: &str) -> String {
    format!("{LIST} == '{list}'")
}

/// The meaning of a name that is neither a host nor a list.
pub(crate) fn as_domain(name: &str) -> Result<Meaning, PlanError> {
    match domain::check(name) {
        Ok(()) => Ok(Meaning::Domain),
        Err(why) if name.contains(['.', '*']) && list_name(name) == name => {
            Err(format!("{name:?} is no host of this cluster and no list. As a name in DNS, it {why}").into())
        }
        Err(_) => Err(unknown_name(list_name(name)).into()),
    }
}

/// Whether a text has values with blanks between them, and is no single value such as `role = web` or `role=two words`.
fn has_several_values(text: &str) -> bool {
    let is_whole = |word: &str| {
        let is_part =
            word.starts_with(['=', '-']) || word.ends_with('=') || word.eq_ignore_ascii_case(sites::PREFIX);
        !is_part && (!word.contains('*') || domain::check(word).is_ok())
    };
    let words = Vec::from_iter(text.split_whitespace());
    let continues_label =
        words.windows(2).any(|pair| pair[0].contains('=') && !pair[1].contains(['=', '.', ':']));

    words.len() > 1 && !continues_label && words.into_iter().all(is_whole)
}

/// Whether a text is a URL, or a DNS name with a port or a path.
fn has_domain_with_more(text: &str) -> bool {
    text.contains("://") || text.split_once([':', '/']).is_some_and(|(name, _)| domain::check(name).is_ok())
}

/// The refusal of a name that is neither a host nor a list.
pub(crate) fn unknown_name(name: &str) -> Message {
    let hint = if domain::check(name).is_ok() {
        ". A name in DNS needs `allow --out --to` or `allow --from`"
    } else {
        ""
    };
    Message::from(format!("{name:?} is no host of this cluster and no list; "))
        .mention("status --all")
        .then(format!(" lists the hosts{hint}"))
}

/// The refusal of a rule with a list that is a block.
pub(crate) fn blocked_list(name: &str) -> String {
    format!("the list {name} is blocked, so no rule applies to it")
}

/// One of the sets of a list. `None` if there is no such list.
fn first_part(source: &dyn Source, name: &str) -> Result<Option<AnyResource>, PlanError> {
    if list::parse_name(name).is_err() {
        return Ok(None);
    }
    Ok(source.list(Kind::GlobalNetworkSet, &format!("{LIST}={name}"))?.into_iter().next())
}

#[test]
fn peers_have_one_canonical_form() {
    let read = |values: &[&str]| {
        let values: Vec<String> = values.iter().map(|value| (*value).to_owned()).collect();
        Peers::parse("--from", &values).map_or_else(|error| error, |peers| peers.values().join(" "))
    };
    assert_eq!(
        read(&["Web1, 10.0.0.9/32", "role=web,env=prod", "FD00::/64"]),
        "10.0.0.9,fd00::/64,web1 env=prod,role=web"
    );
    assert_eq!(read(&["10.0.0.1", "any"]), "");
    for (value, expected) in [
        ("", "is empty"),
        ("Site-of:Shop1,site-of:role=Shop", "site-of:role=Shop,site-of:shop1"),
        ("site-of:role=shop,env=prod", "only one label"),
        ("site-of:any", "takes a host"),
        ("site-of:10.0.0.1", "takes a host"),
        ("10.0.0.1,", "is empty"),
        ("Deb.Example.org.,*.pay.example", "*.pay.example,deb.example.org"),
        ("https://deb.example.org", "without a scheme"),
        ("deb.example.org:443", "without a scheme"),
        ("10.0.0.9/8", "10.0.0.0/8"),
        ("10.0.0.256", "is no address"),
        ("role=web,role=db", "repeat --from"),
        ("10.0.0.5 10.0.0.6", "write 10.0.0.5,10.0.0.6"),
        ("web1  role=db", "write web1,role=db"),
        ("role=web role=db", "repeat the flag"),
        ("role = web", "role=web"),
        ("site-of: shop1", "site-of:shop1"),
        ("role=it's", "no valid label"),
    ] {
        assert!(read(&[value]).contains(expected), "{value}: {}", read(&[value]));
    }
}
