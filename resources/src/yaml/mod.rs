//! Reads and writes YAML.
//!
//! `reader` builds the trees of `tree` from the events of the parser. A tree has line numbers for messages, and keeps unquoted
//! values as they were typed; `plain` says which type they have if no schema does. `advice` explains syntax errors. The writer
//! produces the format of Calico's tools.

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
