//! Holds back the warnings about the objects of a command until all of them are written.
//!
//! A node checks each object when it writes it, and a later object can make a warning obsolete: a policy selects nothing until its endpoint
//! follows. So at the end, the node checks all objects again in a dry run.

use appliance_resources::Message;

use crate::client::Client;
use crate::client::route::DryRunOnly;
use crate::console::Warnings;
use crate::manifest::Manifest;
use crate::object;
use crate::output::summary::Effect;
use crate::write::change::Change;
use crate::write::transaction;
use crate::write::writer::{WriteError, Written};

pub(crate) struct HeldWarnings {
    console: Warnings,
    /// The warnings that are held back.
    texts: Vec<Message>,
    /// The objects that the node has accepted, for the final dry run.
    accepted: Vec<Change>,
}

impl HeldWarnings {
    pub(crate) fn new(console: Warnings) -> HeldWarnings {
        HeldWarnings { console, texts: Vec::new(), accepted: Vec::new() }
    }

    /// Takes the warnings that arrived with this result.
    pub(crate) fn add(&mut self, manifest: &Manifest, result: &Result<Written, WriteError>) {
        self.texts.extend(self.console.withdraw());
        if matches!(result, Ok(written) if written.effect != Effect::Skipped) {
            let mut object = manifest.object.clone();
            object::take_version(&mut object);
            self.accepted.push(Change::new("apply", manifest.target.clone(), object));
        }
    }

    /// Hands the warnings that still apply back to the console. If the dry run fails, all warnings are passed on.
    pub(crate) async fn release(mut self, client: &Client) {
        if self.texts.is_empty() {
            return;
        }
        let is_judged_again =
            self.accepted.len() > 1 && transaction::commit(client, &self.accepted, &DryRunOnly).await.is_ok();
        // The dry run has repeated the warnings about the stored state that still apply, so drop the held ones. Keep those about the change
        // itself, such as a broken test, which a dry run without an effect does not repeat.
        if is_judged_again {
            self.texts.retain(|text| !self.console.is_of_state(&text.to_string()));
        }
        self.console.add(self.texts.into_iter());
    }
}
