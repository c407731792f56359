//! The tree of a parsed YAML document. Each value has its line number, so that an error in a field can name the line in the file.

use serde_json::{Number, Value};

use super::plain;

/// A value and its line.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The line on which the value begins, from 1. In a mapping, this is the line of the key.
    pub line: usize,
    /// The value.
    pub tree: Tree,
}

/// A YAML value. The keys of a mapping are strings, and there are no duplicates.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the other variants are JSON's own")]
pub enum Tree {
    /// Nothing was written, as after `key:`.
    Empty,
    /// A value without quotes, as it was typed. Its field decides whether `007` is a number or a text.
    Plain(String),
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    /// The tree of a JSON value. All its nodes have this line.
    pub fn from_value(value: Value, line: usize) -> Node {
        let node = |value| Node::from_value(value, line);
        let tree = match value {
            Value::Null => Tree::Null,
            Value::Bool(flag) => Tree::Bool(flag),
            Value::Number(number) => Tree::Number(number),
            Value::String(text) => Tree::String(text),
            Value::Array(items) => Tree::List(items.into_iter().map(node).collect()),
            Value::Object(members) => {
                Tree::Map(members.into_iter().map(|(key, value)| (key, node(value))).collect())
            }
        };
        Node { line, tree }
    }

    /// The value as JSON. Values without quotes have the types of YAML 1.2.
    pub fn to_value(&self) -> Value {
        self.to_value_with(plain::resolve)
    }

    /// The value as JSON. Values without quotes are strings, except for null.
    pub fn to_text_value(&self) -> Value {
        self.to_value_with(|text| if plain::is_null(text) { Value::Null } else { text.into() })
    }

    fn to_value_with(&self, resolve: fn(&str) -> Value) -> Value {
        match &self.tree {
            Tree::Empty | Tree::Null => Value::Null,
            Tree::Plain(text) => resolve(text),
            Tree::Bool(flag) => Value::Bool(*flag),
            Tree::Number(number) => Value::Number(number.clone()),
            Tree::String(text) => Value::String(text.clone()),
            Tree::List(items) => items.iter().map(|item| item.to_value_with(resolve)).collect(),
            Tree::Map(members) => {
                members.iter().map(|(key, node)| (key.clone(), node.to_value_with(resolve))).collect()
            }
        }
    }

    /// Whether the value is null in JSON.
    pub fn is_null(&self) -> bool {
        match &self.tree {
            Tree::Empty | Tree::Null => true,
            Tree::Plain(text) => plain::is_null(text),
            _ => false,
        }
    }

    /// The text of a scalar as it was typed, with or without quotes.
    pub fn text(&self) -> Option<&str> {
        match &self.tree {
            Tree::Plain(text) | Tree::String(text) => Some(text),
            _ => None,
        }
    }

    /// A member of a mapping, by its name in any case.
    pub fn member(&self, name: &str) -> Option<&Node> {
        let Tree::Map(members) = &self.tree else { return None };
        members.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, node)| node)
    }

    /// The line of the value at a JSON path, or of the last value on the path that exists.
    pub fn line_of(&self, path: &str) -> usize {
        let mut node = self;
        let mut rest = path;
        while !rest.is_empty() {
            let Some((next, after)) = node.step(rest) else { break };
            (node, rest) = (next, after);
        }
        node.line
    }

    /// Follows one step of a path: `.name`, `[index]` or `[key]`.
    fn step<'a, 'p>(&'a self, path: &'p str) -> Option<(&'a Node, &'p str)> {
        let Some(bracketed) = path.strip_prefix('[') else {
            let path = path.trim_start_matches('.');
            let end = path.find(['.', '[']).unwrap_or(path.len());
            // An unknown field can have a dot in its name, for example a label with the wrong indentation.
            let whole = || self.member(path).map(|node| (node, ""));
            return self.member(&path[..end]).map(|node| (node, &path[end..])).or_else(whole);
        };
        let (inside, rest) = bracketed.split_once(']')?;
        let node = match &self.tree {
            Tree::List(items) => items.get(inside.parse::<usize>().ok()?),
            _ => self.member(inside),
        };
        node.map(|node| (node, rest))
    }
}
