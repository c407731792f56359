//! `token`: creates, lists and revokes join tokens.

use appliance_protocol::credentials::{IssuedToken, List, Revoke, TokenInfo, TokenRequest};
use appliance_protocol::path;
use appliance_protocol::request::Request;
use appliance_resources::Message;
use appliance_resources::compact::CollectMap;

use super::args::{Token, TokenCreate};
use super::{administer, get, print_revocation, released};
use crate::args::cluster::OutputFlag;
use crate::commands::firewall::protect::spec_of_token;
use crate::console::printout::Printout;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::token::{labels, options, protection};
use crate::output::table::Table;
use crate::response::decode;
use crate::views::cluster::access;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::Screen;
use crate::views::screen::Tone;
use crate::views::words::duration;

/// What a host that joins with the token may do.
const RESTRICTED: &str = "A host that joins with it is restricted: it enforces the rules and reports about itself, and can do nothing else.";
const UNRESTRICTED: &str = "Root on a host that joins with it can administer the whole cluster, and so can anybody who steals its disk. \
                            For edge devices, use --restricted.";

/// Shorter forms of these two notes, for a terminal.
const RESTRICTED_LINE: &str = "The new host can read and enforce the rules, but cannot change them.";
const UNRESTRICTED_LINE: &str =
    "Root on the new host can administer all hosts. To prevent that: --restricted";

pub(crate) async fn run(verb: Token, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Token::Create(args) => create(&args, env).await,
        Token::List(OutputFlag { output: format }) => {
            let answer = get(&env.client()?, path::TOKENS).await?;
            let List { items } = decode(&answer)?;

            let printout = Printout::in_format(format)
                .data(|| answer)
                .for_pipe(|| table(items.clone(), format.is_wide()))
                .for_terminal(|screen| access::tokens(screen, &items, env.now.into()))
                .without_view_if(format.is_wide());
            env.console.print(printout);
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

/// The table for a pipe. The last columns appear only if a token needs them, because scripts read this table.
fn table(tokens: Vec<TokenInfo>, wide: bool) -> String {
    let has_limits = wide || tokens.iter().any(|token| token.restricted || token.node_name.is_some());
    let has_labels = tokens.iter().any(|token| !token.labels.is_empty());
    let has_options = tokens.iter().any(|token| !options(token).is_empty());
    let row = |token: TokenInfo| {
        let options = has_options.then(|| options(&token));
        let labels = has_labels.then(|| labels(&token));
        let uses = token.uses_left.map_or_else(|| "any".to_string(), |uses| uses.to_string());
        let mut row =
            vec![token.id, token.expires, uses, token.used_by.join(","), token.created_by, token.description];
        if has_limits {
            row.extend([
                if token.restricted { "yes" } else { "no" }.to_string(),
                token.node_name.unwrap_or_default(),
            ]);
        }
        row.extend(labels);
        row.extend(options);
        row
    };
    let mut headings = vec!["ID", "EXPIRES", "USES LEFT", "USED BY", "CREATED BY", "DESCRIPTION"];
    if has_limits {
        headings.extend(["RESTRICTED", "NODE"]);
    }
    headings.extend(has_labels.then_some("LABELS"));
    headings.extend(has_options.then_some("OPTIONS"));
    Table::new(&headings, tokens.into_iter().map(row).collect()).render()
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
    let answer = administer(&env.client()?, &wanted.clone().with_json_response()).await?;
    let issued: IssuedToken = decode(&answer)?;
    let uses = match (&args.node_name, args.uses) {
        (Some(name), _) => format!("the node name {name}"),
        (None, None) => "any number of hosts".to_string(),
        (None, Some(1)) => "one host".to_string(),
        (None, Some(uses)) => format!("{uses} hosts"),
    };
    let rights = if args.restricted { RESTRICTED } else { UNRESTRICTED };

    let IssuedToken { info: TokenInfo { expires, .. }, join, .. } = &issued;
    let with_package = Message::from("# With the package, its node runs already, so use:\n");

    let printout = Printout::in_format(args.format.output)
        .data(|| answer)
        .for_pipe(|| format!("# Valid for {uses} until {expires}. On the new host, give the token to `appliance ctl join`, or run:\n{join}\n"))
        .pipe_note(format!("# {rights}"))
        .pipe_note(with_package.shell(join_command(&issued)))
        .for_terminal(|screen| view_of_new_token(screen, args, &wanted, &issued, &uses));
    env.console.print(printout);
    Ok(ExitStatus::Success)
}

/// The output of `token create` on a terminal. `uses` says for which hosts the token is valid, such as "one host".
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
        page.message(0, RESTRICTED_LINE, Tone::Plain);
    } else {
        page.message(0, UNRESTRICTED_LINE, Tone::Warning);
    }

    if let Some(silence) = wanted.ephemeral_seconds.map(duration) {
        page.message(0, format!("The cluster removes a host that is silent for {silence}."), Tone::Plain);
    }
    page
}

/// The command for the new host. It works whether or not the package has started the node there.
pub(crate) fn join_command(issued: &IssuedToken) -> String {
    let Some(address) = &issued.address else { return released::join_command(&issued.join) };

    let name = issued.info.node_name.as_ref().map(|name| format!(" --node-name {name}"));
    format!("appliance join {address}{} --token {}", name.unwrap_or_default(), issued.token)
}

#[test]
fn join_command_is_the_same_with_an_older_node() {
    let current =
        serde_json::json!({"address": "h1:6443", "nodeName": "h2", "token": "at1.a", "join": "other words"});
    let older = serde_json::json!({"join": "appliance run --join h1:6443 --node-name h2 --token at1.a"});

    for response in [current, older] {
        let command = join_command(&decode(&response).unwrap());
        assert_eq!(command, "appliance join h1:6443 --node-name h2 --token at1.a");
    }
}
