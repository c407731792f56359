//! Renders a long list of policies section by section. Endpoints share each section that has the same policies for them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::nft::Rule;
use crate::policy::desired::{PolicyList, Rules};
use crate::rule_renderer::Table;
use crate::rule_renderer::cache::{PieceId, Purpose};

/// The long lists of the table under construction.
#[derive(Default)]
pub(super) struct Sections<'a> {
    /// Whole lists and their sections, by their first policy.
    rendered: HashMap<*const Rules, Vec<Rendered<'a>>>,
    owners: BTreeSet<String>,
}

struct Rendered<'a> {
    purpose: Purpose,
    policies: &'a [Arc<Rules>],
    rules: Vec<Rule>,
}

/// The possible beginnings of the names of the parts.
pub(super) struct Owner<'a> {
    /// For the first list of a tier. Its parts keep their names when endpoints come and go.
    pub(super) tier: String,
    /// For the sections in which further lists differ.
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
        self.once(list, purpose, |table| {
            let owner =
                if table.sections.owners.insert(owner.tier.clone()) { &owner.tier } else { owner.endpoint };
            let mut rules = Vec::new();
            for section in table.options.parts.sections(list, |policy| policy.name_hash) {
                let id = PieceId::Section {
                    owner: owner.to_owned(),
                    first: Arc::clone(&section[0].key),
                    purpose: purpose.clone(),
                };
                rules.extend(table.once(section, purpose, |table| {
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
        purpose: &Purpose,
        render: impl FnOnce(&mut Self) -> Vec<Rule>,
    ) -> Vec<Rule> {
        let first = Arc::as_ptr(&policies[0]);
        let is_same = |known: &&Rendered<'_>| {
            known.purpose == *purpose
                && (std::ptr::eq(known.policies, policies) || known.policies == policies)
        };
        if let Some(known) = self.sections.rendered.get(&first).into_iter().flatten().find(is_same) {
            return known.rules.clone();
        }
        let rules = render(self);
        self.sections.rendered.entry(first).or_default().push(Rendered {
            purpose: purpose.clone(),
            policies,
            rules: rules.clone(),
        });
        rules
    }
}
