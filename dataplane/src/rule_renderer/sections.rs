//! Renders a long list of policies section by section. Endpoints share each section that has the same policies for them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::nft::Rule;
use crate::policy::desired::{PolicyList, Rules};
use crate::rule_renderer::cache::{PieceId, Purpose};
use crate::rule_renderer::{Table, names};

/// The long lists of the table under construction.
#[derive(Default)]
pub(super) struct Sections<'a> {
    /// Whole lists and their sections, by the [`digest`] of their policies.
    rendered: HashMap<u32, Vec<Rendered<'a>>>,
    owners: BTreeSet<String>,
}

struct Rendered<'a> {
    purpose: Purpose,
    policies: &'a [Arc<Rules>],
    rules: Vec<Rule>,
}

/// The possible beginnings of the names of the parts.
pub(super) struct Owner<'a> {
    /// With it, the parts keep their names when endpoints come and go.
    pub(super) tier: String,
    /// For a section that begins like one of another list in the tier, but differs from it.
    pub(super) endpoint: &'a str,
}

impl<'a> Table<'a> {
    /// The rules for a list that is not empty. `render` gets the name of the owner, and one section.
    pub(super) fn in_sections(
        &mut self,
        list: &'a PolicyList,
        purpose: &Purpose,
        owner: &Owner<'_>,
        render: impl Fn(&mut Self, &str, &'a [Arc<Rules>]) -> Vec<Rule>,
    ) -> Vec<Rule> {
        self.once(list, list.digest(), purpose, |table| {
            let mut rules = Vec::new();
            for (number, section) in table.options.parts.sections(list, |policy| policy.name_hash).enumerate()
            {
                rules.extend(table.once(section, digest(section), purpose, |table| {
                    let first = Arc::clone(&section[0].key);
                    // Many new policies become the first of their list, which must not rename a section.
                    let shared =
                        if number == 0 { owner.tier.clone() } else { names::section(&owner.tier, &first) };
                    let owner =
                        if table.sections.owners.insert(shared.clone()) { &shared } else { owner.endpoint };
                    let id = PieceId::Section { owner: owner.to_owned(), first, purpose: purpose.clone() };
                    table.cached(id, section, |table| render(table, owner, section))
                }));
            }
            rules
        })
    }

    /// The result of `render`, unless the table has the rules for these policies already.
    fn once(
        &mut self,
        policies: &'a [Arc<Rules>],
        digest: u32,
        purpose: &Purpose,
        render: impl FnOnce(&mut Self) -> Vec<Rule>,
    ) -> Vec<Rule> {
        let is_same = |known: &&Rendered<'_>| {
            known.purpose == *purpose
                && (std::ptr::eq(known.policies, policies) || known.policies == policies)
        };
        if let Some(known) = self.sections.rendered.get(&digest).into_iter().flatten().find(is_same) {
            return known.rules.clone();
        }
        let rules = render(self);
        self.sections.rendered.entry(digest).or_default().push(Rendered {
            purpose: purpose.clone(),
            policies,
            rules: rules.clone(),
        });
        rules
    }
}

/// As [`PolicyList::digest`].
fn digest(policies: &[Arc<Rules>]) -> u32 {
    policies.iter().fold(0, |sum, policy| sum ^ policy.name_hash)
}
