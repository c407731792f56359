//! Decides whether a write is made at once, becomes a trial, or is refused.
//!
//! The warning about a risk does not depend on this decision: the check that finds the risk prints it.

use std::collections::BTreeSet;

use appliance_protocol::queries::login_check::Risk;
use appliance_resources::command::{CommandWarning, WarningReason};

use crate::client::Client;
use crate::environment::Environment;

/// The commands, as far as they differ for this decision.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WriteKind {
    /// A command such as `deny`, or a write in YAML.
    Ordinary,
    /// A command with `--local`, for which there are no trials.
    Local,
    /// `protect` and `import`, which close all ports that they do not name.
    Protect,
    Sync,
    /// `undo` and `rollback`.
    Restore,
    /// Any change in the web page.
    Page,
}

/// Where the command runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Session {
    /// The command runs in an SSH session on the host of its node.
    is_ssh_on_host: bool,
    /// A person in an SSH session reads the output and can decide. A script would not know that it must confirm its change, and an
    /// operator at the console needs no SSH.
    pub(crate) is_ssh_terminal: bool,
}

/// The flags with which the user has chosen a mode.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Choice {
    pub(crate) is_dry_run: bool,
    pub(crate) now: bool,
    pub(crate) confirm: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteMode {
    Direct,
    /// The trial of `--confirm`.
    RequestedTrial,
    /// The trial that belongs to this kind of command. Scripts get it too.
    UsualTrial,
    /// A trial that the user does not expect, so the command announces it.
    TrialForRisk,
    Refuse,
}

/// The first matching case decides.
pub(crate) fn write_mode(risk: &Risk, kind: WriteKind, session: Session, choice: Choice) -> WriteMode {
    if choice.confirm {
        return WriteMode::RequestedTrial;
    }
    if choice.is_dry_run || choice.now {
        return WriteMode::Direct;
    }

    match (kind, risk) {
        (WriteKind::Restore, _) | (WriteKind::Protect, Risk::NarrowsSsh) => WriteMode::UsualTrial,
        (WriteKind::Protect, _) if session.is_ssh_on_host => WriteMode::UsualTrial,
        (WriteKind::Sync, Risk::NarrowsSsh) => WriteMode::Refuse,
        (WriteKind::Local, _) | (_, Risk::None) => WriteMode::Direct,
        (WriteKind::Page, _) => WriteMode::TrialForRisk,
        (_, Risk::CutsOffOperator { .. } | Risk::Unknown) if session.is_ssh_terminal => {
            WriteMode::TrialForRisk
        }
        _ => WriteMode::Direct,
    }
}

/// The first risk in the warnings of a command that has run as another process.
pub(crate) fn risk_in(warnings: &[CommandWarning]) -> Risk {
    let risk = warnings.iter().find_map(|warning| match warning.reason {
        WarningReason::CutsOffOperator => Some(Risk::CutsOffOperator { other_hosts: BTreeSet::new() }),
        WarningReason::NarrowsSsh => Some(Risk::NarrowsSsh),
        WarningReason::NotChecked => Some(Risk::Unknown),
        _ => None,
    });
    risk.unwrap_or(Risk::None)
}

impl Session {
    pub(crate) fn of(env: &Environment, client: &Client) -> Session {
        Session {
            is_ssh_on_host: client.is_ssh_session(),
            is_ssh_terminal: env.interactive && env.console.terminal && client.has_session(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WriteKind::{Local, Ordinary, Page, Protect, Restore, Sync};
    use super::WriteMode::{Direct, Refuse, RequestedTrial, TrialForRisk, UsualTrial};
    use super::*;

    const NO_SSH: Session = Session { is_ssh_on_host: false, is_ssh_terminal: false };
    const SCRIPT: Session = Session { is_ssh_on_host: true, is_ssh_terminal: false };
    const TERMINAL: Session = Session { is_ssh_on_host: true, is_ssh_terminal: true };
    /// A terminal over SSH on a machine that reaches the cluster with a kubeconfig.
    const BASTION: Session = Session { is_ssh_on_host: false, is_ssh_terminal: true };
    const ALL: &[Session] = &[NO_SSH, SCRIPT, TERMINAL, BASTION];

    /// The modes are those for no risk, a cut-off operator, narrowed SSH and an unknown result.
    const TABLE: &[(WriteKind, &[Session], [WriteMode; 4])] = &[
        (Ordinary, &[NO_SSH, SCRIPT], [Direct; 4]),
        (Ordinary, &[TERMINAL, BASTION], [Direct, TrialForRisk, Direct, TrialForRisk]),
        (Local, ALL, [Direct; 4]),
        (Protect, &[NO_SSH], [Direct, Direct, UsualTrial, Direct]),
        (Protect, &[SCRIPT, TERMINAL], [UsualTrial; 4]),
        (Protect, &[BASTION], [Direct, TrialForRisk, UsualTrial, TrialForRisk]),
        (Sync, &[NO_SSH, SCRIPT], [Direct, Direct, Refuse, Direct]),
        (Sync, &[TERMINAL, BASTION], [Direct, TrialForRisk, Refuse, TrialForRisk]),
        (Restore, ALL, [UsualTrial; 4]),
        (Page, ALL, [Direct, TrialForRisk, TrialForRisk, TrialForRisk]),
    ];

    fn check(kind: WriteKind, sessions: &[Session], choice: Choice, expected: [WriteMode; 4]) {
        let cut_off = Risk::CutsOffOperator { other_hosts: BTreeSet::new() };
        let risks = [&Risk::None, &cut_off, &Risk::NarrowsSsh, &Risk::Unknown];

        for session in sessions {
            let modes = risks.map(|risk| write_mode(risk, kind, *session, choice));
            assert_eq!(modes, expected, "{kind:?}, {session:?}, {choice:?}");
        }
    }

    #[test]
    fn without_flags_the_command_the_session_and_the_risk_decide() {
        for (kind, sessions, expected) in TABLE {
            check(*kind, sessions, Choice::default(), *expected);
        }
    }

    #[test]
    fn flags_decide_whatever_the_risk_is() {
        for (kind, sessions, _) in TABLE {
            check(*kind, sessions, Choice { now: true, ..Choice::default() }, [Direct; 4]);
            check(*kind, sessions, Choice { is_dry_run: true, ..Choice::default() }, [Direct; 4]);
            check(*kind, sessions, Choice { confirm: true, ..Choice::default() }, [RequestedTrial; 4]);
        }
    }
}
