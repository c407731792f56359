//! `port-forward` and `masquerade`.

use appliance_resources::command::{CommandSpec, NatSpec, ReplacedSpec};

use super::rule::port_texts;
use super::send::{Command, if_given};
use crate::args::nat::{Masquerade, NatFlags, PortForward};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::services::{Resolved, Services};

pub(crate) async fn port_forward(
    args: &PortForward,
    instead_of: Option<ReplacedSpec>,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let resolved = Services::of_this_machine().resolve(&args.ports)?;
    if !args.rule.remove {
        resolved.notes.iter().for_each(|note| env.console.warn(note));
    }

    let port_forward = Some(port_forward_spec(args, &resolved));
    Command::new(env, CommandSpec { port_forward, instead_of, ..CommandSpec::default() })?
        .run(env, &args.change)
        .await
}

pub(crate) async fn masquerade(
    args: &Masquerade,
    instead_of: Option<ReplacedSpec>,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let masquerade = Some(masquerade_spec(args));

    Command::new(env, CommandSpec { masquerade, instead_of, ..CommandSpec::default() })?
        .run(env, &args.change)
        .await
}

pub(super) fn port_forward_spec(args: &PortForward, resolved: &Resolved) -> NatSpec {
    NatSpec {
        ports: port_texts(&args.ports, &resolved.ports),
        to: if_given(&args.to),
        masquerade: args.masquerade,
        ..spec(&args.rule)
    }
}

pub(super) fn masquerade_spec(args: &Masquerade) -> NatSpec {
    NatSpec { out_on: if_given(&args.out_on), ..spec(&args.rule) }
}

fn spec(args: &NatFlags) -> NatSpec {
    NatSpec {
        from: if_given(&args.from),
        on: if_given(&args.on),
        at: if_given(&args.at),
        comment: args.comment.clone(),
        for_seconds: args.lifetime.map(|lifetime| lifetime.as_secs()),
        remove: args.remove,
        ..NatSpec::default()
    }
}
