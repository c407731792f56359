//! `ca status` and `ca rotate`: shows the certificate authority of the cluster, and replaces it in two steps. `ca rotate` introduces the
//! new authority, and `ca rotate --finish` ends the trust in the old one.

use appliance_protocol::ca::{CaStatus, Rotate};
use appliance_protocol::path;
use appliance_protocol::request::Request;
use appliance_resources::Message;
use serde_json::Value;

use super::args::{Ca, CaRotate};
use super::{administer, confirm, get};
use crate::console::printout::OutputFormat;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::response::decode;
use crate::views::cluster::access;

pub(crate) async fn run(verb: Ca, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Ca::Status(format) => {
            let answer = get(&env.client()?, path::CA).await?;
            print(env, &answer, format.output)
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
    let answer = administer(&client, &wanted.with_json_response()).await?;
    print(env, &answer, args.format.output)
}

/// The question that the operator must confirm. `waiting` names the members that are not ready, which is an error without `--force`.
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

fn print(env: &mut Environment, response: &Value, format: OutputFormat) -> Result<ExitStatus, CommandError> {
    let status = decode(response)?;

    env.console.print(format, || response.clone(), |screen| access::authority(screen, &status));
    Ok(ExitStatus::Success)
}
