//! The clients and servers of `allow` and `deny`: addresses, hosts, lists and labels.

use std::collections::BTreeSet;
use std::fmt;

use appliance_resources::block::{BLOCK, LIST};
use appliance_resources::protection::{self, PROTECTED};
use appliance_resources::{EntityRule, Kind, ResourceKey};
use ipnet::IpNet;

use super::{list_file, stored};
use crate::api_path::{collection_path, with_query};
use crate::args::label;
use crate::client::Client;
use crate::exit::CommandError;
use crate::object;

/// Networks in one rule.
const NETS_MAX: usize = 256;
/// Alternatives in one selector, so that it is not too long.
const SELECTORS_MAX: usize = 8;

/// One end of a rule. A peer needs to match only one entry. Without entries, everybody matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Peers {
    pub(super) nets: BTreeSet<IpNet>,
    /// Hosts and lists.
    pub(super) names: BTreeSet<String>,
    /// Each entry has labels that must all match.
    pub(super) labels: BTreeSet<Vec<(String, String)>>,
    /// All protected hosts.
    pub(super) all: bool,
}

impl Peers {
    /// Parses the values of a flag. The labels in one value belong together.
    pub(super) fn parse(flag: &str, values: &[String]) -> Result<Peers, String> {
        let (mut peers, mut is_anywhere) = (Peers::default(), false);
        for value in values {
            let mut labels = Vec::new();
            for item in value.split(',').map(str::trim) {
                let fail = |why: String| format!("{flag} {item:?}: {why}");
                match item.to_lowercase().as_str() {
                    // An empty variable in a script must not open a port for everybody.
                    "" => return Err(fail("is empty; for everybody, write `any`".to_owned())),
                    "any" | "anywhere" => is_anywhere = true,
                    "all" => peers.all = true,
                    _ if item.contains('=') => labels.push(label(item).map_err(fail)?),
                    name if list_file::looks_like_address(item) && !name.starts_with("list:") => {
                        peers.nets.extend(list_file::typed(item).map_err(fail)?);
                    }
                    name => drop(peers.names.insert(name.to_owned())),
                }
            }
            labels.sort();
            if let Some([(key, _), _]) = labels.windows(2).find(|pair| pair[0].0 == pair[1].0) {
                return Err(format!(
                    "{flag} {value}: no host has two values for {key}; repeat {flag} for each"
                ));
            }
            peers.labels.extend((!labels.is_empty()).then_some(labels));
        }
        Ok(if is_anywhere { Peers::default() } else { peers })
    }

    pub(super) fn host(name: String) -> Peers {
        Peers { names: [name].into(), ..Peers::default() }
    }

    pub(super) fn is_anywhere(&self) -> bool {
        *self == Peers::default()
    }

    /// The arguments that name these peers, each with a blank before it.
    pub(super) fn arguments(&self, flag: &str) -> String {
        self.entries().iter().map(|entry| format!(" {flag} {entry}")).collect()
    }

    fn entries(&self) -> Vec<String> {
        let nets = self.nets.iter().map(list_file::text);
        let plain: Vec<String> =
            nets.chain(self.names.iter().cloned()).chain(self.all.then(|| "all".to_owned())).collect();

        (!plain.is_empty())
            .then(|| plain.join(","))
            .into_iter()
            .chain(self.labels.iter().map(|labels| together(labels)))
            .collect()
    }

    /// Finds out which names are hosts, and which are lists. `new_list` is written together with the rule.
    pub(super) async fn resolve(
        &self,
        client: &Client,
        new_list: Option<&str>,
    ) -> Result<Resolved, CommandError> {
        let mut resolved = Resolved { nets: self.nets.iter().copied().collect(), ..Resolved::default() };
        for name in &self.names {
            let list = name.strip_prefix("list:");
            let is_host = list.is_none() && Some(name.as_str()) != new_list && is_host(client, name).await?;
            let list = list.unwrap_or(name);
            if is_host {
                resolved.hosts.push(name.clone());
                resolved.selectors.push(protection::selector(name));
                continue;
            }
            if Some(list) != new_list {
                check_list(client, list).await?;
            }
            resolved.lists.push(format!("{LIST} == '{list}'"));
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
        match self.entries().join(" or ").as_str() {
            "" => formatter.write_str("anywhere"),
            "all" => formatter.write_str("all protected hosts"),
            entries => formatter.write_str(entries),
        }
    }
}

/// Peers in the terms of a policy.
#[derive(Debug, Default)]
pub(super) struct Resolved {
    pub(super) nets: Vec<IpNet>,
    /// The selectors for endpoints.
    pub(super) selectors: Vec<String>,
    /// The selectors for lists.
    pub(super) lists: Vec<String>,
    pub(super) hosts: Vec<String>,
}

impl Resolved {
    /// The conditions for one end of a rule. Each needs a rule of its own.
    pub(super) fn entities(&self) -> Vec<EntityRule> {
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
        if entities.is_empty() { vec![EntityRule::default()] } else { entities }
    }
}

/// `env=prod,role=web`.
pub(super) fn together(labels: &[(String, String)]) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

async fn is_host(client: &Client, name: &str) -> Result<bool, CommandError> {
    let is_valid = appliance_resources::validate::name::subdomain(name).is_ok();
    Ok(is_valid && stored::find(client, &ResourceKey::global(Kind::Node, name)).await?.is_some())
}

async fn check_list(client: &Client, name: &str) -> Result<(), CommandError> {
    let unknown = format!(
        "{name:?} is no host of this cluster and no list. Names in DNS are not resolved, so write an address; `appliance ctl status --all` \
         lists the hosts"
    );
    label(&format!("{LIST}={name}")).map_err(|_| unknown.as_str())?;
    let query = [("labelSelector", Some(&*format!("{LIST}={name}"))), ("limit", Some("1"))];
    let parts = client.get(&with_query(&collection_path(Kind::GlobalNetworkSet, None), &query)).await?;
    match object::items(&parts).first() {
        None => Err(unknown.into()),
        Some(part) if part["metadata"]["labels"].get(BLOCK).is_some() => {
            Err(format!("the list {name} is blocked, so no rule applies to it").into())
        }
        Some(_) => Ok(()),
    }
}

#[test]
fn peers_have_one_canonical_form() {
    let read = |values: &[&str]| {
        let values: Vec<String> = values.iter().map(|value| (*value).to_owned()).collect();
        Peers::parse("--from", &values).map_or_else(|error| error, |peers| peers.arguments("--from"))
    };
    assert_eq!(
        read(&["Web1, 10.0.0.9/32", "role=web,env=prod", "FD00::/64"]),
        " --from 10.0.0.9,fd00::/64,web1 --from env=prod,role=web"
    );
    assert_eq!(read(&["10.0.0.1", "any"]), "");
    for (value, expected) in [
        ("", "is empty"),
        ("10.0.0.1,", "is empty"),
        ("10.0.0.9/8", "10.0.0.0/8"),
        ("10.0.0.256", "is no address"),
        ("role=web,role=db", "repeat --from"),
        ("role=it's", "no valid label"),
    ] {
        assert!(read(&[value]).contains(expected), "{value}: {}", read(&[value]));
    }
}
