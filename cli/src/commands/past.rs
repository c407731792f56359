//! Reads the history, for `history`, `rollback`, `blame`, `diff` and `get --at`: finds the revision that an argument such as `4711` or `2h`
//! means, pages through the revisions, and reads objects as they were at a revision.

use std::net::IpAddr;

use appliance_resources::{Kind, ResourceKey, Revision};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::change_number::{self, ChangeNumber};
use crate::client::Client;
use crate::client::api_path::{collection_path, object_path, with_query};
use crate::duration;
use crate::environment::Environment;
use crate::error::{ApiError, ClientError, cause};
use crate::exit::CommandError;
use crate::object::{self, text};
use crate::response::decode;
use crate::views;

/// The number of revisions in one request.
const PAGE_REVISIONS: usize = 250;
/// The smaller page for revisions with their commands, for which the node must read their objects.
const PAGE_WITH_COMMANDS: usize = 25;

/// Finds the revision for a number, a time, or a duration before now. A time means the last revision that was made until then.
/// Clocks can be wrong, so this revision is printed.
pub(crate) async fn find_revision(
    client: &Client,
    wanted: &str,
    env: &mut Environment,
) -> Result<u64, CommandError> {
    if let Ok(number) = wanted.parse() {
        return revision_of(client, number, env).await;
    }
    let time = parse_time(wanted, env.now)?;
    let until = time.format(&Rfc3339).map_err(|error| format!("{wanted}: {error}"))?;
    let list = list_revisions(client, &[("limit", Some("1")), ("until", Some(&until))]).await?;
    let found: Option<Revision> = object::items(&list).first().map(decode).transpose()?;
    let found = found.and_then(|revision| Some((revision.metadata.name.parse().ok()?, revision.spec.time)));
    let (number, made) = found.ok_or_else(|| format!("the history has no change until {until}"))?;
    env.console.err(format!("Using revision {number} of {made}.\n"));
    Ok(number)
}

/// Resolves a change number to a revision. Only what may be a short form, such as `..990007`, needs a request.
pub(crate) async fn revision_of(
    client: &Client,
    number: ChangeNumber,
    env: &mut Environment,
) -> Result<u64, CommandError> {
    match number {
        ChangeNumber::Full(revision) => Ok(revision),
        // The plain style has no short form, so it means the whole number.
        ChangeNumber::SixDigits(digits) if env.console.screen().is_plain => Ok(digits),
        ChangeNumber::SixDigits(digits) => {
            let Some(listed) = listed_with(client, digits).await else { return Ok(digits) };

            env.console.err(format!("Using change {listed}, which the history lists as ..{digits:06}.\n"));
            Ok(listed)
        }
        ChangeNumber::LastDigits(digits) => {
            let list = list_revisions(client, &[("limit", Some("1"))]).await?;
            let revision = change_number::complete(digits, current_revision(&list));

            Ok(revision.ok_or_else(|| format!("no change ends with the digits {digits:06}"))?)
        }
    }
}

/// The change that `history` lists with these digits in the short form, unless another change has them as its whole number. The requests
/// read the node's own copy, so that a whole number still works without a quorum.
async fn listed_with(client: &Client, digits: u64) -> Option<u64> {
    let own_copy = ("resourceVersion", Some("0"));
    let list = list_revisions(client, &[("limit", Some("1")), own_copy]).await.ok()?;

    let current = current_revision(&list);
    let listed = change_number::complete(digits, current)
        .filter(|number| change_number::is_shortened(*number, current))?;

    let read = async |number: u64| {
        let path = object_path(&ResourceKey::global(Kind::Revision, number.to_string()));
        client.get(&with_query(&path, &[own_copy])).await
    };
    let is_whole_number_unknown =
        matches!(read(digits).await, Err(ClientError::Api(error)) if error.code == 404);

    // Most revisions are only reports of hosts, which the history does not list.
    let Revision { spec, .. } = decode(&read(listed).await.ok()?).ok()?;
    let is_listed = !views::history::is_bookkeeping(&spec);

    (is_whole_number_unknown && is_listed).then_some(listed)
}

fn current_revision(list: &Value) -> u64 {
    text(list, "/metadata/resourceVersion").parse().unwrap_or_default()
}

/// Parses a time, the beginning of a day in UTC, or a duration before now.
pub(crate) fn parse_time(text: &str, now: OffsetDateTime) -> Result<OffsetDateTime, CommandError> {
    let time = OffsetDateTime::parse(text, &Rfc3339)
        .or_else(|_| OffsetDateTime::parse(&format!("{text}T00:00:00Z"), &Rfc3339))
        .ok();
    let time = time.or_else(|| now.checked_sub(duration::parse(text).ok()?.try_into().ok()?));
    time.ok_or_else(|| {
        let message = format!(
            "{text:?} is neither a revision nor a time; examples are 4711, 2026-12-24T18:00:00Z and 2h (two hours ago)"
        );
        message.into()
    })
}

/// The objects whose changes are wanted.
pub(crate) enum Subject {
    All,
    /// All changes except bans, which are the blocks that programs such as fail2ban add.
    Edits,
    /// The blocks of one address, or all.
    Blocks(Option<IpAddr>),
    Kind(Kind),
    Object(ResourceKey),
}

/// The revisions of the history without their objects, the newest first. A page is read when it is needed.
pub(crate) struct Revisions<'a> {
    client: &'a Client,
    field_selector: Option<String>,
    /// The query parameter `bans`: `none`, `only`, or an address.
    bans: Option<String>,
    /// The query parameter `allBlocks`. Without it, `bans` selects only the blocks of programs.
    all_blocks: bool,
    /// Whether each revision has its commands. For these, the node reads its objects.
    pub(crate) with_commands: bool,
    /// Whether the node reads its own copy, which needs no quorum.
    pub(crate) is_stale: bool,
    /// The host that each revision must concern.
    pub(crate) host: Option<String>,
    /// The words that each revision must have.
    pub(crate) search: Option<String>,
    /// The revision of the store, once a page was read.
    pub(crate) current: u64,
    /// The size of the first page, if the caller will probably need only few revisions. A single revision can have
    /// thousands of changes.
    pub(crate) first_page: Option<usize>,
    page: std::vec::IntoIter<Value>,
    /// The continue token of the next page; empty for the first page, `None` after the last one.
    token: Option<String>,
}

impl Revisions<'_> {
    pub(crate) fn new<'a>(client: &'a Client, subject: &Subject) -> Revisions<'a> {
        let field_selector = match subject {
            Subject::All | Subject::Edits => None,
            Subject::Blocks(_) => Some(format!("spec.changes={}", Kind::GlobalNetworkSet)),
            Subject::Kind(kind) => Some(format!("spec.changes={kind}")),
            Subject::Object(key) => Some(format!("spec.changes={}/{}", key.kind, key.full_name())),
        };
        let bans = match subject {
            Subject::Edits => Some("none".to_owned()),
            Subject::Blocks(None) => Some("only".to_owned()),
            Subject::Blocks(Some(address)) => Some(address.to_string()),
            Subject::All | Subject::Kind(_) | Subject::Object(_) => None,
        };
        Revisions {
            client,
            field_selector,
            bans,
            all_blocks: matches!(subject, Subject::Blocks(_)),
            with_commands: false,
            is_stale: false,
            host: None,
            search: None,
            current: 0,
            first_page: None,
            page: Vec::new().into_iter(),
            token: Some(String::new()),
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Value>, CommandError> {
        let needs_page = self.page.as_slice().is_empty();
        if needs_page && let Some(token) = self.token.take() {
            let usual_page = if self.with_commands { PAGE_WITH_COMMANDS } else { PAGE_REVISIONS };
            let limit = self.first_page.take().unwrap_or(usual_page).to_string();
            let query = [
                ("limit", Some(limit.as_str())),
                ("commands", self.with_commands.then_some("true")),
                ("continue", Some(token.as_str())),
                ("fieldSelector", self.field_selector.as_deref()),
                ("resourceVersion", (self.is_stale && token.is_empty()).then_some("0")),
                ("bans", self.bans.as_deref()),
                ("allBlocks", self.all_blocks.then_some("true")),
                ("allCommands", self.with_commands.then_some("true")),
                ("host", self.host.as_deref()),
                ("search", self.search.as_deref()),
                ("audit", self.field_selector.is_none().then_some("true")),
            ];
            let list = list_revisions(self.client, &query).await?;
            self.token = Some(text(&list, "/metadata/continue")).filter(|token| !token.is_empty());
            self.current = current_revision(&list);
            self.page = Vec::from(object::items(&list)).into_iter();
        }
        Ok(self.page.next())
    }
}

async fn list_revisions(client: &Client, query: &[(&str, Option<&str>)]) -> Result<Value, CommandError> {
    let list = client.get(&with_query(&collection_path(Kind::Revision, None), query)).await;
    list.map_err(|error| {
        let message = cause("list", &ResourceKey::global(Kind::Revision, ""), &error);
        CommandError { cause: CommandError::from(error).cause, ..CommandError::from(message) }
    })
}

/// The list of a kind at a revision. `parameters` selects objects.
pub(crate) async fn list_at(
    client: &Client,
    kind: Kind,
    namespace: Option<&str>,
    revision: u64,
    parameters: &[(&str, Option<&str>)],
) -> Result<Value, ClientError> {
    let revision = revision.to_string();
    let exactly = [("resourceVersion", Some(revision.as_str())), ("resourceVersionMatch", Some("Exact"))];
    let path = with_query(&collection_path(kind, namespace), &[parameters, &exactly].concat());
    client.get(&path).await
}

/// One object at a revision.
pub(crate) async fn object_at(
    client: &Client,
    target: &ResourceKey,
    revision: u64,
) -> Result<Value, ClientError> {
    let name = format!("metadata.name={}", target.name);
    let parameters = [("fieldSelector", Some(name.as_str()))];
    let list = list_at(client, target.kind, target.namespace.as_deref(), revision, &parameters).await?;
    let Some(found) = object::items(&list).first() else {
        let message = format!("{target} did not exist at revision {revision}").into();
        return Err(ClientError::Api(Box::new(ApiError { code: 410, message, ..ApiError::default() })));
    };
    let mut object = found.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.entry("kind").or_insert_with(|| target.kind.name().into());
        fields.entry("apiVersion").or_insert_with(|| target.kind.api_version().into());
    }
    Ok(object)
}
