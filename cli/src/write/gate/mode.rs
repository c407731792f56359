//! The decision of the gate, as a pure function: whether a write is made at once, becomes a trial, needs the operator's consent, or is
//! refused.
//!
//! The warning about a risk does not depend on this decision: the check that finds the risk prints it.

use std::collections::BTreeSet;

use appliance_protocol::queries::login_check::Risk;
use appliance_resources::command::{CommandWarning, WarningReason};

use crate::client::Client;
use crate::environment::Environment;

/// The commands, as far as they differ for this decision. `narrows_ssh` is whether the change restricts the access to SSH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// A command such as `deny`, or a write in YAML.
    Ordinary,
    /// A command with `--local`, for which there are no trials.
    Local,
    /// `protect` and `import`, which close all ports that they do not name.
    Protect {
        narrows_ssh: bool,
    },
    Sync {
        narrows_ssh: bool,
    },
    /// `undo` and `rollback`.
    Restore,
    /// An `undo` at a terminal, for which the node has found no reason for a trial.
    HarmlessUndo,
    /// Any change in the web page.
    Page,
}

/// Where the command runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Session {
    /// The command runs in an SSH session on the host of its node.
    is_ssh_on_host: bool,
    /// A person reads the output and can answer a question.
    pub(crate) is_terminal: bool,
    /// A person at a terminal runs the command in an SSH session. On the command line, only then does a risk start a trial: a script would
    /// not know that it must confirm its change, and an operator at the console needs no SSH.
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
pub(super) enum WriteMode {
    Direct,
    Trial(TrialCause),
    /// No trial is possible, so the operator must agree.
    Ask,
    Refuse,
}

/// Why a change is a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrialCause {
    /// The command line has `--confirm`.
    Requested,
    /// The trial belongs to this kind of command. Scripts get it too.
    Usual,
    /// The change can lock the operator out. The user does not expect this trial, so the command announces it.
    Risk,
}

/// Chooses the mode of a write. The first matching case decides.
pub(super) fn write_mode(risk: &Risk, kind: WriteKind, session: Session, choice: Choice) -> WriteMode {
    if choice.confirm {
        return WriteMode::Trial(TrialCause::Requested);
    }
    if choice.is_dry_run || choice.now {
        return WriteMode::Direct;
    }

    match (kind, risk) {
        (WriteKind::Restore | WriteKind::Protect { narrows_ssh: true }, _) => {
            WriteMode::Trial(TrialCause::Usual)
        }
        (WriteKind::Protect { .. }, _) if session.is_ssh_on_host => WriteMode::Trial(TrialCause::Usual),
        (WriteKind::Sync { narrows_ssh: true }, _) => WriteMode::Refuse,
        (WriteKind::Local, _) if session.is_terminal && session.is_endangered_by(risk) => WriteMode::Ask,
        (WriteKind::Local, _) | (_, Risk::None) => WriteMode::Direct,
        (WriteKind::HarmlessUndo, _) => WriteMode::Trial(TrialCause::Usual),
        (WriteKind::Page, _) => WriteMode::Trial(TrialCause::Risk),
        _ if session.is_endangered_by(risk) => WriteMode::Trial(TrialCause::Risk),
        _ => WriteMode::Direct,
    }
}

/// Whether a change with this risk is a trial in the web page. The page runs `ctl` for the write, which then passes the gate itself.
pub(crate) fn page_needs_trial(risk: &Risk) -> bool {
    write_mode(risk, WriteKind::Page, Session::default(), Choice::default()) != WriteMode::Direct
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
            ..Session::without_node(env, client.has_session())
        }
    }

    pub(super) fn without_node(env: &Environment, has_ssh_session: bool) -> Session {
        let has_terminal = env.interactive && env.console.terminal;

        Session {
            is_ssh_on_host: has_ssh_session,
            is_terminal: has_terminal && !env.console.is_json(),
            is_ssh_terminal: has_terminal && has_ssh_session,
        }
    }

    /// Whether this risk can lock out a person who could prevent that.
    pub(super) fn is_endangered_by(self, risk: &Risk) -> bool {
        self.is_ssh_terminal && matches!(risk, Risk::CutsOffOperator { .. } | Risk::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::WriteKind::{HarmlessUndo, Local, Ordinary, Page, Protect, Restore, Sync};
    use super::WriteMode::{Ask, Direct, Refuse};
    use super::*;

    const REQUESTED: WriteMode = WriteMode::Trial(TrialCause::Requested);
    const USUAL: WriteMode = WriteMode::Trial(TrialCause::Usual);
    const FOR_RISK: WriteMode = WriteMode::Trial(TrialCause::Risk);

    const NO_SSH: Session = Session { is_ssh_on_host: false, is_terminal: false, is_ssh_terminal: false };
    const CONSOLE: Session = Session { is_terminal: true, ..NO_SSH };
    const SCRIPT: Session = Session { is_ssh_on_host: true, ..NO_SSH };
    const TERMINAL: Session = Session { is_ssh_on_host: true, is_terminal: true, is_ssh_terminal: true };
    /// A terminal over SSH on a machine that reaches the cluster with a kubeconfig.
    const BASTION: Session = Session { is_ssh_on_host: false, ..TERMINAL };
    const ALL: &[Session] = &[NO_SSH, CONSOLE, SCRIPT, TERMINAL, BASTION];

    /// The modes are those for no risk, a cut-off operator, narrowed SSH and an unknown result.
    const TABLE: &[(WriteKind, &[Session], [WriteMode; 4])] = &[
        (Ordinary, &[NO_SSH, CONSOLE, SCRIPT], [Direct; 4]),
        (Ordinary, &[TERMINAL, BASTION], [Direct, FOR_RISK, Direct, FOR_RISK]),
        (Local, &[NO_SSH, CONSOLE, SCRIPT], [Direct; 4]),
        (Local, &[TERMINAL, BASTION], [Direct, Ask, Direct, Ask]),
        (Protect { narrows_ssh: true }, ALL, [USUAL; 4]),
        (Protect { narrows_ssh: false }, &[NO_SSH, CONSOLE], [Direct; 4]),
        (Protect { narrows_ssh: false }, &[SCRIPT, TERMINAL], [USUAL; 4]),
        (Protect { narrows_ssh: false }, &[BASTION], [Direct, FOR_RISK, Direct, FOR_RISK]),
        (Sync { narrows_ssh: true }, ALL, [Refuse; 4]),
        (Sync { narrows_ssh: false }, &[NO_SSH, CONSOLE, SCRIPT], [Direct; 4]),
        (Sync { narrows_ssh: false }, &[TERMINAL, BASTION], [Direct, FOR_RISK, Direct, FOR_RISK]),
        (Restore, ALL, [USUAL; 4]),
        (HarmlessUndo, &[CONSOLE, TERMINAL, BASTION], [Direct, USUAL, USUAL, USUAL]),
        (Page, ALL, [Direct, FOR_RISK, FOR_RISK, FOR_RISK]),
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
            check(*kind, sessions, Choice { confirm: true, ..Choice::default() }, [REQUESTED; 4]);
        }
    }
}
