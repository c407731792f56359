//! Saves the table in the kernel as the last ruleset, on a host whose files were deleted or replaced by older ones.
//!
//! Without that, the next boot or the next repair of the table would open the host.

use std::path::Path;
use std::{fs, io};

use crate::filtered_endpoints;
use crate::nft::command::NftCommand;
use crate::nft::script;
use crate::saved_ruleset::{REVISION_FILE, script_files};

/// Does nothing unless the table closes something, so that an emptied table never replaces a saved ruleset.
pub async fn save_from_kernel(nft: &Path, directory: &Path, table: &str) -> io::Result<()> {
    let listing = NftCommand::new(nft).list_text(table).await.map_err(io::Error::other)?.unwrap_or_default();
    if !filtered_endpoints::closes_anything(&listing) {
        return Ok(());
    }

    // The revision of these rules is unknown.
    let revision = directory.join(REVISION_FILE);
    if revision.exists() {
        fs::remove_file(revision)?;
    }
    script_files::write(directory, &script::replacing(table, &without_timed_members(&listing))).map(drop)
}

/// Empties the sets whose members expire. Otherwise each boot would disarm the host again, or start a trial again.
fn without_timed_members(listing: &str) -> String {
    let mut kept = String::new();
    let mut is_timed_set = false;
    let mut is_member = false;

    for line in listing.split_inclusive('\n') {
        let text = line.trim();
        if text == "}" {
            is_timed_set = false;
            is_member = false;
        }
        is_timed_set |= text.starts_with("flags ") && text.contains("timeout");
        is_member |= is_timed_set && text.starts_with("elements = ");

        if !is_member {
            kept.push_str(line);
        }
    }
    kept
}

#[test]
fn only_the_members_that_expire_are_left_out() {
    let timed_members = "\t\telements = { ipv4 timeout 5m,\n\t\t\t     ipv6 timeout 5m }\n";
    let listing = format!(
        "\tset disarmed {{\n\t\tflags timeout\n{timed_members}\t}}\n\
         \tset blocked {{\n\t\tflags interval\n\t\telements = {{ 192.0.2.0/24 }}\n\t}}\n"
    );

    assert_eq!(without_timed_members(&listing), listing.replace(timed_members, ""));
}
