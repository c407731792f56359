//! `join --keep-rules`: a single host hands its objects over to the cluster that it joins.
//!
//! Before the join, [`limit`] rewrites the objects so that they apply only to this host. After the join, [`merge`] plans their
//! writes in the new cluster, and `left_out` names the parts of the token that give way to them.

mod bans;
mod left_out;
pub mod limit;
pub mod merge;

use appliance_resources::expiry::Time;
use appliance_resources::{AnyResource, ResourceKey};

use crate::as_command::{self, Change, Line, is_shared};

/// Upper limit for the lines of one listing in a message, because a host can have thousands of blocks.
const LINES_MAX: usize = 60;

/// The objects of a host, divided into those that it can bring along and the others.
#[derive(Debug, Default)]
pub struct Handover {
    /// The objects for the new cluster.
    pub objects: Vec<AnyResource>,
    /// What stays behind.
    pub left: Vec<LeftBehind>,
    /// Whether the host can be more open with `objects` than it is with its own store.
    pub can_open: bool,
}

/// Something that cannot come along.
#[derive(Debug)]
pub struct LeftBehind {
    /// The stored object. `None` if `description` has all of it.
    pub key: Option<ResourceKey>,
    /// Its name, and why it stays behind.
    pub description: String,
}

impl Handover {
    /// Lists the objects for the new cluster, as commands where that is possible.
    pub fn describe_objects(&self, now: Time) -> String {
        let mut changes = Vec::new();
        let mut others = Vec::new();
        for object in self.objects.iter().filter(|object| !is_shared(object)) {
            match Line::of(object) {
                None => others.push(as_command::name(object)),
                after => changes.push(Change {
                    key: object.key(),
                    existed: false,
                    exists: true,
                    before: None,
                    after,
                }),
            }
        }

        indented([as_command::commands(changes, now), others].concat())
    }

    /// Lists what stays behind.
    pub fn describe_left(&self) -> String {
        indented(self.left.iter().map(|left| left.description.clone()).collect())
    }
}

fn indented(mut lines: Vec<String>) -> String {
    if lines.len() > LINES_MAX {
        let omitted = lines.split_off(LINES_MAX);
        lines.push(format!("and {} more", omitted.len()));
    }

    lines.iter().map(|line| format!("  {line}\n")).collect()
}
