//! Reads the objects in the manifests that `-f` names, and prints the warnings about them that need no node.
//!
//! All documents are parsed before the first is used. One invalid document is an error for all of them. `files` reads the
//! texts, and `errors` describes what is wrong with them.

mod errors;
mod files;

use std::path::Path;
use std::sync::Arc;

use appliance_planner::text::quoted_words;
use appliance_resources::manifest::{self, Document};
use appliance_resources::rule::overlap::Comparer;
use appliance_resources::{AnyResource, FieldWarning, Message, ResourceKey, no_effect};
use serde_json::Value;

pub(crate) use self::files::read_files;
use crate::args::Input;
use crate::console::Console;
use crate::environment::Environment;
use crate::error::origin::{Origin, Origins};
use crate::exit::CommandError;
use crate::object::{self, NamespaceFlags};
pub(crate) use files::first_unread;

/// One resource of the input, as JSON and decoded.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub(crate) target: ResourceKey,
    /// The object to send: with its namespace, without metadata that only the server can set.
    pub(crate) object: Value,
    pub(crate) resource: AnyResource,
    pub(crate) origin: Origin,
    /// The fields that were written without a value.
    empty_fields: Vec<FieldWarning>,
}

/// Reads the resources in order, and prints the warnings about them. If the input is empty and `--skip-empty` allows it, prints
/// so and returns `None`.
pub(crate) fn read(input: &Input, env: &mut Environment) -> Result<Option<Vec<Manifest>>, CommandError> {
    let manifests = read_without_warnings(input, env)?;
    warn(manifests.as_deref().unwrap_or_default(), &mut env.console);
    Ok(manifests)
}

/// Like `read`, but without the warnings, for a command that uses only the names of the objects.
pub(crate) fn read_without_warnings(
    input: &Input,
    env: &mut Environment,
) -> Result<Option<Vec<Manifest>>, CommandError> {
    let manifests = parse(&read_files(input, env)?, input.namespace.as_deref())?;
    if !manifests.is_empty() {
        return Ok(Some(manifests));
    }
    if input.skip_empty {
        env.console.out("No resources specified\n");
        return Ok(None);
    }
    let path = input.filename.as_deref().unwrap_or(Path::new("-"));
    let place = if path.is_dir() { "directory" } else { "file" };
    Err(format!("no resources specified in {place} {}", path.display()).into())
}

/// Reads the resources in these texts, each with the name of its file.
pub(crate) fn parse(
    files: &[(String, String)],
    namespace: Option<&str>,
) -> Result<Vec<Manifest>, CommandError> {
    let (mut documents, mut errors_found) = (Vec::new(), Vec::new());
    for (file, text) in files {
        match manifest::read(text, file) {
            Ok(found) => documents.extend(found),
            Err(_) if is_rules_file(text) => {
                let command = quoted_words(["sync", file, "--dry-run"]);
                let why = format!(
                    "{file} is a rules file with commands, and no YAML. `sync` applies it. To see what that would change: "
                );
                return Err(Message::from(why).ctl(command).into());
            }
            Err(errors) => errors_found.extend(errors),
        }
    }
    if !errors_found.is_empty() {
        return Err(CommandError::from(errors::describe(&errors_found)));
    }
    let namespaces = NamespaceFlags::without_all(namespace);
    documents.into_iter().map(|document| manifest_of(document, namespaces)).collect()
}

/// Whether the first line that is no comment begins with a command of `sync`.
fn is_rules_file(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    let mut words = first
        .unwrap_or_default()
        .split_whitespace()
        .skip_while(|word| ["sudo", "appliance", "ctl"].contains(word));

    words.next().is_some_and(|word| ["protect", "unprotect", "allow", "deny", "block"].contains(&word))
}

fn manifest_of(document: Document, namespaces: NamespaceFlags) -> Result<Manifest, CommandError> {
    let Document { mut resource, source, node, warnings } = document;
    let kind = resource.kind();
    let namespace =
        namespaces.namespace_of_document(kind, resource.meta().namespace.as_deref()).map_err(|cause| {
            let source = manifest::Source { line: node.line_of("metadata.namespace"), ..source.clone() };
            format!("{cause}\n  {source}: metadata.namespace")
        })?;
    resource.meta_mut().namespace = namespace.clone();
    if resource.meta().name.is_empty() {
        // The defaults derive the name of a WorkloadEndpoint from its spec. Other kinds stay without a name.
        let mut named = resource.clone();
        named.set_defaults();
        resource.meta_mut().name.clone_from(&named.meta().name);
    }
    let target = ResourceKey { kind, namespace, name: resource.meta().name.clone() };
    let object = object::without_server_fields(resource.to_value());
    let origin = Origin { source, target: target.clone(), node: Arc::new(node) };
    Ok(Manifest { target, object, resource, origin, empty_fields: warnings })
}

/// Prints the warnings that follow from the files alone. It also prepares the console, so that the later warnings of a node get their
/// position in the file, and do not repeat these.
pub(crate) fn warn(manifests: &[Manifest], console: &mut Console) {
    let (mut origins, comparer) = (Origins::default(), Comparer::default());
    for Manifest { target, resource, origin, empty_fields, .. } in manifests {
        let earlier = origins.insert(origin.clone());
        if let Some(earlier) = earlier
            && !target.name.is_empty()
        {
            let (earlier, later) = (earlier.file_and_line(""), origin.file_and_line(""));
            console.warn(format!(
                "{target} is twice in the input, and `apply` keeps only the later one ({earlier} and {later})"
            ));
        }
        let useless = no_effect::rules(resource, &comparer);
        console.warnings().ignore(useless.iter().map(|warning| format!("{target}: {warning}")));
        for warning in empty_fields.iter().chain(&useless).chain(&no_effect::settings(resource)) {
            console.warn(origin.warning(warning.in_object(target), &warning.path));
        }
    }
    console.warnings().set_origins(origins);
}
