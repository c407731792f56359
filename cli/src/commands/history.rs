//! `history`: shows the changes and the administrative actions of the past, with their authors and reasons.

use std::net::IpAddr;

use appliance_resources::{Kind, Revision};

use crate::args::History;
use crate::commands::{get, kind};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::object::NamespaceFlags;
use crate::output::Format;
use crate::past::{Revisions, Subject};
use crate::response::decode;

pub(super) async fn run(args: &History, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let format = Format::parse(&args.output)?;
    let is_table = matches!(format, Format::Table | Format::Wide);
    let subject = match &args.words[..] {
        // Programs that read the history get all of it.
        [] if is_table => Subject::Edits,
        [word] if word == "bans" => Subject::Bans(None),
        [word] if word.parse::<IpAddr>().is_ok() => Subject::Bans(word.parse().ok()),
        words => parse_subject(words, args.namespace.as_deref())?,
    };
    let client = env.client()?;
    let (mut history, mut revisions) = (Revisions::new(&client, &subject), Vec::new());
    while revisions.len() <= args.limit
        && let Some(revision) = history.next().await?
    {
        // `history trial` has them.
        let is_only_trial = decode::<Revision>(&revision).is_ok_and(|revision| revision.spec.is_only_trial());
        if !(is_only_trial && matches!(subject, Subject::All | Subject::Edits)) {
            revisions.push(revision);
        }
    }
    let has_older = revisions.len() > args.limit;
    revisions.truncate(args.limit);
    env.console.out(&get::render_list(&format, Kind::Revision, revisions)?);
    if has_older && is_table {
        env.console.err("There are older revisions: use a higher --limit.\n");
    }
    Ok(ExitStatus::Success)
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
