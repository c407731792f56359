//! The feature level: a number that says which objects all members of the cluster can enforce. It makes rolling upgrades safe.
//!
//! Each version supports a level, and each member reports it in its record. The level of the cluster is in the store, and rises when all
//! members support a higher one ([`crate::members::raise_feature_level`]). The API refuses objects that need a higher level than the
//! cluster has.
//!
//! An operator can raise the level without members that are switched off. When such a member returns, it sees the higher level, and keeps
//! its last ruleset until it is upgraded. A cluster with a member below the [`FLOOR`] accepts no change from a client.

use appliance_resources::{AnyResource, Message};
use appliance_storage::{Fatal, Key, Reader};
use serde::{Deserialize, Serialize};

use crate::faults;
use crate::records::{self, MEMBERS, MemberRecord, Other};

/// The level that this version supports. Increase it, and add an entry to [`FEATURES`], when older versions must not
/// ignore something new, such as a field below `spec`.
const SUPPORTED: u32 = 16;

/// The level of the oldest release with which this one can share a cluster. No code asks whether the members support a lower level.
pub const FLOOR: u32 = 15;

/// From this level on, `protect` closes forwarding, and each other opening that `appliance_resources::protection::Opening` lists.
pub const CLOSED_BY_DEFAULT: u32 = 16;

/// What members below a level cannot enforce completely. The last entry is for tests.
const FEATURES: &[Feature] =
    &[Feature { level: SUPPORTED + 1, name: "an annotation for tests", used_by: faults::uses_newer_feature }];

struct Feature {
    level: u32,
    name: &'static str,
    used_by: fn(&AnyResource) -> bool,
}

/// The level of the cluster, in the store. Without a record it is 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LevelRecord {
    pub(crate) level: u32,
    #[serde(flatten)]
    pub(crate) other: Other,
}

/// The level that this member supports.
pub fn supported() -> u32 {
    SUPPORTED + u32::from(faults::newer_version())
}

/// The level of the cluster, in the state of this member.
pub fn of_cluster(reader: &Reader) -> Result<u32, Fatal> {
    let record = reader.get_and_keep(&Key::from(records::FEATURE_LEVEL))?;
    Ok(record.map_or(0, |record| level_of(&record.value)))
}

/// Whether this version is too old for the cluster, so that the host keeps its last rules.
pub fn is_too_old(reader: &Reader) -> bool {
    of_cluster(reader).is_ok_and(|level| level > supported())
}

/// The level in the stored record. An unreadable record counts as the highest level, because a much newer version must have written it.
pub(crate) fn level_of(record: &[u8]) -> u32 {
    records::decode::<LevelRecord>(record).map_or(u32::MAX, |record| record.level)
}

/// Why an object needs a higher level than the cluster has, and what to do about it.
pub fn missing_level(reader: &Reader, resource: &AnyResource) -> Result<Option<Message>, Fatal> {
    let used = FEATURES.iter().filter(|feature| (feature.used_by)(resource));
    let Some(feature) = used.max_by_key(|feature| feature.level) else { return Ok(None) };
    why_below(reader, feature.level, feature.name)
}

/// Why a client cannot change anything: a member is too old for what this version writes. The level of a new cluster is below the
/// [`FLOOR`] for a moment too, which does no harm, because all its members support more.
pub fn why_below_floor(reader: &Reader) -> Result<Option<Message>, Fatal> {
    if of_cluster(reader)? >= FLOOR {
        return Ok(None);
    }

    let problem =
        |older| Message::from("nothing can be changed, because these members are too old: ").then(older);
    Ok(members_below(reader, FLOOR)?.map(problem))
}

/// Why something cannot be used if the cluster has a lower level than `needed`, and what to do about it.
fn why_below(reader: &Reader, needed: u32, name: &str) -> Result<Option<Message>, Fatal> {
    let level = of_cluster(reader)?;
    if needed <= level {
        return Ok(None);
    }

    let action = match members_below(reader, needed)? {
        None => Message::from("all members support it, so the level rises in a moment: try again"),
        Some(older) => Message::from("these members cannot enforce it: ").then(older),
    };
    let problem = format!("{name} needs feature level {needed}, the cluster has {level}; ");
    Ok(Some(Message::from(problem).then(action)))
}

/// Names the members that do not support a level, and says what to do. `None` if there are none.
fn members_below(reader: &Reader, level: u32) -> Result<Option<Message>, Fatal> {
    let (_, members) = reader.list(&Key::from(MEMBERS))?;
    let members = members.iter().filter_map(|member| records::decode::<MemberRecord>(&member.value).ok());
    let older = members.filter(|member| member.feature_level < level);
    let older = Vec::from_iter(older.map(|member| format!("{} (version {})", member.name, member.version)));

    let advice = Message::from(format!("{}. Upgrade them; if they are switched off, ", older.join(", ")));
    Ok((!older.is_empty())
        .then(|| advice.mention("cluster raise-feature-level").then(" goes on without them")))
}
