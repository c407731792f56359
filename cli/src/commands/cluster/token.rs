//! `token`: creates, lists and revokes join tokens.

use appliance_protocol::credentials::{IssuedToken, List, Revoke, TokenInfo, TokenRequest};
use appliance_protocol::path;
use appliance_protocol::request::Request;
use appliance_resources::Message;
use appliance_resources::compact::CollectMap;

use super::args::{Token, TokenCreate};
use super::{administer, get, print_revocation};
use crate::args::cluster::OutputFlag;
use crate::commands::firewall::protect::spec_of_token;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::token::protection;
use crate::facts::words::duration;
use crate::response::decode;
use crate::views::cluster::access;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::Screen;
use crate::views::screen::Tone;

/// What a host that joins with the token may do.
const RESTRICTED: &str = "The new host can read and enforce the rules, but cannot change them.";
const UNRESTRICTED: &str = "Root on the new host can administer all hosts. To prevent that: --restricted";

pub(crate) async fn run(verb: Token, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Token::Create(args) => create(&args, env).await,
        Token::List(OutputFlag { output: format }) => {
            let answer = get(&env.client()?, path::TOKENS).await?;
            let List { items } = decode(&answer)?;

            let clock = env.clock();
            env.console.print(
                format,
                || answer,
                |screen| access::tokens(screen, &items, clock, format.is_wide()),
            );
            Ok(ExitStatus::Success)
        }
        Token::Revoke { id } => {
            // The argument can be a whole token, `at1.ID.…`, whose second part is the id.
            let id = id.split('.').nth(1).unwrap_or(&id);
            let client = env.client()?;
            let answer = administer(&client, &Revoke::Token(id)).await?;
            print_revocation(env, &answer, &format!("Token {id} is revoked."));
            Ok(ExitStatus::Success)
        }
    }
}

async fn create(args: &TokenCreate, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let wanted = TokenRequest {
        ttl_seconds: Some(args.ttl.as_secs()),
        uses: args.uses,
        role: Some("node".to_string()),
        description: args.description.clone().unwrap_or_default(),
        restricted: args.restricted,
        node_name: args.node_name.clone(),
        labels: args.labels.iter().cloned().collect_map(),
        protect: spec_of_token(&args.protect, env)?,
        ephemeral_seconds: args.ephemeral.map(|silence| silence.as_secs()),
    };
    let mut answer = administer(&env.client()?, &wanted.clone().with_json_response()).await?;
    let issued: IssuedToken = decode(&answer)?;
    let uses = match (&args.node_name, args.uses) {
        (Some(name), _) => format!("the node name {name}"),
        (None, None) => "any number of hosts".to_string(),
        (None, Some(1)) => "one host".to_string(),
        (None, Some(uses)) => format!("{uses} hosts"),
    };
    answer["joinCommand"] = join_command(&issued).into();

    let view = |screen| view_of_new_token(screen, args, &wanted, &issued, &uses);
    env.console.print(args.format.output, || answer, view);
    Ok(ExitStatus::Success)
}

/// The output of `token create`. `uses` says for which hosts the token is valid, such as "one host".
fn view_of_new_token(
    screen: Screen,
    args: &TokenCreate,
    wanted: &TokenRequest,
    issued: &IssuedToken,
    uses: &str,
) -> Page {
    let mut page = Page::new(screen);
    page.message(0, "On the new host, run this as root:", Tone::Strong);
    page.separate();
    page.verbatim(INDENT, &Span::new(join_command(issued), Tone::Command));
    page.separate();

    let lifetime = duration(args.ttl.as_secs());
    page.message(0, format!("The token is valid for {uses}, for {lifetime}."), Tone::Plain);

    if !issued.info.labels.is_empty() || issued.info.protect.is_some() {
        let flags = protection(&TokenInfo { ephemeral_seconds: None, ..issued.info.clone() });
        let sentence = Message::from("Each host is protected when it joins, with: ").shell(flags);
        page.message(0, sentence, Tone::Plain);
    }

    if args.restricted {
        page.message(0, RESTRICTED, Tone::Plain);
    } else {
        page.message(0, UNRESTRICTED, Tone::Warning);
    }

    if let Some(silence) = wanted.ephemeral_seconds.map(duration) {
        page.message(0, format!("The cluster removes a host that is silent for {silence}."), Tone::Plain);
    }
    page
}

/// The command for the new host. It works whether or not the package has started the node there.
pub(crate) fn join_command(issued: &IssuedToken) -> String {
    let address = &issued.address;
    let name = issued.info.node_name.as_ref().map(|name| format!(" --node-name {name}"));
    format!("appliance join {address}{} --token {}", name.unwrap_or_default(), issued.token)
}
