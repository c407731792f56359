//! Reads YAML text into trees with line numbers, from the events of the parser.
//!
//! The reader refuses syntax that would silently drop a part of a value. For example, YAML reads `selector: !has(a)` as a tag with an empty
//! value, and an empty selector matches everything.
//!
//! The input comes from clients, so the reader limits the number of values, the depth, and the memory for aliases. The caller limits the
//! size of the text.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::granit_parser::{
    self, ErrorKind, Event, Marker, Parser, ScalarStyle, ScanError, Span, StrInput, StructureStyle, Tag,
};

use super::{
    advice, plain,
    tree::{Node, Tree},
};
use crate::text::{EncodingError, decode, lookalike};

/// Maximum depth of a document. A resource needs ten levels.
pub(super) const DEPTH_MAX: usize = 64;
/// Maximum number of values in a document. This allows sets with several hundred thousand addresses.
pub(super) const NODES_MAX: usize = 1_000_000;
/// The memory for the copies that anchors and aliases need: this many bytes, and some for each byte of the text. Templates need
/// little, but a malicious document could need terabytes.
const COPIED_BYTES_BASE: usize = 8 * 1024 * 1024;
const COPIED_BYTES_PER_BYTE: usize = 10;

/// The prefix of the tags that begin with `!!`.
const STANDARD_TAGS: &str = "tag:yaml.org,2002:";
/// The key whose value supplies further members of a mapping.
const MERGE_KEY: &str = "<<";

/// A syntax error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct YamlError {
    /// The line, from 1; 1 if it is unknown.
    pub line: usize,
    /// The error.
    pub message: String,
    /// Whether a mapping has a key twice, which a JSON parser would accept.
    pub is_duplicate_key: bool,
}

impl YamlError {
    /// An error in this line.
    pub fn new(line: usize, message: impl Into<String>) -> YamlError {
        YamlError { line: line.max(1), message: message.into(), is_duplicate_key: false }
    }
}

impl From<EncodingError> for YamlError {
    fn from(failure: EncodingError) -> YamlError {
        YamlError::new(failure.line, failure.to_string())
    }
}

/// Reads all documents that are not empty. After an error, it continues with the next document if it can find its
/// start.
pub fn documents(text: &str) -> Vec<Result<Node, YamlError>> {
    Reader::new(text, Tags::Standard).documents()
}

/// Like `documents`, for a file that may belong to another program, which has tags of its own. Values with such tags are not reliable.
pub fn documents_with_any_tags(text: &str) -> Vec<Result<Node, YamlError>> {
    Reader::new(text, Tags::Any).documents()
}

/// Reads a text with at most one document.
pub fn document(text: &str) -> Result<Option<Node>, YamlError> {
    let mut all = documents(text).into_iter().collect::<Result<Vec<Node>, YamlError>>()?.into_iter();
    match (all.next(), all.next()) {
        (_, Some(second)) => Err(YamlError::new(second.line, "expected a single document")),
        (first, None) => Ok(first),
    }
}

/// Reads a text with a single document as JSON.
pub fn to_value(text: &str) -> Result<Value, YamlError> {
    Ok(required_document(text)?.to_value())
}

/// Reads a file with a single document into a type. All values are texts, as they were typed. The tree has the lines for later errors.
pub fn deserialize<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Node), YamlError> {
    let text = decode(bytes)?;
    let node = required_document(&text)?;
    let typed = serde_path_to_error::deserialize(node.to_text_value()).map_err(|failure| {
        let (line, message) = (node.line_of(&failure.path().to_string()), failure.inner().to_string());
        // Replace serde's message, because it quotes the value, which can be a secret.
        let cause = match message.rsplit_once(", expected ") {
            Some(("invalid type: null", _)) => "a value is missing",
            Some((_, "a sequence")) => "must be a list",
            Some((_, "a string" | "path string")) => "must be a text",
            Some(_) => "must have fields",
            None => &message,
        };
        let (key, _) = advice::split(text.lines().nth(line.saturating_sub(1)).unwrap_or_default());
        YamlError::new(line, advice::with_key(key, cause.to_owned()))
    })?;
    Ok((typed, node))
}

fn required_document(text: &str) -> Result<Node, YamlError> {
    document(text)?.ok_or_else(|| YamlError::new(1, "the document is empty"))
}

/// The tags that a text may have.
#[derive(Clone, Copy, PartialEq)]
enum Tags {
    Standard,
    Any,
}

struct Reader<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    tags: Tags,
    /// The complete values with an anchor in this document, by the id of the anchor.
    anchors: BTreeMap<usize, Node>,
    /// The number of values in this document so far.
    nodes: usize,
    copied_bytes_left: usize,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, tags: Tags) -> Reader<'a> {
        let text = text.trim_start_matches('\u{feff}');
        let options = granit_parser::options! { emit_comments: false, emit_anchor_events: true, flow_nesting_limit: DEPTH_MAX };
        Reader {
            text,
            parser: Parser::new_from_str_with_options(text, options),
            tags,
            anchors: BTreeMap::new(),
            nodes: 0,
            copied_bytes_left: COPIED_BYTES_BASE + COPIED_BYTES_PER_BYTE * text.len(),
        }
    }

    fn documents(mut self) -> Vec<Result<Node, YamlError>> {
        let mut found = Vec::new();
        loop {
            match self.document() {
                Ok(None) => return found,
                Ok(Some(node)) if node.is_null() => {}
                Ok(Some(node)) => found.push(Ok(node)),
                Err(error) => {
                    found.push(Err(error));
                    if !self.parser.proceed_next_document().unwrap_or(false) {
                        return found;
                    }
                }
            }
        }
    }

    /// The next document. `None` at the end of the text.
    fn document(&mut self) -> Result<Option<Node>, YamlError> {
        (self.anchors, self.nodes) = (BTreeMap::new(), 0);
        loop {
            match self.next()? {
                (Event::StreamEnd, _) => return Ok(None),
                (event, span) if event.is_node() => {
                    let node = self.node(event, span, "", 1)?;
                    // An error before the end of the document belongs to it.
                    self.next()?;
                    return Ok(Some(node));
                }
                _ => {}
            }
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), YamlError> {
        match self.parser.next() {
            Some(next) => next.map_err(|error| self.syntax_error(&error)),
            None => Ok((Event::StreamEnd, Span::empty(Marker::new(0, 1, 0)))),
        }
    }

    /// Reads the value that begins with this event. `key` is the name of its field, for messages.
    fn node(&mut self, event: Event<'a>, span: Span, key: &str, depth: usize) -> Result<Node, YamlError> {
        let line = span.start.line().max(1);
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(YamlError::new(
                line,
                format!("more than {NODES_MAX} values in one document; split it"),
            ));
        }

        let tag = self.check_tag(&event, span, key)?;
        let anchor = event.anchor_id();
        if anchor.is_some() {
            self.check_anchor(&event, span, key)?;
        }

        let tree = match event {
            _ if self.is_omitted(&event, span) => Tree::Empty,
            Event::Scalar(text, style, ..) => scalar(text.into_owned(), style, tag)
                .map_err(|why| YamlError::new(line, advice::with_key(key, why)))?,
            Event::Alias(anchor) => self.alias(anchor, line, depth)?,
            _ if depth > DEPTH_MAX => return Err(too_deep(line)),
            Event::SequenceStart(..) => self.list(key, depth)?,
            Event::MappingStart(style, ..) => self.map(style, key, depth)?,
            _ => return Err(YamlError::new(line, "expected a value")),
        };

        let node = Node { line, tree };
        if let Some(anchor) = anchor {
            self.charge_copy(measure(&node).bytes, line)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    /// Returns the name of a standard tag, and refuses all others.
    fn check_tag(&self, event: &Event<'a>, span: Span, key: &str) -> Result<Option<&'static str>, YamlError> {
        let Some(tag) = event.tag() else { return Ok(None) };
        let allowed: &[&str] = match event {
            Event::SequenceStart(..) => &["seq"],
            Event::MappingStart(..) => &["map"],
            _ => &["str", "int", "float", "bool", "null", "binary", "timestamp", "merge"],
        };
        let name = Tag::suffix_in_namespace(tag, STANDARD_TAGS);
        let known = allowed.iter().copied().find(|allowed| name.as_deref() == Some(allowed));
        if known.is_some() || self.tags == Tags::Any {
            return Ok(known);
        }
        Err(self.misread("a tag", span.tag_start().unwrap_or(span.start), key))
    }

    /// Refuses an anchor that was meant as text: `&&`, or `&word` without a value.
    fn check_anchor(&mut self, event: &Event<'a>, span: Span, key: &str) -> Result<(), YamlError> {
        let (Event::Anchor(_, name), anchor) = self.next()? else { return Ok(()) };
        let is_meant_as_text = self.is_omitted(event, span) || name.starts_with('&');
        if is_meant_as_text && self.tags == Tags::Standard {
            return Err(self.misread("an anchor", anchor.start, key));
        }
        Ok(())
    }

    /// Whether the event is an omitted value, as after `key:`. The parser reports one as a `~` that is not in the text.
    fn is_omitted(&self, event: &Event<'a>, span: Span) -> bool {
        event.scalar() == Some(("~", ScalarStyle::Plain)) && span.slice(self.text) != Some("~")
    }

    fn list(&mut self, key: &str, depth: usize) -> Result<Tree, YamlError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(Tree::List(items)),
                (event, span) => items.push(self.node(event, span, key, depth + 1)?),
            }
        }
    }

    fn map(&mut self, style: StructureStyle, parent: &str, depth: usize) -> Result<Tree, YamlError> {
        let (mut members, mut merged) = (Vec::new(), Vec::new());
        let mut names = BTreeSet::new();
        loop {
            let (event, span) = self.next()?;
            if event == Event::MappingEnd {
                break;
            }

            let key = self.node(event, span, parent, depth + 1)?;
            let name =
                key_name(&key).map_err(|why| YamlError::new(key.line, advice::with_key(parent, why)))?;

            let is_plain = matches!(key.tree, Tree::Plain(_));
            let (event, span) = self.next()?;
            let mut value = Node { line: key.line, ..self.node(event, span, &name, depth + 1)? };
            // A quoted key within braces looks like JSON, in which an unquoted `null` is never meant as a text.
            if style == StructureStyle::Flow && !is_plain && value.is_null() {
                value.tree = Tree::Null;
            }

            if is_plain && name == MERGE_KEY {
                merged.extend(members_to_merge(value)?);
            } else if names.insert(name.clone()) {
                members.push((name, value));
            } else {
                let advice = if depth == 1 && name == "apiVersion" {
                    "; separate two objects by a line ---"
                } else {
                    ""
                };
                let message = format!("duplicate key {name}{advice}");
                return Err(YamlError { line: key.line, message, is_duplicate_key: true });
            }
        }

        // The members of the mapping itself have priority, then those of the first merged one.
        members.extend(merged.into_iter().filter(|(name, _)| names.insert(name.clone())));
        Ok(Tree::Map(members))
    }

    fn alias(&mut self, anchor: usize, line: usize, depth: usize) -> Result<Tree, YamlError> {
        let recursive = || YamlError::new(line, "an alias cannot be a part of the value that it refers to");
        let size = measure(self.anchors.get(&anchor).ok_or_else(recursive)?);
        self.charge_copy(size.bytes, line)?;
        if depth + size.levels > DEPTH_MAX + 1 {
            return Err(too_deep(line));
        }
        Ok(self.anchors[&anchor].tree.clone())
    }

    /// Takes the memory of a copy from the budget for anchors and aliases.
    fn charge_copy(&mut self, bytes: usize, line: usize) -> Result<(), YamlError> {
        let left = self.copied_bytes_left.checked_sub(bytes);
        self.copied_bytes_left = left.ok_or_else(|| YamlError::new(line, "the aliases expand too far"))?;
        Ok(())
    }

    /// The error for a text that was meant as a value, but that YAML reads as `what`: a tag or an anchor.
    fn misread(&self, what: &str, start: Marker, key: &str) -> YamlError {
        let rest = start.byte_offset().and_then(|offset| self.text.get(offset..)).unwrap_or_default();
        let rest = rest.lines().next().unwrap_or_default();
        YamlError::new(start.line(), advice::with_key(key, advice::misread(what, rest)))
    }

    fn syntax_error(&self, failure: &ScanError) -> YamlError {
        let line = failure.marker().line();
        if matches!(failure.kind(), ErrorKind::RecursionLimitExceeded) {
            return too_deep(line);
        }

        // The advice needs the line with the error, and the lines before and after it.
        let offset = failure.marker().byte_offset().unwrap_or_default();
        let (before, rest) = self.text.split_at_checked(offset).unwrap_or_default();
        let (mut earlier, mut later) = (before.rsplit('\n'), rest.split('\n'));
        let own = [earlier.next(), later.next()].map(Option::unwrap_or_default).concat();
        let [previous, next] = [earlier.next(), later.next()].map(Option::unwrap_or_default);
        let (line, message) = advice::explain(failure, [previous, &own, next]);
        YamlError::new(line, message)
    }
}

/// Converts a scalar to the type of its tag. Without a tag, an unquoted value stays as it was typed.
fn scalar(text: String, style: ScalarStyle, tag: Option<&str>) -> Result<Tree, String> {
    let typed = match (tag, style) {
        (None, ScalarStyle::Literal | ScalarStyle::Folded) if text.is_empty() => Some(Tree::Empty),
        (None | Some("merge"), ScalarStyle::Plain) => Some(Tree::Plain(text)),
        (Some("int" | "float"), _) => plain::number(&text).map(Tree::Number),
        (Some("bool"), _) => plain::boolean(&text).map(Tree::Bool),
        (Some("null"), _) => (text.is_empty() || plain::is_null(&text)).then_some(Tree::Null),
        (Some("binary"), _) => {
            let bytes = STANDARD.decode(text.split_whitespace().collect::<String>()).ok();
            bytes.and_then(|bytes| String::from_utf8(bytes).ok()).map(Tree::String)
        }
        _ => Some(Tree::String(text)),
    };
    typed.ok_or_else(|| format!("the value does not have the type of its tag !!{}", tag.unwrap_or_default()))
}

fn key_name(key: &Node) -> Result<String, String> {
    match &key.tree {
        // A no-break space in the indentation becomes a part of the key, and moves the key to another mapping.
        Tree::Plain(name) => lookalike(name).map_or_else(|| Ok(name.clone()), Err),
        Tree::String(name) => Ok(name.clone()),
        Tree::Bool(_) | Tree::Number(_) => Ok(key.to_value().to_string()),
        Tree::Empty | Tree::Null => Err("a key is missing before the colon".to_owned()),
        Tree::List(_) | Tree::Map(_) => Err(advice::TEMPLATE.to_owned()),
    }
}

fn members_to_merge(value: Node) -> Result<Vec<(String, Node)>, YamlError> {
    match value.tree {
        Tree::Map(members) => Ok(members),
        Tree::List(items) => {
            let parts: Result<Vec<_>, _> = items.into_iter().map(members_to_merge).collect();
            Ok(parts?.into_iter().flatten().collect())
        }
        _ if value.is_null() => Ok(Vec::new()),
        _ => Err(YamlError::new(value.line, "the value of << must be a mapping, or a list of mappings")),
    }
}

/// The memory of a value, and the number of collections inside each other.
struct Size {
    bytes: usize,
    levels: usize,
}

impl Size {
    fn add_child(&mut self, child: &Node) {
        let child = measure(child);
        self.bytes += child.bytes;
        self.levels = self.levels.max(child.levels + 1);
    }
}

fn measure(node: &Node) -> Size {
    let mut size = Size { bytes: size_of::<Node>() + node.text().map_or(0, str::len), levels: 0 };
    match &node.tree {
        Tree::List(items) => {
            for item in items {
                size.add_child(item);
            }
        }
        Tree::Map(members) => {
            for (key, value) in members {
                size.bytes += size_of::<String>() + key.len();
                size.add_child(value);
            }
        }
        _ => {}
    }
    size
}

fn too_deep(line: usize) -> YamlError {
    YamlError::new(line, format!("nested deeper than {DEPTH_MAX} levels"))
}
