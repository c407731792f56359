//! Reads and writes YAML.
//!
//! `reader` turns the events of the parser into a `tree`, which has line numbers for messages, and keeps unquoted values as they were
//! typed. `plain` says which type such a value has if no schema decides that. `advice` explains syntax errors. `write` produces the format
//! of Calico's tools, and `scalar` chooses the quotes for it.

mod advice;
mod plain;
mod reader;
mod scalar;
mod tree;
mod write;

pub use self::{
    plain::{boolean, number},
    reader::{YamlError, deserialize, document, documents, documents_with_any_tags, to_value},
    tree::{Node, Tree},
    write::write,
};

#[cfg(test)]
mod tests;
