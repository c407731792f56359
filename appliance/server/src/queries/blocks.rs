//! The part of an Exposure that is about blocked addresses: the list of all blocks, and the check of a single address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::blocked_address::{BlockedAddress, owner_of};
use appliance_analysis::diagnosis::{Diagnosis, Inquiry};
use appliance_analysis::evaluator::Changes;
use appliance_analysis::exposure::{self, Block};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_protocol::queries::exposure::{AddressStatus, ExposureFlags};
use appliance_registry::error::ApiError;
use appliance_registry::policy_cache::prepared::now;
use appliance_registry::registry::Registry;
use appliance_registry::spared;
use appliance_registry::write::own_blocks;
use appliance_resources::packet::origin::Origin;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::{Kind, Message, ResourceKey};
use appliance_storage::{Fatal, Key};

use super::audit::last_change;
use super::trace::authors::Authors;
use super::trace::state::with_bans;
use crate::api::Api;
use crate::call::Call;
use crate::{host_facts, queries};

/// Upper limit for the blocks in a response.
const BLOCKS_MAX: usize = 10_000;

/// The first blocks, and the number of the others. Bans come last, so that they do not hide what people have written.
///
/// `changed` are the keys of the objects in which `policy` differs from the store.
pub(super) fn first(
    registry: &Registry,
    policy: &PreparedPolicy,
    changed: &BTreeSet<Key>,
) -> Result<(Vec<Block>, usize), Fatal> {
    let now = now(registry.reader());
    let mut blocks = exposure::blocks(policy, now);
    let bans = registry.bans().in_force(registry.reader(), now, changed, BLOCKS_MAX)?;
    let count = blocks.len() + bans.count;
    for (set, ban) in bans.newest {
        let expires = ban.end.map(|end| end.to_string());
        blocks.push(Block { name: net_text(&ban.net), entries: 1, expires, set, ..Block::default() });
    }
    blocks.truncate(BLOCKS_MAX);
    let more = count - blocks.len();
    Ok((blocks, more))
}

/// Adds who has written each block and why, and whether the open trial changes it.
pub(super) fn add_origins(api: &Api, blocks: &mut [Block]) -> Result<(), ApiError> {
    let on_trial = api.registry.open_trial_changes()?;
    for block in blocks {
        let key = ResourceKey::global(Kind::GlobalNetworkSet, &block.set);
        block.is_on_trial = on_trial.contains_key(&key);
        block.owner = owner_of(&block.set);
        block.change = last_change(api, &key)?;
    }
    Ok(())
}

/// Upper limit for the hosts that are asked for the bans of other programs.
const ASKED_HOSTS_MAX: usize = 256;

/// Finds the blocks that match one address, and what else stops it. `tried` has the changes that are in force without being stored: the
/// open trial and the local rules. `is_current` is whether a leader has confirmed this member's state.
pub(super) async fn of_address(
    api: &Api,
    call: &Call<'_>,
    address: IpAddr,
    flags: ExposureFlags,
    tried: Changes,
    is_current: bool,
) -> Result<AddressStatus, ApiError> {
    // Only a client with the flag `view` gets facts from other hosts. Scripts ask for many addresses, and must not keep the whole fleet
    // busy.
    let own = &api.options.node_name;
    let mut hosts = queries::traffic::members(api)?;
    hosts.retain(|host| host == own || (flags.view && !api.cluster().restricted));

    let inquiry = Inquiry {
        hosts: hosts.iter().take(ASKED_HOSTS_MAX).chain([own]).cloned().collect(),
        clients: [address].into(),
        wants_drops: queries::traffic::authorise(api, call).is_ok(),
        ..Inquiry::default()
    };
    let facts = host_facts::ask(api, inquiry).await;

    let registry = &api.registry;
    let (stored, history, now) =
        (with_bans(registry, vec![address]).await?, registry.history().clone(), now(registry.reader()));
    let is_exempt = spared::never_blocked(registry.reader())?.overlaps(&address.into());
    let mut can_block = None;
    if flags.blocks {
        let blockable = own_blocks::blockable(registry.reader(), &call.client_addresses(None), [address])?;
        can_block = Some(blockable.contains(&address));
    }

    queries::calculate(move |may_continue| {
        let cached = stored.with_changes(tried);
        let mut verdict = BlockedAddress::new(&cached.policy, address, now);
        let mut authors = Authors::new(&history, &cached, may_continue);
        for block in &mut verdict.blocks {
            let key = ResourceKey::global(Kind::GlobalNetworkSet, &block.name);
            block.change = authors.of(&Origin { key, rule: None })?;
        }

        let mut note_parts = Vec::new();
        if is_exempt {
            let note = Message::from("It is in a network of never-block, so no ");
            note_parts.push(note.then("program and no list blocks it."));
        }
        if !is_current {
            note_parts.push("This node cannot reach a leader, so its blocks may be old.".into());
        }
        let notes = note_parts.iter().map(Message::to_string).collect();

        let diagnosis = Diagnosis { policy: &cached.policy, facts: &facts };
        let mut remarks = diagnosis.of_client(address, &hosts);
        remarks.block_gap = diagnosis.gap_of_blocks(address, &verdict);
        Ok(AddressStatus { verdict, notes, can_block, remarks, note_parts })
    })
    .await?
}
