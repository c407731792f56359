//! The commands, one file each. A command asks a node through the client, and gives its result to the console, which prints it as a
//! view or as data. Only a command that talks with a person, such as the prompt of a trial, looks at the screen itself.
//!
//! `firewall` has the commands that need no manifest. `create`, `apply`, `replace` and `validate` are in `batch`, which handles each
//! resource of the input. `trial` tries a change for a limited time. `cluster` and `endpoint` have sub-commands. `past` reads the objects
//! of an earlier revision.
//!
//! Each change of rules passes the gate in [`crate::write`].

pub(crate) mod advice;
pub(crate) mod batch;
pub(crate) mod blame;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod convert;
pub(crate) mod datastore;
pub(crate) mod delete;
pub(crate) mod describe;
pub(crate) mod diff;
pub(crate) mod edit;
pub(crate) mod endpoint;
pub(crate) mod explain;
pub(crate) mod firewall;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod label;
pub(crate) mod local_node;
pub(crate) mod past;
pub(crate) mod patch;
pub(crate) mod prune;
mod repeat;
pub(crate) mod rollback;
pub(crate) mod sever;
mod stored;
pub(crate) mod test;
pub(crate) mod trace;
pub(crate) mod trial;
pub(crate) mod version;

use appliance_resources::{Kind, Message};

#[cfg(feature = "testing")]
pub use self::{convert::convert_text, datastore::read_export};

use crate::exit::CommandError;
use appliance_planner::suggestion::closest;

/// Finds a kind by one of its aliases, in upper or lower case.
fn kind(word: &str) -> Result<Kind, Message> {
    Kind::from_alias(word).ok_or_else(|| {
        if ["allow", "deny"].contains(&word) {
            return Message::from(format!("{word} is a command; to take its rule back: "))
                .ctl(format!("{word} PORT --remove"));
        }
        let names: Vec<String> = Kind::ALL.iter().map(|kind| kind.singular()).collect();
        let similar =
            closest(word, names.iter().map(String::as_str).chain(Kind::ALL.iter().map(|kind| kind.plural())));
        let hint = similar.map(|similar| format!("; did you mean {similar}?")).unwrap_or_default();
        format!("resource type '{word}' is not supported{hint}").into()
    })
}

/// Splits the arguments into a kind and names.
fn kind_and_names(words: &[String]) -> Result<(&str, &[String]), CommandError> {
    match words {
        [] => Err("must specify a resource kind or --filename".into()),
        [kind, names @ ..] => Ok((kind, names)),
    }
}
