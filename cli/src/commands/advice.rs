//! A node, and the code that several commands share, do not know which command the user has typed. Their hints can therefore name a flag
//! that this command lacks, and the console leaves those out.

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
