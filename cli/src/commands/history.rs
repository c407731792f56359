//! `history`: shows the changes and the administrative actions of the past, with their authors and reasons.

use std::net::IpAddr;

use appliance_planner::text::quoted;
use appliance_resources::expiry::EARLIEST;
use appliance_resources::{Kind, Message, ResourceKey, Revision};
use serde_json::Value;
use time::OffsetDateTime;

use crate::args::History;
use crate::change_number::ChangeNumber;
use crate::client::api_path::{object_path, with_query};
use crate::commands::past::{Revisions, Subject, parse_time, revision_of};
use crate::commands::{get, kind};
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::object::NamespaceFlags;
use crate::output::Format;
use crate::response::decode;
use crate::{fleet, views};

/// The number of revisions without `--limit` and `--since`, except for a table in the plain style.
const LIMIT: usize = 20;

/// The argument that selects all blocks, unless a host has this name.
const BLOCKS: &str = "blocks";

/// The value of `--since`.
enum Since {
    Revision(u64),
    Time(OffsetDateTime),
}

/// How a revision relates to `--since`.
enum Age {
    Wanted,
    Older,
    /// A host without a clock has made the revision, so the search goes on.
    Unknown,
}

pub(crate) async fn run(args: &History, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let format = if env.console.take_json_flag() { Format::Json } else { Format::parse(&args.output)? };
    let is_table = matches!(format, Format::Table | Format::Wide);
    env.console.has_template = format.is_template();

    if let [word] = &args.words[..]
        && let Ok(number) = word.parse()
    {
        return show_one(number, args, &format, env).await;
    }

    let host = find_host(&args.words, env).await?;
    let subject = match &args.words[..] {
        _ if host.is_some() => Subject::Edits,
        // A table hides the bans. Other formats are for programs, which get the whole history.
        [] if is_table => Subject::Edits,
        [word] if word == BLOCKS || word == "bans" => Subject::Blocks(None),
        [word] if word.parse::<IpAddr>().is_ok() => Subject::Blocks(word.parse().ok()),
        words => parse_subject(words, args.namespace.as_deref())?,
    };
    let since = match &args.since {
        Some(text) => Some(Since::parse(text, env).await?),
        None => None,
    };
    let lists_all = since.is_some() || (is_table && env.console.screen().is_plain);
    let limit = args.limit.unwrap_or(if lists_all { usize::MAX } else { LIMIT });
    let client = env.client()?;
    let (mut history, mut revisions) = (Revisions::new(&client, &subject), Vec::new());

    // The view shows commands. A user who names a kind works with YAML, and gets the table of objects instead.
    let shows_view = is_table && (args.commands || matches!(subject, Subject::Edits | Subject::Blocks(_)));
    let hides_bookkeeping =
        shows_view && format == Format::Table && matches!(subject, Subject::Edits) && args.author.is_none();
    history.with_commands = !is_table || shows_view;
    history.is_stale = args.stale;
    history.host = host;
    history.search.clone_from(&args.search);

    // Read one revision more than the limit, to learn whether there are older ones.
    while revisions.len() <= limit
        && let Some(object) = history.next().await.map_err(|error| error.advising_stale("history"))?
    {
        let revision = read_revision(&object);
        match since.as_ref().map(|since| since.compare(&revision, env.now)) {
            Some(Age::Older) => break,
            Some(Age::Unknown) => continue,
            Some(Age::Wanted) | None => {}
        }
        let spec = &revision.spec;
        // Hide the revisions that only start or revert a trial. `history trial` lists them.
        let is_hidden_trial = spec.is_only_trial() && matches!(subject, Subject::All | Subject::Edits);
        let is_hidden = is_hidden_trial || (hides_bookkeeping && views::history::is_bookkeeping(spec));
        let is_by_author =
            args.author.as_ref().is_none_or(|name| *name == spec.author || *name == spec.person);
        if !is_hidden && is_by_author {
            revisions.push(object);
        }
    }

    let has_older = revisions.len() > limit;
    revisions.truncate(limit);

    let mut viewed =
        if shows_view { Vec::from_iter(revisions.iter().map(read_revision)) } else { Vec::new() };
    if let Some(search) = &args.search {
        viewed.iter_mut().for_each(|revision| views::history::put_matches_first(&mut revision.spec, search));
    }

    if shows_view {
        let (screen, is_wide) = (env.console.screen(), format == Format::Wide);
        env.console.show(views::history::render(screen, &viewed, history.current, env.clock(), is_wide));
    } else {
        env.console.out(&get::render_list(&format, Kind::Revision, revisions)?);
    }

    if let Some(search) = &args.search
        && shows_view
        && viewed.is_empty()
        && matches!(subject, Subject::Edits)
    {
        let hint = Message::from(
            "Rules have the numbers of their ports, not their names. To search the blocks of programs too: ",
        );
        env.console.err(hint.ctl(format!("history {BLOCKS} --search {}", quoted(search))).then("\n"));
    }
    if has_older && is_table {
        env.console.err("There are older changes: use a higher --limit.\n");
    }
    Ok(ExitStatus::Success)
}

/// `history NUMBER`.
async fn show_one(
    number: ChangeNumber,
    args: &History,
    format: &Format,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let number = revision_of(&client, number, env).await?;
    let path = object_path(&ResourceKey::global(Kind::Revision, number.to_string()));

    let is_table = matches!(format, Format::Table | Format::Wide);
    let query = [("resourceVersion", args.stale.then_some("0")), ("allCommands", Some("true"))];
    let path = with_query(&path, &query);

    let object = client.get(&path).await.map_err(|error| match error {
        ClientError::Api(api) if api.code == 404 => {
            let message = Message::from(format!(
                "the history has no change {number}. To search for it as a port or a text: "
            ));
            message.ctl(format!("history --search {number}")).into()
        }
        error => CommandError::from(error).advising_stale(&format!("history {number}")),
    })?;

    if !is_table {
        env.console.out(&get::render_list(format, Kind::Revision, vec![object])?);
        return Ok(ExitStatus::Success);
    }

    let revision = read_revision(&object);
    env.console.show(views::history::of_one(env.console.screen(), &revision, &args.words[0], env.clock()));
    Ok(ExitStatus::Success)
}

/// The host that the only word names. A kind keeps its meaning, even if a host has the same name.
async fn find_host(words: &[String], env: &mut Environment) -> Result<Option<String>, CommandError> {
    let [word] = words else { return Ok(None) };
    if word == "bans" || word.parse::<IpAddr>().is_ok() {
        return Ok(None);
    }

    // A word with a slash is an object only if it begins with a kind, unlike `5432/tcp` and `192.0.2.0/24`.
    let start = word.split_once('/').map_or(word.as_str(), |(start, _)| start);
    if kind(start).is_ok() {
        return Ok(None);
    }

    let name = word.to_lowercase();
    if fleet::hosts(&env.client()?).await?.contains_key(&name) {
        return Ok(Some(name));
    }
    if word == BLOCKS {
        return Ok(None);
    }

    let problem =
        Message::from(format!("no host and no kind has the name {word}. To search for this text: "));
    Err(problem.mention(format!("history --search {}", quoted(word))).into())
}

fn read_revision(object: &Value) -> Revision {
    decode(object).unwrap_or_default()
}

impl Since {
    async fn parse(text: &str, env: &mut Environment) -> Result<Since, CommandError> {
        match text.parse() {
            Ok(number) => revision_of(&env.client()?, number, env).await.map(Since::Revision),
            Err(_) => parse_time(text, env.now).map(Since::Time),
        }
    }

    fn compare(&self, revision: &Revision, now: OffsetDateTime) -> Age {
        let is_wanted = match (self, parse_time(&revision.spec.time, now)) {
            (Since::Revision(first), _) => {
                revision.metadata.name.parse().is_ok_and(|number: u64| number >= *first)
            }
            (Since::Time(first), Ok(time)) if time >= EARLIEST => {
                time.unix_timestamp() >= first.unix_timestamp()
            }
            (Since::Time(_), _) => return Age::Unknown,
        };
        if is_wanted { Age::Wanted } else { Age::Older }
    }
}

/// Reads `KIND`, `KIND NAME` or `KIND/NAME`.
pub(super) fn parse_subject(words: &[String], namespace: Option<&str>) -> Result<Subject, CommandError> {
    let words: Vec<&str> = words.iter().flat_map(|word| word.splitn(2, '/')).collect();
    let namespaces = NamespaceFlags::without_all(namespace);
    match words.as_slice() {
        [] => Ok(Subject::All),
        [word] => Ok(Subject::Kind(kind(word)?)),
        [word, name] => Ok(Subject::Object(namespaces.target_of_name(kind(word)?, name)?)),
        _ => Err("expected one kind, or one kind and one name".into()),
    }
}
