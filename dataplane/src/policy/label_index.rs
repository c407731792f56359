//! Finds which selectors match which labelled items, and reports every match that starts or ends.
//!
//! Used for rule selectors against everything with addresses (up to 100,000 items), and for policy selectors against
//! the endpoints of this node. An item inherits labels from its parents (profiles); its own labels win, then the
//! first parent.
//!
//! As in Calico, most selectors need a certain label (`Selector::restrictions`). A new selector is tested only on items
//! with that label. A changed item is tested only against selectors that need one of its labels, or none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::compact::CollectMap;
use appliance_resources::{Labels, Restriction, Selector};

/// A match that started or ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change<S, I> {
    pub(crate) selector: S,
    pub(crate) item: I,
    pub(crate) matches: bool,
}

/// All selectors, all items, and their matches.
///
/// * `items[item].matched` holds exactly the selectors that match `items[item].effective`.
/// * `items_by_label` holds every item under each of its effective labels; `selectors_by_label` every selector under
///   the label that it needs.
/// * An item is a child of each of its parents, also of parents that do not exist.
#[derive(Clone, Debug)]
pub(crate) struct LabelIndex<S, I> {
    selectors: BTreeMap<S, (Selector, RequiredLabel)>,
    items: BTreeMap<I, Item<S>>,
    parents: BTreeMap<String, Parent<I>>,
    items_by_label: BTreeMap<Arc<str>, BTreeMap<Arc<str>, BTreeSet<I>>>,
    selectors_by_label: BTreeMap<String, LabelSelectors<S>>,
    selectors_without_label: BTreeSet<S>,
}

#[derive(Clone, Debug)]
struct Item<S> {
    /// `None` if the item inherits no label, so that its own labels are the effective ones.
    own: Option<ItemLabels>,
    parents: Vec<String>,
    effective: ItemLabels,
    matched: BTreeSet<S>,
}

/// The labels of an item, sorted by name. All items share the texts, so this needs a fifth of the memory of a map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ItemLabels(Box<[(Arc<str>, Arc<str>)]>);

#[derive(Clone, Debug)]
struct Parent<I> {
    labels: Labels,
    children: BTreeSet<I>,
}

/// The selectors that need one label.
#[derive(Clone, Debug)]
struct LabelSelectors<S> {
    present: BTreeSet<S>,
    values: BTreeMap<String, BTreeSet<S>>,
}

/// The label that an item needs for a selector to match.
#[derive(Clone, Debug)]
enum RequiredLabel {
    /// The label with one of these values.
    Values(String, Vec<String>),
    /// The label, whatever its value.
    Present(String),
    /// No certain label.
    None,
}

impl<S: Ord + Clone, I: Ord + Clone> Default for LabelIndex<S, I> {
    fn default() -> Self {
        LabelIndex {
            selectors: BTreeMap::new(),
            items: BTreeMap::new(),
            parents: BTreeMap::new(),
            items_by_label: BTreeMap::new(),
            selectors_by_label: BTreeMap::new(),
            selectors_without_label: BTreeSet::new(),
        }
    }
}

impl<S: Ord + Clone, I: Ord + Clone> LabelIndex<S, I> {
    /// Adds or replaces a selector.
    pub(crate) fn set_selector(&mut self, id: S, selector: Selector) -> Vec<Change<S, I>> {
        if self.selectors.get(&id).is_some_and(|(known, _)| *known == selector) {
            return Vec::new();
        }

        let before = self.items_of(&id);
        self.unlink_selector(&id);
        let required_label = required_label(&selector);
        let after: BTreeSet<I> = self
            .candidates(&required_label)
            .into_iter()
            .filter(|item| {
                self.items
                    .get(item)
                    .is_some_and(|item| selector.matches_with(&|name| item.effective.get(name)))
            })
            .collect();
        self.link_selector(&id, selector, required_label);

        let stopped = before.difference(&after).map(|item| (item.clone(), false));
        let started = after.difference(&before).map(|item| (item.clone(), true));
        stopped.chain(started).map(|(item, matches)| self.record(id.clone(), item, matches)).collect()
    }

    /// Removes a selector and ends its matches.
    pub(crate) fn remove_selector(&mut self, id: &S) -> Vec<Change<S, I>> {
        let before = self.items_of(id);
        self.unlink_selector(id);
        before.into_iter().map(|item| self.record(id.clone(), item, false)).collect()
    }

    /// Adds an item, or replaces its labels and parents.
    pub(crate) fn set_item(&mut self, id: I, own: Labels, parents: Vec<String>) -> Vec<Change<S, I>> {
        if self.items.get(&id).is_some_and(|item| {
            item.own().iter().eq(own.iter().map(|(name, value)| (&**name, &**value)))
                && item.parents == parents
        }) {
            return Vec::new();
        }
        let matched = self.unlink_item(&id);
        self.link_item(id, own, parents, matched)
    }

    /// Removes an item and ends its matches.
    pub(crate) fn remove_item(&mut self, id: &I) -> Vec<Change<S, I>> {
        let matched = self.unlink_item(id);
        matched.into_iter().map(|selector| Change { selector, item: id.clone(), matches: false }).collect()
    }

    /// Sets the labels that children inherit from a parent. A parent without labels is the same as no parent.
    pub(crate) fn set_parent(&mut self, name: &str, labels: Labels) -> Vec<Change<S, I>> {
        let parent = self.parents.entry(name.to_owned()).or_default();
        let changed = parent.labels != labels;
        parent.labels = labels;
        let children = if changed { parent.children.clone() } else { BTreeSet::new() };
        self.remove_unused_parent(name);

        let mut changes = Vec::new();
        for child in children {
            // Removed and added again, because its effective labels decide where it is listed.
            let Some(item) = self.items.get(&child) else { continue };
            let own = item.own().to_map();
            let parents = item.parents.clone();

            let matched = self.unlink_item(&child);
            changes.extend(self.link_item(child, own, parents, matched));
        }
        changes
    }

    /// The selectors that match an item.
    pub(crate) fn matched_by(&self, item: &I) -> impl Iterator<Item = &S> {
        self.items.get(item).into_iter().flat_map(|item| item.matched.iter())
    }

    /// The labels of an item, with those that it inherits.
    pub(crate) fn labels(&self, item: &I) -> Option<&ItemLabels> {
        self.items.get(item).map(|item| &item.effective)
    }

    /// Adds an item to every list. `before` has the selectors that have matched it so far.
    fn link_item(
        &mut self,
        id: I,
        own: Labels,
        parents: Vec<String>,
        before: BTreeSet<S>,
    ) -> Vec<Change<S, I>> {
        for parent in &parents {
            self.parents.entry(parent.clone()).or_default().children.insert(id.clone());
        }

        let effective = self.effective(&own, &parents);
        let listed =
            ItemLabels(effective.iter().map(|(name, value)| self.list_item(&id, name, value)).collect());
        let own = (own.len() < effective.len()).then(|| {
            ItemLabels(listed.0.iter().filter(|(name, _)| own.contains_key(&**name)).cloned().collect())
        });

        let after = self.selectors_for(&effective);
        let stopped = before.difference(&after).map(|selector| (selector.clone(), false));
        let started = after.difference(&before).map(|selector| (selector.clone(), true));
        let changes = stopped
            .chain(started)
            .map(|(selector, matches)| Change { selector, item: id.clone(), matches })
            .collect();
        self.items.insert(id, Item { own, parents, effective: listed, matched: after });
        changes
    }

    /// Lists an item under one label. Returns the shared texts of that label.
    fn list_item(&mut self, id: &I, name: &str, value: &str) -> (Arc<str>, Arc<str>) {
        let of_name = self.items_by_label.entry(name.into());
        let name = Arc::clone(of_name.key());

        let of_value = of_name.or_default().entry(value.into());
        let value = Arc::clone(of_value.key());

        of_value.or_default().insert(id.clone());
        (name, value)
    }

    /// Removes an item from every list and returns the selectors that matched it.
    fn unlink_item(&mut self, id: &I) -> BTreeSet<S> {
        let Some(item) = self.items.remove(id) else { return BTreeSet::new() };
        for name in &item.parents {
            if let Some(parent) = self.parents.get_mut(name) {
                parent.children.remove(id);
            }
            self.remove_unused_parent(name);
        }

        for (name, value) in &item.effective.0 {
            let Some(values) = self.items_by_label.get_mut(name) else { continue };
            if let Some(items) = values.get_mut(value) {
                items.remove(id);
                if items.is_empty() {
                    values.remove(value);
                }
            }
            if values.is_empty() {
                self.items_by_label.remove(name);
            }
        }
        item.matched
    }

    /// Removes a parent that has neither children nor labels.
    fn remove_unused_parent(&mut self, name: &str) {
        if self.parents.get(name).is_some_and(|parent| parent.labels.is_empty() && parent.children.is_empty())
        {
            self.parents.remove(name);
        }
    }

    fn effective(&self, own: &Labels, parents: &[String]) -> Labels {
        let mut effective = own.clone();
        for parent in parents.iter().filter_map(|name| self.parents.get(name)) {
            for (name, value) in &parent.labels {
                effective.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        effective
    }

    /// The selectors that match these labels.
    fn selectors_for(&self, labels: &Labels) -> BTreeSet<S> {
        let mut candidates: BTreeSet<&S> = self.selectors_without_label.iter().collect();
        for (name, value) in labels {
            if let Some(at) = self.selectors_by_label.get(name) {
                candidates.extend(&at.present);
                candidates.extend(at.values.get(value).into_iter().flatten());
            }
        }
        candidates
            .into_iter()
            .filter(|id| self.selectors.get(id).is_some_and(|(selector, _)| selector.matches(labels)))
            .cloned()
            .collect()
    }

    /// The items that have the required label.
    fn candidates(&self, required_label: &RequiredLabel) -> BTreeSet<I> {
        let items_with = |name: &String| self.items_by_label.get(name.as_str()).into_iter();
        match required_label {
            RequiredLabel::None => self.items.keys().cloned().collect(),
            RequiredLabel::Present(name) => {
                items_with(name).flat_map(BTreeMap::values).flatten().cloned().collect()
            }
            RequiredLabel::Values(name, values) => items_with(name)
                .flat_map(|known| values.iter().filter_map(|value| known.get(value.as_str())))
                .flatten()
                .cloned()
                .collect(),
        }
    }

    /// The items that a selector matches.
    pub(crate) fn items_of(&self, id: &S) -> BTreeSet<I> {
        let Some((_, required_label)) = self.selectors.get(id) else { return BTreeSet::new() };
        let mut items = self.candidates(required_label);
        items.retain(|item| self.items.get(item).is_some_and(|item| item.matched.contains(id)));
        items
    }

    /// Stores that a match has started or ended, and returns that change.
    fn record(&mut self, selector: S, item: I, matches: bool) -> Change<S, I> {
        if let Some(entry) = self.items.get_mut(&item) {
            if matches {
                entry.matched.insert(selector.clone());
            } else {
                entry.matched.remove(&selector);
            }
        }
        Change { selector, item, matches }
    }

    fn link_selector(&mut self, id: &S, selector: Selector, required_label: RequiredLabel) {
        match &required_label {
            RequiredLabel::None => {
                self.selectors_without_label.insert(id.clone());
            }
            RequiredLabel::Present(name) => {
                self.selectors_by_label.entry(name.clone()).or_default().present.insert(id.clone());
            }
            RequiredLabel::Values(name, values) => {
                let at = self.selectors_by_label.entry(name.clone()).or_default();
                for value in values {
                    at.values.entry(value.clone()).or_default().insert(id.clone());
                }
            }
        }
        self.selectors.insert(id.clone(), (selector, required_label));
    }

    fn unlink_selector(&mut self, id: &S) {
        let Some((_, required_label)) = self.selectors.remove(id) else { return };
        let (RequiredLabel::Present(name) | RequiredLabel::Values(name, _)) = &required_label else {
            self.selectors_without_label.remove(id);
            return;
        };

        let Some(at) = self.selectors_by_label.get_mut(name) else { return };
        at.present.remove(id);
        if let RequiredLabel::Values(_, values) = &required_label {
            for value in values {
                let Some(selectors) = at.values.get_mut(value) else { continue };
                let was_listed = selectors.remove(id);
                if was_listed && selectors.is_empty() {
                    at.values.remove(value);
                }
            }
        }
        if at.present.is_empty() && at.values.is_empty() {
            self.selectors_by_label.remove(name);
        }
    }
}

impl<S> Item<S> {
    fn own(&self) -> &ItemLabels {
        self.own.as_ref().unwrap_or(&self.effective)
    }
}

impl ItemLabels {
    pub(crate) fn to_map(&self) -> Labels {
        self.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect_map()
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    fn get(&self, name: &str) -> Option<&str> {
        let position = self.0.binary_search_by(|(other, _)| (**other).cmp(name)).ok()?;
        Some(&self.0[position].1)
    }
}

impl<I> Default for Parent<I> {
    fn default() -> Self {
        Parent { labels: Labels::new(), children: BTreeSet::new() }
    }
}

impl<S> Default for LabelSelectors<S> {
    fn default() -> Self {
        LabelSelectors { present: BTreeSet::new(), values: BTreeMap::new() }
    }
}

/// The restriction that leaves the fewest candidates: a label with few values, else a label with any value.
fn required_label(selector: &Selector) -> RequiredLabel {
    let restrictions = selector.restrictions();
    let narrowest = restrictions
        .iter()
        .filter_map(|(name, restriction)| match restriction {
            Restriction::OneOf(values) => Some((values.len(), name, values)),
            Restriction::Present | Restriction::Absent => None,
        })
        .min();
    if let Some((_, name, values)) = narrowest {
        return RequiredLabel::Values(name.clone(), values.iter().cloned().collect());
    }

    let present = restrictions.into_iter().find(|(_, restriction)| *restriction == Restriction::Present);
    present.map_or(RequiredLabel::None, |(name, _)| RequiredLabel::Present(name))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Index = LabelIndex<&'static str, u8>;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn printed(changes: Vec<Change<&'static str, u8>>) -> Vec<String> {
        let sign = |matches| if matches { '+' } else { '-' };
        changes
            .iter()
            .map(|change| format!("{}{}:{}", sign(change.matches), change.selector, change.item))
            .collect()
    }

    #[test]
    fn inherited_labels_match_until_the_item_has_its_own() {
        let mut index = Index::default();
        index.set_selector("web", "role == 'web'".parse().unwrap());
        index.set_selector("odd", "role != 'web'".parse().unwrap());
        assert_eq!(printed(index.set_item(1, Labels::new(), vec!["p".to_owned()])), ["+odd:1"]);
        assert_eq!(printed(index.set_parent("p", labels(&[("role", "web")]))), ["-odd:1", "+web:1"]);
        assert_eq!(
            printed(index.set_item(1, labels(&[("role", "web")]), vec![])),
            [""; 0],
            "the same labels, now its own"
        );
        assert_eq!(
            printed(index.set_item(1, labels(&[("role", "db")]), vec!["p".to_owned()])),
            ["-web:1", "+odd:1"]
        );
        assert_eq!(printed(index.remove_item(&1)), ["-odd:1"]);
    }

    #[test]
    fn label_of_the_first_parent_wins() {
        let mut index = Index::default();
        index.set_selector("a", "x == 'a'".parse().unwrap());
        index.set_parent("one", labels(&[("x", "a")]));
        index.set_parent("two", labels(&[("x", "b")]));
        assert_eq!(
            printed(index.set_item(1, Labels::new(), vec!["one".to_owned(), "two".to_owned()])),
            ["+a:1"]
        );
        assert_eq!(
            printed(index.set_item(1, Labels::new(), vec!["two".to_owned(), "one".to_owned()])),
            ["-a:1"]
        );
    }

    const SELECTORS: [&str; 12] = [
        "",
        "a == '0'",
        "a in {'0', '1'}",
        "has(a)",
        "!has(a)",
        "a != '1'",
        "a == '0' && b == '1'",
        "a == '0' || b == '1'",
        "has(a) && a == '2'",
        "a == '0' && a == '1'",
        "b starts with '1' && !has(c)",
        "!(a == '0' || has(c))",
    ];

    /// Names and values by number.
    type Pairs = Vec<(usize, usize)>;

    #[derive(Clone, Debug)]
    enum Step {
        Selector(usize, Option<usize>),
        Item(u8, Option<(Pairs, Vec<usize>)>),
        Parent(usize, Pairs),
    }

    fn some_labels() -> impl Strategy<Value = Pairs> {
        proptest::collection::vec((0usize..3, 0usize..3), 0..3)
    }

    fn step() -> impl Strategy<Value = Step> {
        let parents = proptest::collection::vec(0usize..3, 0..3);
        prop_oneof![
            (0usize..4, proptest::option::of(0..SELECTORS.len()))
                .prop_map(|(id, text)| Step::Selector(id, text)),
            (0u8..5, proptest::option::of((some_labels(), parents)))
                .prop_map(|(id, item)| Step::Item(id, item)),
            (0usize..3, some_labels()).prop_map(|(id, labels)| Step::Parent(id, labels)),
        ]
    }

    fn labels_from(pairs: &[(usize, usize)]) -> Labels {
        pairs.iter().map(|(name, value)| (["a", "b", "c"][*name].to_owned(), value.to_string())).collect()
    }

    proptest! {
        /// After any sequence of changes, the reported matches are those of every selector tested on every item.
        #[test]
        fn reported_matches_equal_a_full_comparison(steps in proptest::collection::vec(step(), 0..60)) {
            let ids = ["s0", "s1", "s2", "s3"];
            let mut index = Index::default();
            let mut reported: BTreeSet<(&str, u8)> = BTreeSet::new();
            let mut selectors: BTreeMap<&str, Selector> = BTreeMap::new();
            let mut items: BTreeMap<u8, (Labels, Vec<String>)> = BTreeMap::new();
            let mut parents: BTreeMap<String, Labels> = BTreeMap::new();
            for step in steps {
                let changes = match step {
                    Step::Selector(id, Some(text)) => {
                        let selector: Selector = SELECTORS[text].parse().unwrap();
                        selectors.insert(ids[id], selector.clone());
                        index.set_selector(ids[id], selector)
                    }
                    Step::Selector(id, None) => {
                        selectors.remove(ids[id]);
                        index.remove_selector(&ids[id])
                    }
                    Step::Item(id, Some((own, item_parents))) => {
                        let item_parents: Vec<String> = item_parents.iter().map(|name| format!("p{name}")).collect();
                        items.insert(id, (labels_from(&own), item_parents.clone()));
                        index.set_item(id, labels_from(&own), item_parents)
                    }
                    Step::Item(id, None) => {
                        items.remove(&id);
                        index.remove_item(&id)
                    }
                    Step::Parent(id, labels) => {
                        parents.insert(format!("p{id}"), labels_from(&labels));
                        index.set_parent(&format!("p{id}"), labels_from(&labels))
                    }
                };
                for Change { selector, item, matches } in changes {
                    let new = if matches { reported.insert((selector, item)) } else { reported.remove(&(selector, item)) };
                    prop_assert!(new, "{selector} and {item} reported twice");
                }
                let mut expected = BTreeSet::new();
                for (id, selector) in &selectors {
                    for (item, (own, item_parents)) in &items {
                        let lookup = |name: &str| {
                            let inherited = || item_parents.iter().find_map(|parent| parents.get(parent)?.get(name));
                            own.get(name).or_else(inherited).map(String::as_str)
                        };
                        if selector.matches_with(&lookup) {
                            expected.insert((*id, *item));
                        }
                    }
                }
                prop_assert_eq!(&reported, &expected);
                for item in items.keys() {
                    let matched = index.matched_by(item).copied().collect::<BTreeSet<_>>();
                    prop_assert_eq!(matched, expected.iter().filter(|(_, id)| id == item).map(|(id, _)| *id).collect());
                }
            }
        }
    }
}
