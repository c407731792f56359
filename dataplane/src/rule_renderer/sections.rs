//! Renders a long list of policies section by section. Endpoints share each section that has the same policies for them.
//!
//! A change renders each different section that has its policy. So a long run of policies that are in the same number of lists is
//! separated from the rest of its section. The variants of a section that still differ share their equal parts.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use crate::nft::Rule;
use crate::policy::desired::{PolicyList, Rules};
use crate::policy::policy_list::Chunk;
use crate::rule_renderer::cache::PieceId;
use crate::rule_renderer::index::{ListUse, PartNames};
use crate::rule_renderer::{Table, names};

/// A run is long if it has at least a third of its section. Each separated run costs a packet up to two more lookups.
const LONG_RUN_DIVISOR: usize = 3;

/// The long lists of the table under construction.
#[derive(Default)]
pub(super) struct Sections {
    /// Whole lists and their sections. Shared chunks are compared by their addresses.
    by_chunks: Rendered<Chunk>,
    by_policies: Rendered<Rules>,
    owners: BTreeSet<String>,
}

type Rendered<T> = HashMap<Vec<Arc<T>>, BTreeMap<ListUse, Vec<Rule>>>;

/// The possible beginnings of the names of the parts.
pub(super) struct Owner<'a> {
    /// With it, the parts keep their names when endpoints come and go.
    pub(super) tier: String,
    /// For a section that begins like one of another list in the tier, but differs from it.
    pub(super) endpoint: &'a str,
}

impl Table<'_> {
    /// The rules for a list that is not empty. `render` gets the names for its parts, and one section.
    pub(super) fn in_sections(
        &mut self,
        list: &PolicyList,
        list_use: &ListUse,
        owner: &Owner<'_>,
        render: impl Fn(&mut Self, PartNames<'_>, &[Arc<Rules>]) -> Vec<Rule>,
    ) -> Vec<Rule> {
        let long = LongList { list, list_use, owner, render: &render };
        self.once(
            |all| &mut all.by_chunks,
            list.chunks(),
            list_use,
            |table, chunks| long.whole(table, chunks),
        )
    }

    /// The result of `render`, unless the table has the rules for these entries already.
    fn once<T: Hash + Eq>(
        &mut self,
        rendered: fn(&mut Sections) -> &mut Rendered<T>,
        entries: &[Arc<T>],
        list_use: &ListUse,
        render: impl FnOnce(&mut Self, &[Arc<T>]) -> Vec<Rule>,
    ) -> Vec<Rule> {
        if let Some(known) = rendered(&mut self.sections).get(entries).and_then(|rules| rules.get(list_use)) {
            return known.clone();
        }
        let rules = render(self, entries);
        rendered(&mut self.sections)
            .entry(entries.to_vec())
            .or_default()
            .insert(list_use.clone(), rules.clone());
        rules
    }
}

/// The arguments of [`Table::in_sections`].
struct LongList<'a, 't> {
    list: &'a PolicyList,
    list_use: &'a ListUse,
    owner: &'a Owner<'a>,
    render: &'a RenderSection<'a, 't>,
}

type RenderSection<'a, 't> = dyn Fn(&mut Table<'t>, PartNames<'_>, &[Arc<Rules>]) -> Vec<Rule> + 'a;

impl<'t> LongList<'_, 't> {
    /// Finds the sections by the chunks alone, so the policies of a section that another list has are not read.
    fn whole(&self, table: &mut Table<'t>, chunks: &[Arc<Chunk>]) -> Vec<Rule> {
        let sizes = table.options.parts;
        let render = |table: &mut Table<'t>, chunks: &[Arc<Chunk>]| self.chunks(table, chunks);
        sizes
            .sections(chunks, |chunk| chunk.policies().len(), |chunk| chunk.policies()[0].name_hash)
            .flat_map(|chunks| table.once(|all| &mut all.by_chunks, chunks, self.list_use, render))
            .collect()
    }

    /// These chunks are one section, except with the small sizes of tests.
    fn chunks(&self, table: &mut Table<'t>, chunks: &[Arc<Chunk>]) -> Vec<Rule> {
        let policies = Vec::from_iter(chunks.iter().flat_map(|chunk| chunk.policies()).cloned());
        let sections = table.options.parts.sections(&policies, |_| 1, |policy| policy.name_hash);
        sections.flat_map(|section| self.section(table, section)).collect()
    }

    /// The first section that renders a piece under a name keeps it for all its pieces. Later ones are variants.
    fn section(&self, table: &mut Table<'t>, section: &[Arc<Rules>]) -> Vec<Rule> {
        let LongList { list, list_use, owner, render } = *self;
        // Many new policies become the first of their list, which must not rename a section.
        let is_first = list.iter().next() == section.first();
        let name = if is_first { owner.tier.clone() } else { names::section(&owner.tier, &section[0].key) };
        let mut has_name = false;
        let mut render_piece = |table: &mut Table<'t>, piece: &[Arc<Rules>]| {
            has_name = has_name || table.sections.owners.insert(name.clone());
            let names = match has_name {
                true => PartNames::of(&name),
                false => PartNames { owner: owner.endpoint, shared: Some((&owner.tier, list_use)) },
            };
            let first = Arc::clone(&piece[0].key);
            let id = PieceId::Section { owner: names.owner.to_owned(), first, list_use: list_use.clone() };
            table.cached(id, piece, |table| render(table, names, piece))
        };
        separated(section, &table.structure.lists_by_selector)
            .into_iter()
            .flat_map(|piece| table.once(|all| &mut all.by_policies, piece, list_use, &mut render_piece))
            .collect()
    }
}

/// Splits a section before and after each long run of policies that are in the same number of `lists`.
fn separated<'a>(section: &'a [Arc<Rules>], lists: &BTreeMap<u32, usize>) -> Vec<&'a [Arc<Rules>]> {
    let runs = section.chunk_by(|one, next| {
        one.selector_hash == next.selector_hash
            || lists.get(&one.selector_hash) == lists.get(&next.selector_hash)
    });
    let (mut pieces, mut start, mut end) = (Vec::new(), 0, 0);
    for run in runs {
        if run.len() * LONG_RUN_DIVISOR >= section.len() {
            pieces.extend([&section[start..end], run]);
            start = end + run.len();
        }
        end += run.len();
    }
    pieces.push(&section[start..]);
    pieces.retain(|piece| !piece.is_empty());
    pieces
}
