//! Renders a long list of policies section by section. Endpoints share each section that has the same policies for them.
//!
//! * A *list* has the policies of one tier for one endpoint, in order. It is stored in *chunks*, which lists share in memory.
//! * A *section* is some consecutive chunks. A *run* is consecutive policies that are in the same number of lists.
//! * A *piece* is what is rendered and cached as one: a long run, or what lies between the long runs of a section.
//! * A *part* is a chain with some policies of a piece (`index`). Its *owner* is the beginning of its name.
//!
//! ```text
//!  list of web1:  [a b c][d e]  [f g h][w]     brackets are chunks
//!  list of db1:   [a b c][d e]  [f g h][x]
//!                 section 1     section 2: the long run f g h is a shared piece, and w and x are pieces of their own
//! ```
//!
//! There are three caches. The two in `Sections` last for one table, and let endpoints share rules. `TableBuilder::cached` keeps a piece
//! from one table to the next.
//!
//! Endpoints with different labels have different lists. If two lists have a section that begins at the same place but has other
//! policies, the second is a *variant* of the first. A changed policy makes each variant that contains it render again.
//!
//! To keep that work small, a long run of policies that are in the same number of lists is rendered apart from the rest of its section.
//! For example, 300 policies for all endpoints are then rendered once, although each endpoint has a policy of its own after them.
//! Variants that still differ share their equal parts.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use crate::nft::Rule;
use crate::policy::desired::{PolicyList, Rules};
use crate::policy::policy_list::Chunk;
use crate::rule_renderer::cache::PieceId;
use crate::rule_renderer::index::{ListUse, PartNames};
use crate::rule_renderer::{TableBuilder, names};

/// A run is long if it has at least a third of its section. Each separated run costs a packet up to two more lookups.
const LONG_RUN_DIVISOR: usize = 3;

/// The long lists of the table under construction.
#[derive(Default)]
pub(super) struct Sections {
    /// The rendered lists and sections, by their chunks. This lookup is fast, because shared chunks are compared by their addresses.
    by_chunks: Rendered<Chunk>,
    /// The rendered sections and separated runs, by their policies.
    by_policies: Rendered<Rules>,
    /// The names that a section has taken. A later section with the same name is a variant.
    owners: BTreeSet<String>,
}

impl Sections {
    /// Takes this name for a section. Returns false if another section has taken it.
    fn claim(&mut self, name: &str) -> bool {
        self.owners.insert(name.to_owned())
    }
}

/// The rules for a sequence of chunks or policies, in each use.
type Rendered<T> = HashMap<Vec<Arc<T>>, BTreeMap<ListUse, Vec<Rule>>>;

/// The two prefixes that the names of the parts can have.
pub(super) struct Owner<'a> {
    /// The usual prefix. It names the tier and not the endpoint, so the parts keep their names when endpoints come and go.
    pub(super) tier: String,
    /// The prefix for a variant, because the first section has taken the usual one.
    pub(super) endpoint: &'a str,
}

impl TableBuilder<'_> {
    /// The rules for a list that is not empty. `render_piece` gets the names for the parts, and the policies of one piece.
    pub(super) fn in_sections(
        &mut self,
        list: &PolicyList,
        list_use: &ListUse,
        owner: &Owner<'_>,
        render_piece: impl Fn(&mut Self, PartNames<'_>, &[Arc<Rules>]) -> Vec<Rule>,
    ) -> Vec<Rule> {
        let long = LongList { list, list_use, owner, render_piece: &render_piece };
        self.once(
            |all| &mut all.by_chunks,
            list.chunks(),
            list_use,
            |table, chunks| long.whole(table, chunks),
        )
    }

    /// The result of `on_miss`, unless the cache that `rendered` selects has the rules for these entries already.
    fn once<T: Hash + Eq>(
        &mut self,
        rendered: fn(&mut Sections) -> &mut Rendered<T>,
        entries: &[Arc<T>],
        list_use: &ListUse,
        on_miss: impl FnOnce(&mut Self, &[Arc<T>]) -> Vec<Rule>,
    ) -> Vec<Rule> {
        if let Some(known) = rendered(&mut self.sections).get(entries).and_then(|rules| rules.get(list_use)) {
            return known.clone();
        }
        let rules = on_miss(self, entries);
        rendered(&mut self.sections)
            .entry(entries.to_vec())
            .or_default()
            .insert(list_use.clone(), rules.clone());
        rules
    }
}

/// The arguments of [`TableBuilder::in_sections`].
struct LongList<'a, 't> {
    list: &'a PolicyList,
    list_use: &'a ListUse,
    owner: &'a Owner<'a>,
    render_piece: &'a RenderPiece<'a, 't>,
}

type RenderPiece<'a, 't> = dyn Fn(&mut TableBuilder<'t>, PartNames<'_>, &[Arc<Rules>]) -> Vec<Rule> + 'a;

impl<'t> LongList<'_, 't> {
    /// Renders the whole list. It finds the sections from the chunks alone, so it need not read the policies of a section that another
    /// list has too.
    fn whole(&self, table: &mut TableBuilder<'t>, chunks: &[Arc<Chunk>]) -> Vec<Rule> {
        let sizes = table.options.parts;
        let render_chunks = |table: &mut TableBuilder<'t>, chunks: &[Arc<Chunk>]| self.chunks(table, chunks);
        sizes
            .sections(chunks, |chunk| chunk.policies().len(), |chunk| chunk.policies()[0].name_hash)
            .flat_map(|chunks| table.once(|all| &mut all.by_chunks, chunks, self.list_use, render_chunks))
            .collect()
    }

    /// Renders the chunks of one section. With the small sizes of tests, they can be several sections.
    fn chunks(&self, table: &mut TableBuilder<'t>, chunks: &[Arc<Chunk>]) -> Vec<Rule> {
        let policies = Vec::from_iter(chunks.iter().flat_map(|chunk| chunk.policies()).cloned());
        let sections = table.options.parts.sections(&policies, |_| 1, |policy| policy.name_hash);
        sections.flat_map(|section| self.section(table, section)).collect()
    }

    /// Renders one section, piece by piece. The first section that renders a piece takes the name for all its pieces, and later
    /// sections with that name are variants.
    fn section(&self, table: &mut TableBuilder<'t>, section: &[Arc<Rules>]) -> Vec<Rule> {
        let LongList { list, list_use, owner, render_piece } = *self;

        // A new policy often becomes the first of its list. So the name of the first section does not depend on its first policy.
        let is_first = list.iter().next() == section.first();
        let name = if is_first { owner.tier.clone() } else { names::section(&owner.tier, &section[0].key) };

        // The section claims its name only when it meets a piece that this table lacks.
        let mut owns_name = false;
        let mut add_piece = |table: &mut TableBuilder<'t>, piece: &[Arc<Rules>]| {
            if !owns_name {
                owns_name = table.sections.claim(&name);
            }
            let names = match owns_name {
                true => PartNames::of(&name),
                false => PartNames { owner: owner.endpoint, shared: Some((&owner.tier, list_use)) },
            };
            let first = Arc::clone(&piece[0].key);
            let id = PieceId::Section { owner: names.owner.to_owned(), first, list_use: list_use.clone() };
            table.cached(id, piece, |table| render_piece(table, names, piece))
        };

        separated(section, &table.structure.lists_by_selector)
            .into_iter()
            .flat_map(|piece| table.once(|all| &mut all.by_policies, piece, list_use, &mut add_piece))
            .collect()
    }
}

/// Splits a section before and after each long run of policies that are in the same number of `lists`.
fn separated<'a>(section: &'a [Arc<Rules>], lists: &BTreeMap<u32, usize>) -> Vec<&'a [Arc<Rules>]> {
    let runs = section.chunk_by(|one, next| {
        one.selector_hash == next.selector_hash
            || lists.get(&one.selector_hash) == lists.get(&next.selector_hash)
    });

    // The short runs since the last long one reach from `start` to `end`.
    let mut pieces = Vec::new();
    let (mut start, mut end) = (0, 0);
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
