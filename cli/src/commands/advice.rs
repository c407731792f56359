//! A node, and the code that several commands share, do not know which command the user has typed. Their advice can therefore name a flag
//! that this command lacks. This file says what the console prints instead of such advice.

use crate::args::Command;
use crate::console::Replacement;

const LOCAL: [Replacement; 2] = [
    (". For this host alone, allow, deny and block take --local --for 2h", ""),
    (". For its own host, root can use `allow`, `deny` and `block` with --local --for 2h", ""),
];

const NOW: Replacement = (", or use undo and rollback without --now", "");

const CONFIRM: Replacement =
    ("add --confirm 60s to the command", "make the change with `apply --confirm 60s`");

const FROM: [Replacement; 2] = [
    ("write --from ", "a client belongs into a rule: appliance ctl allow PORT --from "),
    ("write it like this: 5432/tcp --from 10.0.0.0/24 --to db1", "write a port such as 5432/tcp"),
];

const SSH_ON: Replacement =
    ("Give --ssh-on `any`, or one of its interfaces", "Admit SSH at one of its interfaces");

/// The replacements for the flags that a command lacks.
pub(super) fn replacements(command: &Command) -> Vec<Replacement> {
    let mut all = Vec::new();
    if !matches!(command, Command::Allow(_) | Command::Deny(_) | Command::Block(_) | Command::Unblock(_)) {
        all.extend(LOCAL);
    }
    if !matches!(command, Command::Undo(_) | Command::Rollback(_)) {
        all.push(NOW);
    }

    match command {
        Command::Endpoint(_) | Command::Datastore(_) | Command::Member(_) => all.push(CONFIRM),
        Command::Protect(_) | Command::Trace(_) | Command::Services(_) => all.extend(FROM),
        Command::Import(_) => all.push(SSH_ON),
        _ => {}
    }
    all
}
