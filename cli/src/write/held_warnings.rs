//! Holds back the warnings about the objects of a command until all of them are written.
//!
//! A node judges each object when it writes it. A later object can remove the reason for a warning, for example the endpoint that
//! follows its policy. So at the end, the node judges all objects again, in a dry run.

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
    texts: Vec<Message>,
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

    /// Passes on what is still true. If the node cannot say it, these are all warnings.
    pub(crate) async fn release(mut self, client: &Client) {
        if self.texts.is_empty() {
            return;
        }
        let is_judged_again =
            self.accepted.len() > 1 && transaction::commit(client, &self.accepted, &DryRunOnly).await.is_ok();
        // The dry run changes nothing, so it does not repeat the warnings about a change, such as a broken test.
        if is_judged_again {
            self.texts.retain(|text| !self.console.is_of_state(&text.to_string()));
        }
        self.console.add(self.texts.into_iter());
    }
}
