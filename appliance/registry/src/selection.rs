//! Label and field selectors of list and watch requests.
//!
//! This is the grammar of the Kubernetes API. The selectors in policies are another language: even `!=` differs.

use std::collections::BTreeMap;

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Record};
use serde::Deserialize;

/// The fields of a stored object that selectors read. Others are skipped.
#[derive(Debug, Default, Deserialize)]
struct View {
    #[serde(default)]
    metadata: MetadataView,
    #[serde(default)]
    spec: SpecView,
}

#[derive(Debug, Default, Deserialize)]
struct MetadataView {
    #[serde(default)]
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Default, Deserialize)]
struct SpecView {
    #[serde(default)]
    tier: Option<String>,
}

/// An object is selected if every requirement holds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Selection {
    labels: Vec<LabelRequirement>,
    fields: Vec<FieldRequirement>,
    changed: Option<ChangedObjects>,
}

/// The field by which a client selects the revisions that changed some objects, as in `spec.changes=Tier/default`.
const CHANGES: &str = "spec.changes";

/// The value of the field [`CHANGES`].
#[derive(Clone, Debug, PartialEq)]
pub enum ChangedObjects {
    OfKind(Kind),
    One(ResourceKey),
}

#[derive(Clone, Debug, PartialEq)]
struct LabelRequirement {
    key: String,
    test: LabelTest,
}

/// As in Kubernetes, `NotIn` also selects objects without the label.
#[derive(Clone, Debug, PartialEq)]
enum LabelTest {
    In(Vec<String>),
    NotIn(Vec<String>),
    Present,
    Absent,
}

#[derive(Clone, Debug, PartialEq)]
struct FieldRequirement {
    field: Field,
    /// True for `=` and `==`, false for `!=`.
    equal: bool,
    value: String,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Field {
    Name,
    Namespace,
    Tier,
    Changes,
}

impl Selection {
    /// Parses both query parameters. The error is the message of a 400.
    pub fn parse(kind: Kind, labels: &str, fields: &str) -> Result<Selection, String> {
        let labels = parse_labels(labels)?;
        let (changes, fields): (Vec<_>, _) =
            parse_fields(kind, fields)?.into_iter().partition(|found| found.field == Field::Changes);
        let changed = match changes.as_slice() {
            [] => None,
            [FieldRequirement { equal: true, value, .. }] => Some(ChangedObjects::parse(value)?),
            _ => return Err(format!("the field selector can have {CHANGES} only once, and only with =")),
        };
        Ok(Selection { labels, fields, changed })
    }

    /// The objects that a selected revision must have changed. The other methods ignore this requirement, because the caller finds such
    /// revisions in the index of the history.
    pub fn changed(&self) -> Option<&ChangedObjects> {
        self.changed.as_ref()
    }

    pub fn is_everything(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty()
    }

    /// The only name that can match, if there is one. Then one key is read instead of all.
    pub fn required_name(&self) -> Option<&str> {
        self.required_value(Field::Name)
    }

    pub fn required_namespace(&self) -> Option<&str> {
        self.required_value(Field::Namespace)
    }

    fn required_value(&self, field: Field) -> Option<&str> {
        self.fields.iter().find(|found| found.field == field && found.equal).map(|found| found.value.as_str())
    }

    /// Whether a record is selected.
    pub fn selects(&self, record: &Record) -> bool {
        self.is_everything()
            || record
                .key
                .as_str()
                .and_then(ResourceKey::parse)
                .is_some_and(|key| self.matches(key.namespace.as_deref(), &key.name, &record.value))
    }

    /// Whether a stored object is selected. An invalid value is not.
    pub fn matches(&self, namespace: Option<&str>, name: &str, stored: &[u8]) -> bool {
        if !self.fields.iter().all(|field| field.holds_for_key(namespace, name)) {
            return false;
        }
        let depends_on_key_only =
            self.labels.is_empty() && self.fields.iter().all(|f| f.field != Field::Tier);
        depends_on_key_only
            || serde_json::from_slice::<View>(stored).is_ok_and(|view| self.matches_view(&view))
    }

    fn matches_view(&self, view: &View) -> bool {
        let empty = BTreeMap::new();
        let labels = view.metadata.labels.as_ref().unwrap_or(&empty);
        let tier = view.spec.tier.as_deref().unwrap_or("");
        self.labels.iter().all(|requirement| requirement.holds(labels.get(&requirement.key)))
            && self.fields.iter().filter(|f| f.field == Field::Tier).all(|f| (f.value == tier) == f.equal)
    }
}

impl ChangedObjects {
    fn parse(text: &str) -> Result<ChangedObjects, String> {
        let parts: Vec<&str> = text.split('/').collect();
        let kind = parts.first().and_then(|name| Kind::from_name(name)).filter(|_| !parts.contains(&""));
        match (kind, parts.as_slice()) {
            (Some(kind), [_]) => Ok(ChangedObjects::OfKind(kind)),
            (Some(kind), [_, name]) if !kind.namespaced() => {
                Ok(ChangedObjects::One(ResourceKey::global(kind, *name)))
            }
            (Some(kind), [_, namespace, name]) if kind.namespaced() => {
                Ok(ChangedObjects::One(ResourceKey::namespaced(kind, *namespace, *name)))
            }
            _ => Err(format!(
                "{CHANGES}: {text:?} is neither a kind nor an object; examples are Tier, Tier/default and NetworkPolicy/shop/web"
            )),
        }
    }

    /// The keys of the objects begin with this prefix.
    pub fn prefix(&self) -> Key {
        match self {
            ChangedObjects::OfKind(kind) => ResourceKey::prefix(*kind, None).into(),
            ChangedObjects::One(key) => key.path().into(),
        }
    }

    /// Whether a key with the [`prefix`](Self::prefix) is that of one of the objects.
    pub fn contain(&self, key: &Key) -> bool {
        matches!(self, ChangedObjects::OfKind(_)) || *key == self.prefix()
    }
}

impl FieldRequirement {
    fn holds_for_key(&self, namespace: Option<&str>, name: &str) -> bool {
        match self.field {
            Field::Name => (self.value == name) == self.equal,
            Field::Namespace => (self.value == namespace.unwrap_or("")) == self.equal,
            Field::Tier | Field::Changes => true,
        }
    }
}

impl LabelRequirement {
    fn holds(&self, value: Option<&String>) -> bool {
        let among = |values: &Vec<String>| value.is_some_and(|value| values.iter().any(|v| v == value));
        match &self.test {
            LabelTest::In(values) => among(values),
            LabelTest::NotIn(values) => !among(values),
            LabelTest::Present => value.is_some(),
            LabelTest::Absent => value.is_none(),
        }
    }
}

fn parse_fields(kind: Kind, text: &str) -> Result<Vec<FieldRequirement>, String> {
    text.split(',')
        .map(str::trim)
        .filter(|term| !term.is_empty())
        .map(|term| parse_field(kind, term))
        .collect()
}

fn parse_field(kind: Kind, term: &str) -> Result<FieldRequirement, String> {
    let (name, equal, value) = if let Some((name, value)) = term.split_once("!=") {
        (name, false, value)
    } else if let Some((name, value)) = term.split_once("==").or_else(|| term.split_once('=')) {
        (name, true, value)
    } else {
        return Err(format!(
            "invalid field selector: {term:?}; expected field=value, field==value or field!=value"
        ));
    };
    let field = match name.trim() {
        "metadata.name" => Field::Name,
        "metadata.namespace" => Field::Namespace,
        "spec.tier" if has_tier(kind) => Field::Tier,
        CHANGES if kind == Kind::Revision => Field::Changes,
        other => return Err(format!("field label not supported: {other}")),
    };
    Ok(FieldRequirement { field, equal, value: value.trim().to_owned() })
}

/// Only policies have a tier.
fn has_tier(kind: Kind) -> bool {
    kind.name().ends_with("NetworkPolicy")
}

fn parse_labels(text: &str) -> Result<Vec<LabelRequirement>, String> {
    let mut rest = text.trim();
    let mut requirements = Vec::new();
    while !rest.is_empty() {
        let (requirement, after) =
            parse_label(rest).map_err(|why| format!("unable to parse requirement: {why}"))?;
        requirements.push(requirement);
        rest = match after.trim_start().strip_prefix(',') {
            Some(next) if next.trim().is_empty() => {
                return Err("unable to parse requirement: nothing follows the last ','".to_owned());
            }
            Some(next) => next.trim_start(),
            None if after.trim().is_empty() => "",
            None => return Err(format!("unable to parse requirement: found {after:?}, expected ','")),
        };
    }
    Ok(requirements)
}

/// Parses one requirement at the start of `text` and returns the rest.
fn parse_label(text: &str) -> Result<(LabelRequirement, &str), String> {
    if let Some(rest) = text.strip_prefix('!') {
        let (key, rest) = parse_key(rest.trim_start())?;
        return Ok((LabelRequirement { key, test: LabelTest::Absent }, rest));
    }
    let (key, rest) = parse_key(text)?;
    let rest = rest.trim_start();
    let (test, rest) = if let Some(rest) = rest.strip_prefix("!=") {
        let (value, rest) = parse_value(rest)?;
        (LabelTest::NotIn(vec![value]), rest)
    } else if let Some(rest) = rest.strip_prefix("==").or_else(|| rest.strip_prefix('=')) {
        let (value, rest) = parse_value(rest)?;
        (LabelTest::In(vec![value]), rest)
    } else if let Some(rest) = after_keyword(rest, "notin") {
        let (values, rest) = parse_values(rest)?;
        (LabelTest::NotIn(values), rest)
    } else if let Some(rest) = after_keyword(rest, "in") {
        let (values, rest) = parse_values(rest)?;
        (LabelTest::In(values), rest)
    } else {
        (LabelTest::Present, rest)
    };
    Ok((LabelRequirement { key, test }, rest))
}

/// The text after a keyword, if it starts with that keyword.
fn after_keyword<'t>(text: &'t str, word: &str) -> Option<&'t str> {
    let rest = text.strip_prefix(word)?;
    rest.starts_with(|c: char| c == '(' || c.is_whitespace()).then_some(rest)
}

/// Kubernetes limits the prefix of a label key, and the name after it.
const LABEL_PREFIX_BYTES_MAX: usize = 253;
const LABEL_NAME_BYTES_MAX: usize = 63;

/// Whether a text has the form of a label key: a name with an optional prefix.
pub(crate) fn is_label_key(key: &str) -> bool {
    let name = key.rsplit_once('/').map_or(key, |(_, name)| name);
    is_label_name(name) && key.len() <= LABEL_PREFIX_BYTES_MAX + 1 + LABEL_NAME_BYTES_MAX
}

fn parse_key(text: &str) -> Result<(String, &str), String> {
    let (key, rest) = token(text);
    if !is_label_key(key) {
        return Err(format!("{key:?} is not a label key in {text:?}"));
    }
    Ok((key.to_owned(), rest))
}

fn parse_value(text: &str) -> Result<(String, &str), String> {
    let (value, rest) = token(text.trim_start());
    if !(value.is_empty() || is_label_name(value)) {
        return Err(format!("{value:?} is not a label value"));
    }
    Ok((value.to_owned(), rest))
}

/// `(a, b, c)`. As in Kubernetes, an empty item is the empty value.
fn parse_values(text: &str) -> Result<(Vec<String>, &str), String> {
    let missing = || format!("expected '(' and ')' around the values in {text:?}");
    let inside = text.trim_start().strip_prefix('(').ok_or_else(missing)?;
    let (inside, rest) = inside.split_once(')').ok_or_else(missing)?;
    let each = |item: &str| {
        let (value, left) = parse_value(item)?;
        if left.trim().is_empty() { Ok(value) } else { Err(format!("{item:?} is not a label value")) }
    };
    Ok((inside.split(',').map(each).collect::<Result<_, String>>()?, rest))
}

/// Splits before the first character that cannot be part of a key or value.
fn token(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| c.is_whitespace() || "=!,()".contains(c)).unwrap_or(text.len());
    text.split_at(end)
}

fn is_label_name(text: &str) -> bool {
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    text.len() <= LABEL_NAME_BYTES_MAX
        && edge(text.chars().next())
        && edge(text.chars().next_back())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &[u8] = br#"{"metadata":{"name":"p","labels":{"app":"web","q":"a\"b","projectcalico.org/tier":"ops"}},"spec":{"tier":"ops"}}"#;

    fn check(labels: &str, fields: &str) -> Result<bool, String> {
        let selection = Selection::parse(Kind::GlobalNetworkPolicy, labels, fields)?;
        Ok(selection.matches(None, "p", STORED))
    }

    #[test]
    fn label_selectors_follow_kubernetes() {
        for (selector, expected) in [
            ("", true),
            ("app=web", true),
            ("app==web", true),
            ("app = web", true),
            ("app!=web", false),
            ("colour!=red", true),
            ("app", true),
            ("!app", false),
            ("! colour", true),
            ("app in (db, web)", true),
            ("app in (db)", false),
            ("app notin (db)", true),
            ("colour notin (red)", true),
            ("colour in (red)", false),
            ("colour=", false),
            ("app=web,projectcalico.org/tier in (default,ops)", true),
            ("app=web , colour", false),
            ("in in (x)", false),
        ] {
            assert_eq!(check(selector, ""), Ok(expected), "{selector}");
        }
    }

    #[test]
    fn malformed_selectors_are_refused() {
        for selector in
            ["app=web,", "app web", "app in web", "app in (a", "=x", "-a", "a=b c", "app=we/b", ",a"]
        {
            let error = check(selector, "").unwrap_err();
            assert!(error.starts_with("unable to parse requirement: "), "{selector}: {error}");
        }
    }

    #[test]
    fn field_selectors_support_name_namespace_and_tier() {
        for (selector, expected) in [
            ("metadata.name=p", Ok(true)),
            ("metadata.name==q", Ok(false)),
            ("metadata.name!=q", Ok(true)),
            ("metadata.namespace=", Ok(true)),
            ("metadata.namespace=n", Ok(false)),
            ("spec.tier=ops,metadata.name=p", Ok(true)),
            ("spec.tier!=ops", Ok(false)),
            ("spec.order=1", Err("field label not supported: spec.order".to_owned())),
        ] {
            assert_eq!(check("", selector), expected, "{selector}");
        }
        let endpoint = Selection::parse(Kind::HostEndpoint, "", "spec.tier=ops");
        assert_eq!(endpoint, Err("field label not supported: spec.tier".to_owned()));
    }

    #[test]
    fn selector_for_one_name_is_recognised() {
        let one = Selection::parse(Kind::Tier, "", "metadata.name=x").unwrap();
        assert_eq!(one.required_name(), Some("x"));
        let other = Selection::parse(Kind::Tier, "", "metadata.name!=x").unwrap();
        assert_eq!(other.required_name(), None);
    }
}
