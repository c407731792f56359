//! Replaces a named list of addresses.
//!
//! An object has a limited size, so a list is divided into parts by a hash of each entry. An entry keeps its part, and the node
//! replicates only the difference of each.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use appliance_resources::block::{BLOCK, LIST};
use appliance_resources::expiry::{EXPIRES, Time};
use appliance_resources::protection::short_hash;
use appliance_resources::{
    AnyResource, GlobalNetworkSet, GlobalNetworkSetSpec, Kind, ObjectMeta, parse_net, text,
};
use ipnet::IpNet;

use super::plan::{Plan, slug, until};
use super::{list_file, stored};
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::output::first_names;

/// The average number of entries in a part is at most this. With the longest entries, it has about half of the limit for objects.
const PART_ENTRIES: usize = 40_000;

/// Upper limit for a file.
const FILE_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// Entries that a message names.
const NAMED_MAX: usize = 3;

/// What a list is for.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Rules,
    Block { end: Option<Time> },
}

/// The stored parts of a list. Fails if it has another purpose.
pub(super) async fn parts(
    client: &Client,
    name: &str,
    purpose: Purpose,
) -> Result<Vec<AnyResource>, CommandError> {
    let parts = stored::list(client, Kind::GlobalNetworkSet, Some(&format!("{LIST}={name}"))).await?;
    match (purpose, parts.first().map(|part| part.block().is_some())) {
        (Purpose::Rules, Some(true)) => Err(format!("the list {name} is blocked; choose another name").into()),
        (Purpose::Block { .. }, Some(false)) => Err(format!(
            "the list {name} is no block, but a list for rules. To delete it: appliance ctl delete gns -l {LIST}={name} --yes"
        ).into()),
        _ => Ok(parts),
    }
}

/// The networks in a file.
pub(super) fn read(
    env: &mut Environment,
    path: &Path,
    public_only: bool,
) -> Result<Vec<IpNet>, CommandError> {
    let is_stdin = path == Path::new("-");
    let (name, mut bytes) =
        (if is_stdin { "standard input".to_owned() } else { path.display().to_string() }, Vec::new());
    let mut read = |file: &mut dyn Read| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let size =
        if is_stdin { read(&mut env.stdin) } else { File::open(path).and_then(|mut file| read(&mut file)) };
    if size.map_err(|error| format!("cannot read {name}: {error}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} has more than {FILE_BYTES_MAX} bytes").into());
    }
    if bytes.starts_with(b"\x1f\x8b") || bytes.starts_with(b"PK") {
        return Err(format!("{name} is compressed; unpack it first").into());
    }
    // Comments can have any encoding.
    let text = text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    let mut nets = list_file::parse(&text)
        .map_err(|(line, why)| format!("{name}:{line}: {why}; nothing was changed"))?;
    let private = list_file::private();
    nets.retain(|net| !public_only || !private.iter().any(|private| private.contains(net)));
    if nets.is_empty() {
        // A download that has failed must not empty the list.
        return Err(format!("{name} has no address; nothing was changed").into());
    }
    let own = nets
        .iter()
        .filter(|net| private.iter().any(|private| private.contains(*net) || net.contains(private)));
    let own = first_names(own.map(list_file::text), NAMED_MAX);
    if !own.is_empty() {
        env.console.warn(&format!("{name} has private or reserved networks, which your own machines may use: {own}; --public-only leaves them out"));
    }
    Ok(nets)
}

/// Plans the changes from the stored parts to `nets`, which are sorted.
pub(super) fn replace(plan: &mut Plan, name: &str, purpose: Purpose, stored: &[AnyResource], nets: &[IpNet]) {
    let mut parts = vec![Vec::new(); nets.len().div_ceil(PART_ENTRIES).next_power_of_two()];
    let count = parts.len();
    nets.iter().for_each(|net| parts[hash(net) % count].push(list_file::text(net)));
    let parts: Vec<AnyResource> =
        parts.into_iter().enumerate().map(|(index, nets)| part(name, index, purpose, nets)).collect();
    let unused: Vec<&AnyResource> =
        stored.iter().filter(|old| parts.iter().all(|part| part.key() != old.key())).collect();
    // If this takes several revisions, an entry must be in its new part before it leaves the old one.
    for part in parts.into_iter().rev() {
        let old = stored.iter().find(|old| old.key() == part.key());
        plan.put(part, old);
    }
    unused.into_iter().for_each(|part| plan.delete(part));

    let mut before: Vec<IpNet> = stored.iter().flat_map(entries).collect();
    before.sort_unstable();
    let missing = |these: &[IpNet], those: &[IpNet]| {
        let missing: Vec<&IpNet> = these.iter().filter(|net| those.binary_search(net).is_err()).collect();
        let names = first_names(missing.iter().take(NAMED_MAX).map(|net| list_file::text(net)), NAMED_MAX);
        (
            missing.len(),
            if names.is_empty() {
                names
            } else {
                format!(" ({names}{})", if missing.len() > NAMED_MAX { ", …" } else { "" })
            },
        )
    };
    let ((added, new), (removed, old)) = (missing(nets, &before), missing(&before, nets));
    let state = match purpose {
        Purpose::Rules => "List".to_owned(),
        Purpose::Block { end } => format!("Blocked{}: list", until(end)),
    };
    plan.say(format!(
        "{state} {name} with {} entries: {added} added{new}, {removed} removed{old}",
        nets.len()
    ));
}

/// The networks of a GlobalNetworkSet.
pub(super) fn entries(set: &AnyResource) -> impl Iterator<Item = IpNet> {
    let nets = if let AnyResource::GlobalNetworkSet(set) = set { &set.spec.nets[..] } else { &[] };
    nets.iter().filter_map(|net| parse_net(net))
}

fn part(list: &str, index: usize, purpose: Purpose, nets: Vec<String>) -> AnyResource {
    let name =
        if slug(list) == list { list.to_owned() } else { format!("{}-{}", slug(list), short_hash(list)) };
    let mut metadata = ObjectMeta::named(format!("list-{name}.{}", index + 1));
    metadata.labels.insert(LIST.to_owned(), list.to_owned());
    if let Purpose::Block { end } = purpose {
        metadata.labels.insert(BLOCK.to_owned(), "true".to_owned());
        metadata.annotations.extend(end.map(|end| (EXPIRES.to_owned(), end.to_string())));
    }
    GlobalNetworkSet { metadata, spec: GlobalNetworkSetSpec { nets } }.into()
}

/// The same in every version, and even for networks whose last bits are all zero.
fn hash(net: &IpNet) -> usize {
    let bits = match net {
        IpNet::V4(net) => u128::from(net.addr().to_bits()),
        IpNet::V6(net) => net.addr().to_bits(),
    };
    let folded = ((bits >> 64) as u64).rotate_left(29) ^ bits as u64;
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize
}
