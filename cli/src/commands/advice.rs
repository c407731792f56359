//! Lists for each command the flags that its error messages must not suggest.
//!
//! A message can end with a hint such as "use --now instead". It comes from a node or from shared code, which do not know the command that
//! the user has typed. So `dispatch` gives this list to the console, which drops the hints about flags that the command lacks.

use appliance_resources::message::Flag;

use crate::args::Command;

/// The flags that a hint for this command must not advise.
pub(crate) fn lacking_flags(command: &Command) -> &'static [Flag] {
    match command {
        Command::Allow(_) | Command::Deny(_) | Command::Block(_) | Command::Unblock(_) => &[Flag::Now],
        Command::Undo(_) | Command::Rollback(_) => &[Flag::Local],
        Command::Endpoint(_) | Command::Datastore(_) | Command::Member(_) => {
            &[Flag::Local, Flag::Now, Flag::Confirm]
        }
        Command::Protect(_) | Command::Trace(_) | Command::Services(_) => {
            &[Flag::Local, Flag::Now, Flag::From]
        }
        Command::Import(_) => &[Flag::Local, Flag::Now, Flag::SshOn],
        _ => &[Flag::Local, Flag::Now],
    }
}
