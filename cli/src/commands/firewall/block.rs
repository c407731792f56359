//! `block` and `unblock`.

use std::time::Duration;

use appliance_resources::block::{BLOCK, LIST};
use appliance_resources::expiry::{EXPIRES, Time};
use appliance_resources::protection::short_hash;
use appliance_resources::{
    AnyResource, GlobalNetworkSet, GlobalNetworkSetSpec, Kind, ObjectMeta, ResourceKey,
};
use ipnet::IpNet;

use super::list::{self, Purpose};
use super::plan::{self, Plan, lasts, slug, until};
use super::{list_file, stored};
use crate::args::firewall::{Block, Unblock};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::first_names;

/// The kernel has one set for all blocks with the same end. So an end is rounded up to one of these numbers of seconds, and to at
/// most a sixtieth of the time.
const STEPS: [u64; 14] = [86_400, 43_200, 21_600, 7_200, 3_600, 1_800, 600, 300, 120, 60, 30, 10, 5, 2];

/// Blocks that a message names.
const NAMED_MAX: usize = 5;

pub(crate) async fn block(args: &Block, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (nets, end) = (nets(&args.addresses)?, plan::end(env, args.lifetime, step(args.lifetime))?);
    let (client, mut plan) = (env.client()?, Plan::default());
    if let (Some(path), Some(name)) = (&args.list.filename, &args.list.list) {
        let (nets, purpose) = (list::read(env, path, args.list.public_only)?, Purpose::Block { end });
        list::replace(&mut plan, name, purpose, &list::parts(&client, name, purpose).await?, &nets);
    }
    for net in nets {
        let (key, text) = (key(net, args.by.as_deref()), list_file::text(&net));
        let stored = stored::find(&client, &key).await?;
        let block = stored
            .as_ref()
            .filter(|set| set.block().is_some() && list::entries(set).any(|known| known == net));
        match block.map(|block| (block, Time::of(&block.meta().annotations))) {
            Some((block, stored)) if lasts(stored, end) => {
                plan.keep(block);
                plan.say(format!(
                    "Already blocked{}: {text}",
                    if end.is_some() && stored.is_none() {
                        " without an end".to_owned()
                    } else {
                        until(stored)
                    }
                ));
            }
            None if stored.is_some() => {
                return Err(format!("{key} exists, and is no block of {text}; rename or delete it").into());
            }
            _ => {
                let mut metadata = ObjectMeta::named(key.name);
                metadata.labels.insert(BLOCK.to_owned(), "true".to_owned());
                metadata.annotations.extend(end.map(|end| (EXPIRES.to_owned(), end.to_string())));
                plan.put(
                    GlobalNetworkSet { metadata, spec: GlobalNetworkSetSpec { nets: vec![text.clone()] } }
                        .into(),
                    None,
                );
                plan.say(format!("Blocked{}: {text}", until(end)));
            }
        }
    }
    plan.run(env, &client, &args.change, &args.change.trial).await
}

pub(crate) async fn unblock(args: &Unblock, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let nets = nets(&args.addresses).map_err(|why| format!("{why}; for a list, write --list NAME"))?;
    let (client, mut plan) = (env.client()?, Plan::default());
    if let Some(name) = &args.list {
        let parts = list::parts(&client, name, Purpose::Block { end: None }).await?;
        parts.iter().for_each(|part| plan.delete(part));
        plan.say(format!("{}: list {name}", if parts.is_empty() { "Not blocked" } else { "Unblocked" }));
    }
    // A program that ends its own block needs no list of all.
    let mut blocks = Vec::new();
    if args.by.is_some() {
        for net in &nets {
            blocks.extend(stored::find(&client, &key(*net, args.by.as_deref())).await?);
        }
    } else if !nets.is_empty() {
        blocks = stored::list(&client, Kind::GlobalNetworkSet, Some(BLOCK)).await?;
    }
    blocks.retain(|set| set.block().is_some());
    let is_single = |set: &AnyResource, net: &IpNet| {
        !set.meta().labels.contains_key(LIST) && list::entries(set).eq([*net])
    };
    let (ended, others): (Vec<_>, Vec<_>) =
        blocks.iter().partition(|set| nets.iter().any(|net| is_single(set, net)));
    ended.iter().for_each(|set| plan.delete(set));
    let (now, mut remaining) = (Time::from(env.now), Vec::new());
    for net in &nets {
        let in_force =
            others.iter().filter(|set| Time::of(&set.meta().annotations).is_none_or(|end| now < end));
        let overlapping = first_names(in_force.filter_map(|set| overlap(set, net)), NAMED_MAX);
        match (ended.iter().any(|set| is_single(set, net)), overlapping.is_empty(), list_file::text(net)) {
            (_, false, text) => remaining.push(format!("{text} is still blocked, by {overlapping}")),
            (true, true, text) => plan.say(format!("Unblocked: {text}")),
            (false, true, text) => plan.say(format!("Not blocked: {text}")),
        }
    }
    let status = plan.run(env, &client, &args.change, &args.change.trial).await?;
    if remaining.is_empty() { Ok(status) } else { Err(remaining.join("\n").into()) }
}

fn nets(arguments: &[String]) -> Result<Vec<IpNet>, String> {
    let mut nets = Vec::new();
    for text in arguments {
        nets.extend(list_file::typed(text.trim()).map_err(|why| format!("{text:?} {why}"))?);
    }
    nets.sort_unstable();
    nets.dedup();
    Ok(nets)
}

fn step(lifetime: Option<Duration>) -> u64 {
    STEPS
        .into_iter()
        .find(|step| lifetime.is_some_and(|lifetime| step * 60 <= lifetime.as_secs()))
        .unwrap_or(1)
}

/// `block-203.0.113.7`, `block-198.51.100.0-24`, `block-2001-db8--1-128`.
fn key(net: IpNet, by: Option<&str>) -> ResourceKey {
    let text = if net.addr().is_ipv4() { list_file::text(&net) } else { net.to_string() };
    let by = by.map(|by| format!(".{}", slug(&format!("{} {by}", &short_hash(by)[..6])))).unwrap_or_default();
    ResourceKey::global(Kind::GlobalNetworkSet, format!("block-{}{by}", text.replace([':', '/'], "-")))
}

/// Describes the entry of a block that has addresses of `net`.
fn overlap(set: &AnyResource, net: &IpNet) -> Option<String> {
    let entry =
        list_file::text(&list::entries(set).find(|entry| entry.contains(net) || net.contains(entry))?);
    Some(match set.meta().labels.get(LIST) {
        Some(list) => format!("{entry} in the list {list}"),
        None => format!("{entry} in {}", set.key()),
    })
}

#[test]
fn names_of_blocks_are_valid_and_differ() {
    let names = [
        ("203.0.113.7/32", None),
        ("203.0.113.0/24", None),
        ("::/1", None),
        ("2001:db8::1/128", Some("fail2ban Web1 sshd")),
        ("2001:db8::1/128", Some("ü")),
    ]
    .map(|(net, by)| key(net.parse().unwrap(), by).name);
    assert_eq!(names[..3], ["block-203.0.113.7", "block-203.0.113.0-24", "block----1"]);
    assert!(
        names.iter().all(|name| appliance_resources::validate::name::subdomain(name).is_ok()),
        "{names:?}"
    );
    assert_ne!(names[3], names[4]);
}
