//! Plans the ListSource of a list of addresses: the object with the URLs from which the cluster downloads the list regularly. A list from a
//! file has none. `list.rs` plans the content.

use std::time::Duration;

use appliance_resources::command::WarningReason;
use appliance_resources::protection::short_hash;
use appliance_resources::{AnyResource, Kind, ListSource, ListSourceSpec, Message, ObjectMeta, ResourceKey};
use ipnet::IpNet;

use crate::facts::Download;
use crate::plan::{ObjectPlan, metadata};
use crate::source::{PlanError, Source};
use crate::text::{command, duration, slug};

/// A shorter time between downloads gets a warning, because providers refuse such clients.
const USUAL_PERIOD_MIN: Duration = Duration::from_secs(5 * 60);

/// The annotation of a *standalone* list, which the command `list` has stored. Such a list has its own line in a rules file. The URL of any
/// other list is in the line of the rule that uses it, or in YAML.
const STANDALONE: &str = "appliance/standalone";

/// Where the new content of a list comes from.
#[derive(Debug, PartialEq)]
pub(crate) enum Origin {
    /// The command has the addresses. They are sorted, and not empty.
    File(Vec<IpNet>),
    /// The command sets these URLs.
    Urls(ListSourceSpec),
    /// The command downloads the stored URLs again.
    Refresh,
}

impl Origin {
    /// Makes an omitted `every` mean the default, and not the stored value.
    pub(crate) fn forget_stored_period(&mut self) {
        if let Origin::Urls(spec) = self {
            spec.every = Some(duration(spec.period().as_secs()));
        }
    }

    /// Plans the ListSource of a list, whose current state is `stored`. Returns the settings that the download must follow.
    pub(crate) fn plan(
        &self,
        name: &str,
        is_standalone: bool,
        stored: Option<&ListSource>,
        download: Option<&Download>,
        plan: &mut ObjectPlan,
    ) -> Result<Option<ListSourceSpec>, PlanError> {
        let object = stored.cloned().map(AnyResource::from);
        let downloaded = download.map(|download| &download.spec);

        match self {
            Origin::File(_) if stored.is_some() => {
                let delete = command(["delete", "listsource", name]);
                let why = format!(
                    "the list {name} follows a URL, so its next download would undo this change. To end that: "
                );
                Err(Message::from(why).then(delete).into())
            }
            Origin::Refresh if stored.is_none_or(|stored| Some(&stored.spec) != downloaded) => {
                Err(format!("the URL of the list {name} has changed during the download; try again").into())
            }
            Origin::File(_) | Origin::Refresh => {
                plan.depend_on(key(name), object.as_ref());
                Ok(downloaded.cloned())
            }
            Origin::Urls(spec) => {
                let mut spec = spec.clone();
                if spec.every.is_none() {
                    spec.every = stored.and_then(|stored| stored.spec.every.clone());
                }
                // The same URLs keep `--public-only`, because a Deny rule may still use the list.
                spec.public_only |=
                    stored.is_some_and(|stored| stored.spec.public_only && stored.spec.urls == spec.urls);
                if spec.period() < USUAL_PERIOD_MIN {
                    plan.warn(
                        WarningReason::Other,
                        "many providers refuse clients that download more often than every 5 minutes",
                    );
                }
                if stored.is_none_or(|stored| stored.spec.urls != spec.urls) {
                    plan.warn(WarningReason::Other, READABLE);
                }

                let mut source = ListSource { metadata: metadata(name, object.as_ref()), spec: spec.clone() };
                if is_standalone {
                    mark_standalone(&mut source.metadata);
                }
                plan.put(source.into(), object.as_ref());
                Ok(Some(spec))
            }
        }
    }
}

/// The warning for a new URL.
pub const READABLE: &str =
    "every host and every user of the cluster can read the URL of a list, so it should have no secret";

/// Whether the command `list` has stored this part or this source of a list.
pub(crate) fn is_standalone(metadata: &ObjectMeta) -> bool {
    metadata.annotations.contains_key(STANDALONE)
}

pub(crate) fn mark_standalone(metadata: &mut ObjectMeta) {
    metadata.annotations.insert(STANDALONE.to_owned(), "true".to_owned());
}

/// The key of the source of a list.
pub fn key(list: &str) -> ResourceKey {
    ResourceKey::global(Kind::ListSource, list)
}

/// The sentence that ends the refusal of a download.
pub fn how_to_accept(list: &str) -> Message {
    Message::from("If that is right, accept it: ").then(acceptance(list))
}

/// The command that stores a refused download.
pub fn acceptance(list: &str) -> Message {
    command(["refresh", list, "--accept"])
}

/// The ListSource of a list.
pub(crate) fn find(source: &dyn Source, list: &str) -> Result<Option<ListSource>, PlanError> {
    match source.get(&ResourceKey::global(Kind::ListSource, list))? {
        Some(AnyResource::ListSource(found)) => Ok(Some(found)),
        _ => Ok(None),
    }
}

/// After a rollback, warns of the lists whose restored content lasts only until their next download.
pub(crate) fn warn_of_restored(source: &dyn Source, plan: &mut ObjectPlan) -> Result<(), PlanError> {
    for stored in source.list(Kind::ListSource, "")? {
        let name = &stored.meta().name;
        let prefix = part_prefix(name);
        let restores_part = plan
            .changes()
            .any(|step| step.key.kind == Kind::GlobalNetworkSet && step.key.name.starts_with(&prefix));
        let keeps_source = || plan.changes().all(|step| step.key != stored.key());
        if restores_part && keeps_source() {
            let delete = command(["delete", "listsource", name]);
            plan.warn(
                WarningReason::Kept,
                Message::from(format!("the next download replaces the list {name} again. To prevent that: "))
                    .then(delete),
            );
        }
    }
    Ok(())
}

/// How the names of the GlobalNetworkSets of all lists begin.
pub const PART_PREFIX: &str = "list-";

/// The beginning of the names of the GlobalNetworkSets of one list.
pub fn part_prefix(list: &str) -> String {
    if slug(list) == list {
        format!("{PART_PREFIX}{list}.")
    } else {
        format!("{PART_PREFIX}{}-{}.", slug(list), short_hash(list))
    }
}
