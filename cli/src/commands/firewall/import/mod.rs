//! `import`: takes over the rules of another firewall, such as ufw. The crate `appliance_importer` translates them, and this command sends
//! the result as one `protect` with its rules. It then prints the steps that switch the other firewall off.
//!
//! `system` gives the importer access to this host, `text` prints the result as commands, and `bypassed` handles published ports.
//! `protection` reads what `protect` has closed already.

mod bypassed;
mod protection;
mod system;
mod text;

use std::collections::BTreeSet;
use std::fs;

use appliance_importer::{
    ConvertedNat, Firewall, Host, ShellLine, Switch, convertible_nat, read_file, read_live, translate,
};
use appliance_planner::peers::label;
use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_resources::command::{CommandSpec, ProtectSpec, RuleSpec};
use appliance_resources::host::state::Protection;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::UDP;
use appliance_resources::protection::{IMPORTED, SSH_PORT, Scope, Ssh, endpoint_key};
use appliance_resources::{AnyResource, FailureCause, Kind, Message, Unknown};
use serde_json::json;

use self::system::ThisHost;
use super::send::PendingCommand;
use super::{exposure, protect};
use crate::args::firewall::Import;
use crate::client::Client;
use crate::commands::stored;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::import::{ImportSection, Item};
use crate::views;
use crate::write::gate::WriteKind;

pub(crate) async fn run(args: &Import, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let activity = env.console.progress().begin("reading the other firewall");
    let firewall = match &args.filename {
        Some(path) => read_file(&ThisHost, path),
        None => read_live(&ThisHost).map_err(Message::from),
    };
    drop(activity);

    let firewall = firewall.map_err(|error| error.map_texts(without_control_codes))?;
    if args.filename.is_none() && !firewall.denies() {
        let mut sentence =
            Message::from("No other firewall is in force on this host, so nothing was changed.");
        if !args.steps {
            sentence = sentence.then(" To close its ports: ").ctl("protect");
        }
        say(args, env, &[ImportSection::Sentence(sentence)]);
        return Ok(ExitStatus::Success);
    }
    let client = env.client()?;
    let network =
        (env.offline.network)().map_err(|error| format!("cannot read the network of this host: {error}"))?;
    let (exit, converted) = if args.steps {
        (ExitStatus::Success, imported_nat(env, &client, &firewall, &network).await?)
    } else {
        import(args, env, &client, &firewall, &network).await?
    };
    if matches!(exit, ExitStatus::Success) && !args.commands {
        let steps = next_steps(args, &client, &firewall, &converted, &network).await?;
        say(args, env, &steps);
    }
    Ok(exit)
}

/// Translates the firewall, shows the result, and stores or tries it. Also returns the NAT rules that were converted.
async fn import(
    args: &Import,
    env: &mut Environment,
    client: &Client,
    firewall: &Firewall,
    network: &HostNetwork,
) -> Result<(ExitStatus, Vec<ConvertedNat>), CommandError> {
    // Collect what the translation must know about the hosts.
    let nodes = stored::list(client, Kind::Node).await?;
    let to = match &args.to {
        Some(to) => to.clone(),
        None => stored::this_host(client, "name the hosts with --to")?,
    };
    let hosts = select(&to, &nodes)?;

    let before = exposure::ask(client, ExposureRequest::of_hosts(&hosts)).await?.hosts;
    let services = before.iter().flat_map(|host| &host.exposure.services);
    let udp_ports = services.filter(|service| service.protocol == UDP).map(|service| service.port).collect();
    let plain_protect = ProtectSpec {
        hosts: Some(hosts.clone()),
        ssh_ports: args.ssh_port.clone(),
        ..ProtectSpec::default()
    };
    let ssh_ports = match planned_ssh_ports(env, &plain_protect).await {
        // Root on a restricted host may not plan a change, but may print commands.
        Err(_) if args.commands => found_ssh_ports(client, &plain_protect).await?,
        ports => ports?,
    };

    let protections = protection::of_hosts(client, &hosts).await?;
    let has_other_host = hosts.iter().any(|name| !client.is_local() || client.node() != Some(name));
    let host = Host {
        to,
        network: network.clone(),
        ssh_ports,
        udp_ports: before.iter().all(|host| host.answered).then_some(udp_ports),
        is_whole_cluster: hosts.len() == nodes.len(),
        includes_other_hosts: has_other_host,
        skipped: args.skip.iter().cloned().collect(),
        closed_ports: Vec::new(),
        protection: protections.first().and_then(|(_, protection)| protection.clone()),
    };
    protection::check_same_result(firewall, &host, &protections)
        .map_err(|error| without_control_codes(&error))?;

    // Translate the rules. With `--commands`, only print the result.
    let (mut import, removals) = translate_with_choices(args, env, firewall, host)?;

    if args.to.is_some() {
        import
            .differences
            .push("A host that joins later needs this import again, for the options of protect.".into());
    }
    if args.commands {
        let file = text::rules_file(&import, &hosts)?;
        env.console.out(&file);
        env.console.note_json(|| json!({"file": file}));
        return Ok((ExitStatus::Success, import.nat));
    }
    // Build one `protect` with all rules, and make its dry run.
    let preview = text::preview(&import, &hosts);
    import.batch.allow.extend(removals);

    let mut spec = ProtectSpec { hosts: plain_protect.hosts, with: Some(import.batch), ..import.protect };
    if spec.ssh_ports.is_empty() {
        spec.ssh_ports = plain_protect.ssh_ports;
    }
    let narrows_ssh = spec.ssh_from.is_some() || spec.ssh_ports != args.ssh_port;
    let mut command =
        PendingCommand::new(env, CommandSpec { protect: Some(spec), ..CommandSpec::default() })?;
    let planned = command.preview().await?.clone();
    let is_change = planned.changed == Some(true);
    // A firewall that filters nothing was probably switched off after an earlier import. Importing it would delete the ordered rules of that one.
    if is_change
        && !import.filters_incoming
        && let Some(closed) = before.iter().find(|host| !host.state().is_unprotected())
    {
        return Err(format!(
            "nothing was changed, because these rules leave all ports open that they do not name, and {} is protected. If you mean to open them, unprotect it first",
            closed.name
        ).into());
    }

    // Show the change, ask for consent, and make or try it.
    say(args, env, &preview);
    command.examine(env).await?;
    protect::show_preview(&args.change, args.yes, env, &mut command, &hosts, &planned).await?;

    let narrows_ssh = narrows_ssh && has_other_host;
    let kind = if is_change { WriteKind::Protect { narrows_ssh } } else { WriteKind::Ordinary };
    match command.run_as(env, &args.change, kind, Some(args.now)).await {
        Err(error) if error.cause == FailureCause::TooLargeForTrial => Err(TOO_LARGE.into()),
        result => Ok((result?, import.nat)),
    }
}

/// Lets the user choose which of the bypassed ports to close, and warns of the others. Also returns the removals of the rules
/// with which an earlier import may have opened the chosen ports.
fn translate_with_choices(
    args: &Import,
    env: &mut Environment,
    firewall: &Firewall,
    mut host: Host,
) -> Result<(appliance_importer::Import, Vec<RuleSpec>), CommandError> {
    let activity = env.console.progress().begin("translating its rules");
    let mut import = translate(firewall, &host).map_err(|error| without_control_codes(&error))?;
    drop(activity);

    if env.interactive && !args.yes && !args.commands && !args.change.is_dry_run() {
        host.closed_ports = bypassed::ask(env, &import.bypassed)?;
    }

    let mut removals = Vec::new();
    if !host.closed_ports.is_empty() {
        let closed = translate(firewall, &host).map_err(|error| without_control_codes(&error))?;
        removals.extend(bypassed::removals(&import.batch, &closed.batch));
        import = closed;
    }

    // A protected host has closed these ports already, unless a rule opens them.
    let chosen = host.closed_ports.clone();
    if host.protection.is_some() && !import.bypassed.is_empty() {
        let kept = import.bypassed;
        host.closed_ports.extend(&kept);
        import = translate(firewall, &host).map_err(|error| without_control_codes(&error))?;
        import.differences.extend(kept.iter().map(|port| {
            format!("The published port {port} does not open to the clients that the other firewall denies.")
                .into()
        }));
    }
    for port in &chosen {
        import.differences.push(
            format!("The published port {port} closes to the clients that the other firewall denies.").into(),
        );
    }

    for warning in bypassed::warnings(firewall, &host, &import) {
        env.console.warn(warning);
    }
    Ok((import, removals))
}

/// The refusal of a trial that is too large. The node suggests several smaller trials, but an import cannot be divided.
const TOO_LARGE: &str =
    "nothing was changed, because the import is too large for a trial. Check the result, and add --now";

/// For `--steps`: the NAT rules of the other firewall that the cluster already stores for this host. The others must be saved to files.
async fn imported_nat(
    env: &mut Environment,
    client: &Client,
    firewall: &Firewall,
    network: &HostNetwork,
) -> Result<Vec<ConvertedNat>, CommandError> {
    let status = exposure::ask(client, ExposureRequest::default()).await?;
    let Some(own) = status.hosts.first().filter(|own| !own.exposure.nat.is_empty()) else {
        return Ok(Vec::new());
    };

    let host = Host { to: own.name.clone(), network: network.clone(), ..Host::default() };
    let mut imported = Vec::new();
    for converted in convertible_nat(firewall, &host) {
        let forwards = converted
            .port_forwards
            .iter()
            .map(|rule| CommandSpec { port_forward: Some(rule.clone()), ..CommandSpec::default() });
        let masquerades = converted
            .masquerades
            .iter()
            .map(|rule| CommandSpec { masquerade: Some(rule.clone()), ..CommandSpec::default() });

        let mut is_stored = true;
        for spec in Vec::from_iter(forwards.chain(masquerades)) {
            is_stored &= PendingCommand::new(env, spec)?
                .preview()
                .await
                .is_ok_and(|planned| planned.changed == Some(false));
        }
        if is_stored {
            imported.push(converted);
        }
    }
    Ok(imported)
}

/// The hosts that `--to` names.
fn select(to: &str, nodes: &[AnyResource]) -> Result<Vec<String>, Message> {
    let (labels, names): (Vec<&str>, Vec<&str>) =
        to.split(',').map(str::trim).partition(|item| item.contains('='));
    let labels = labels.into_iter().map(label).collect::<Result<Vec<_>, _>>()?;
    let mut hosts = Vec::new();
    for node in nodes.iter().map(AnyResource::meta) {
        let has_labels =
            !labels.is_empty() && labels.iter().all(|(key, value)| node.labels.get(key) == Some(value));
        if has_labels || names.iter().any(|name| *name == "all" || name.eq_ignore_ascii_case(&node.name)) {
            hosts.push(node.name.clone());
        }
    }
    if hosts.is_empty() {
        let why = format!("--to {to:?} names no host of this cluster. To label one: ");
        return Err(Message::from(why).ctl("label HOST role=web"));
    }
    Ok(hosts)
}

/// The ports that a plain `protect` would keep open.
async fn planned_ssh_ports(
    env: &mut Environment,
    plain: &ProtectSpec,
) -> Result<BTreeSet<u16>, CommandError> {
    let mut command =
        PendingCommand::new(env, CommandSpec { protect: Some(plain.clone()), ..CommandSpec::default() })?;
    let mut ports = BTreeSet::new();
    for object in &command.preview().await?.objects {
        if let Ok(AnyResource::FelixConfiguration(own)) =
            AnyResource::from_value(object.clone(), Unknown::Keep)
        {
            ports.extend(Ssh::of(&own).ports);
        }
    }
    Ok(ports)
}

/// The ports of `--ssh-port`, or else those that the hosts find.
async fn found_ssh_ports(client: &Client, plain: &ProtectSpec) -> Result<BTreeSet<u16>, CommandError> {
    let mut ports = BTreeSet::from_iter(plain.ssh_ports.iter().copied());
    if ports.is_empty() {
        let status = exposure::ask(
            client,
            ExposureRequest {
                ssh: true,
                ..ExposureRequest::of_hosts(plain.hosts.as_deref().unwrap_or_default())
            },
        )
        .await?;
        ports.extend(status.hosts.into_iter().flat_map(|host| host.ssh_ports));
    }

    Ok(if ports.is_empty() { [SSH_PORT].into() } else { ports })
}

/// Saves the NAT rules that are not converted, and returns the text on how to switch the other firewall off. Only a protected host gets
/// these steps, because they would open any other host.
async fn next_steps(
    args: &Import,
    client: &Client,
    firewall: &Firewall,
    converted: &[ConvertedNat],
    network: &HostNetwork,
) -> Result<Vec<ImportSection>, CommandError> {
    let is_live = args.filename.is_none() && client.is_local();
    // The rules of a file must not replace those that this host loads at boot.
    let folder = if is_live { args.save_to.clone() } else { args.save_to.join("from-file") };
    let folder = std::path::absolute(folder).map_err(|error| format!("--save-to: {error}"))?;
    let mut switch = Switch::new(firewall, converted, &folder);
    if args.change.is_dry_run() {
        let nat = if switch.nat.is_empty() {
            String::new()
        } else {
            format!("saves the other NAT rules in {}, and ", folder.display())
        };
        let sentence =
            format!("Without --dry-run, the import {nat}says how to switch the other firewall off.");
        return Ok(vec![ImportSection::Gap, ImportSection::Sentence(sentence.into())]);
    }
    let status = exposure::ask(client, ExposureRequest::default()).await?;
    let state = status.hosts.first().map(|host| host.state().protection);
    let endpoint = stored::find(client, &endpoint_key(client.node().unwrap_or_default())).await?;
    let scope = match &endpoint {
        Some(AnyResource::HostEndpoint(endpoint)) => Scope::of(endpoint),
        _ => None,
    };
    let is_imported = endpoint.is_some_and(|endpoint| endpoint.meta().annotations.contains_key(IMPORTED))
        || (args.steps && args.yes);
    let is_protected = matches!(state, Some(Protection::Protected | Protection::Partial));
    let can_switch_off = is_live && is_imported && is_protected && status.trial.is_none();
    if can_switch_off {
        switch.add_steps(firewall, &ThisHost, network, &scope.unwrap_or_default())?;
    } else if args.steps {
        return Err("the steps would open this host, because it has no confirmed import, or a trial is open. If you have protected it with \
            rules of your own, add --yes".into());
    }

    for (path, content) in &switch.files {
        let written = fs::create_dir_all(&folder).and_then(|()| fs::write(path, content));
        written.map_err(|error| {
            format!(
                "cannot write {}: {error}; repeat the command with another folder in --save-to",
                path.display()
            )
        })?;
    }

    let nat = ImportSection::List(
        "NAT rules and marks are not imported, but saved. These commands load them:",
        switch.nat.into_iter().map(ShellLine::Command).map(Item::Shell).collect(),
    );
    let steps = if switch.steps.is_empty() {
        let condition = if status.trial.is_some() { "After the confirmation" } else { "On each host" };
        let start = format!("The other firewall is unchanged. {condition}, this says how to switch it off: ");
        ImportSection::Sentence(Message::from(start).ctl("import --steps"))
    } else {
        let steps = switch.steps.into_iter().map(Item::Shell).collect();
        ImportSection::List("The other firewall is still in force. To switch it off, run as root:", steps)
    };
    Ok(vec![ImportSection::Gap, nat, steps])
}

/// Prints the sections. With `-o` or `--commands` they go to standard error, so that standard output has only the result.
fn say(args: &Import, env: &mut Environment, sections: &[ImportSection]) {
    for section in sections {
        env.console.push_json("translation", || section.data());
    }
    let view = |screen| views::import::render(screen, sections);

    if args.change.objects().is_some() || args.commands {
        env.console.show_aside(view);
    } else {
        env.console.show(view(env.console.screen()));
    }
}

/// Replaces control characters by blanks, because an error can quote a line of the input.
fn without_control_codes(error: &str) -> String {
    error.replace(|letter: char| letter.is_control() && letter != '\n', " ")
}
