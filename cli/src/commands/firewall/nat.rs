//! `port-forward` (destination NAT) and `masquerade` (source NAT). This file turns their arguments into a `NatSpec`, for the command line
//! and for a rules file. `past_docker` sends the command, after a question if Docker would drop its connections.

use appliance_resources::command::{CommandSpec, NatSpec, ReplacedSpec};

use super::past_docker;
use super::rule::port_texts;
use super::send::if_given;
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
    let spec = CommandSpec { port_forward, instead_of, ..CommandSpec::default() };
    past_docker::ask_and_run(env, spec, &args.change).await
}

pub(crate) async fn masquerade(
    args: &Masquerade,
    instead_of: Option<ReplacedSpec>,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let masquerade = Some(masquerade_spec(args));

    let spec = CommandSpec { masquerade, instead_of, ..CommandSpec::default() };
    past_docker::ask_and_run(env, spec, &args.change).await
}

pub(super) fn port_forward_spec(args: &PortForward, resolved: &Resolved) -> NatSpec {
    let PortForward { ports, to, address, out_on, masquerade, rule, change: _ } = args;
    NatSpec {
        ports: port_texts(ports, &resolved.ports),
        to: if_given(to),
        address: if_given(address),
        out_on: if_given(out_on),
        masquerade: *masquerade,
        ..spec(rule)
    }
}

pub(super) fn masquerade_spec(args: &Masquerade) -> NatSpec {
    let Masquerade { out_on, source, except, rule, change: _ } = args;
    NatSpec { out_on: if_given(out_on), source: if_given(source), except: if_given(except), ..spec(rule) }
}

/// Converts the flags that both commands have.
fn spec(args: &NatFlags) -> NatSpec {
    let NatFlags { on, from, at, comment, lifetime, remove, docker, instead_of: _ } = args;

    NatSpec {
        from: if_given(from),
        on: if_given(on),
        at: if_given(at),
        comment: comment.clone(),
        for_seconds: lifetime.map(|lifetime| lifetime.as_secs()),
        remove: *remove,
        past_docker: docker.past_docker(),
        ..NatSpec::default()
    }
}
