//! `ca`: shows the certificate authority of the cluster, and replaces it in two steps.

use appliance_protocol::ca::{CaCertificate, CaStatus, Rotate};
use appliance_protocol::path;
use appliance_resources::Message;

use super::args::{Ca, CaRotate};
use super::{confirm, get, post, render};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::table::Table;
use crate::response::decode;

pub(crate) async fn run(verb: Ca, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Ca::Status(format) => {
            let answer = get(&env.client()?, path::CA).await?;
            let status = decode(&answer)?;
            env.console.out(&render(format.output, &answer, |_| describe(&status)));
            Ok(ExitStatus::Success)
        }
        Ca::Rotate(args) => rotate(&args, env).await,
    }
}

async fn rotate(args: &CaRotate, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    if args.finish || args.force {
        let now = get(&client, path::CA).await?;
        let question = question(args, &decode::<CaStatus>(&now)?.waiting_for.join(", "))?;
        confirm(env, args.yes, &question)?;
    }
    let wanted = Rotate { finish: args.finish, force: args.force };
    let answer = post(&client, path::CA_ROTATE, &wanted).await?;
    let status = decode(&answer)?;
    env.console.out(&render(args.format.output, &answer, |_| describe(&status)));
    Ok(ExitStatus::Success)
}

/// The question that the operator must confirm. It is an error if members are not ready, unless `--force` is given.
fn question(args: &CaRotate, waiting: &str) -> Result<String, Message> {
    if !waiting.is_empty() && !args.force {
        let message = Message::from(format!("{waiting} would no longer be trusted: wait until "))
            .mention("ca status")
            .then(" no longer prints \"Waiting for\", or exclude them with --force");
        return Err(message);
    }
    let mut question = String::new();
    if args.finish {
        question.push_str(
            "The old CA will no longer be trusted. Kubeconfigs and certificates that it signed become invalid.",
        );
    }
    if !waiting.is_empty() {
        question.push_str(&format!(
            " These members must be removed and must join again with an empty data directory: {waiting}."
        ));
    }
    if question.is_empty() {
        question.push_str("The rotation continues without waiting for members.");
    }
    Ok(question.trim_start().to_string())
}

/// The certificates, the progress of a rotation, and the next step.
fn describe(status: &CaStatus) -> String {
    let CaStatus { generation, phase, certificates, waiting_for, message } = status;
    let row = |CaCertificate { sha256, not_after, state }| {
        let fingerprint = sha256.unwrap_or_default().chars().take(FINGERPRINT_CHARS).collect();
        vec![fingerprint, state, not_after.unwrap_or_default()]
    };
    let table = Table::new(&["SHA256", "STATE", "EXPIRES"], certificates.iter().cloned().map(row).collect());
    let next = match phase.as_str() {
        _ if !waiting_for.is_empty() => format!("Waiting for: {}", waiting_for.join(", ")),
        _ if !message.is_empty() => message.clone(),
        "stable" => "There is no rotation in progress.".to_string(),
        _ => "The rotation continues automatically.".to_string(),
    };
    let unfinished = certificates.iter().any(|certificate| certificate.state == "previous");
    let phase = match (phase.as_str(), unfinished) {
        // The node reports "stable" although the operator must still finish the rotation.
        ("stable", true) => "waiting for --finish",
        (phase, _) => phase,
    };
    format!("{}Generation {generation}, {phase}. {next}\n", table.render())
}

/// Length of a fingerprint in the table. `-o json` has the whole one.
const FINGERPRINT_CHARS: usize = 16;
