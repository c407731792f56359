//! ListSource: the URLs from which the cluster downloads a list. This kind is not from Calico.
//!
//! A *list* is a named set of addresses, such as a blocklist or the networks of a country. Its content is stored in GlobalNetworkSets.

use std::time::Duration;

use super::definition::{AGE, APPLIANCE, Cell, KindInfo, NAME, Writers, always};
use super::{Definition, kind};
use crate::duration::parse_duration;
use crate::schema::object;
use crate::validate::{Checker, name};

/// Upper limit for the URLs of a list. It is enough for both IP versions of 32 countries.
const URLS_MAX: usize = 64;

const URL_BYTES_MAX: usize = 2_048;

const EVERY_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);
const EVERY_MIN: Duration = Duration::from_secs(1);
const EVERY_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

kind! {
    /// Keeps the list with the same name up to date. One member downloads it, and writes its GlobalNetworkSets. After this object is
    /// deleted, the list keeps its last content.
    ListSource {
        /// The URLs, and what the list is for.
        spec: ListSourceSpec,
    }
}

impl Definition for ListSource {
    const INFO: KindInfo = KindInfo {
        name: "ListSource",
        plural: "listsources",
        group: &APPLIANCE,
        name_rule: list_name,
        writers: Writers::Administrators,
        kubectl_columns: &[always("URLs", Cell::Value("/spec/urls")), AGE],
        ctl_columns: &[NAME, always("URLS", Cell::Truncated("/spec/urls"))],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        if self.spec.urls.is_empty() {
            checker.required("spec.urls", "a list needs at least one URL");
        }
        checker.at_most("spec.urls", self.spec.urls.len(), URLS_MAX, "use a second list");
        checker.unique_texts("spec.urls", &self.spec.urls, check_url);
        if let Some(every) = &self.spec.every {
            checker.text("spec.every", every, |text| match parse_duration(text) {
                Some(every) if (EVERY_MIN..=EVERY_MAX).contains(&every) => Ok(()),
                _ => Err("must be a duration from 1s to 8760h, such as 6h".to_owned()),
            });
        }
    }
}

object! {
    /// The URLs, and what the list is for.
    pub struct ListSourceSpec {
        /// The HTTPS URLs of the files that make the list. Every host and every user can read them.
        "urls" => urls: Vec<String>,
        /// The time between two downloads, such as 6h. The default is 24h.
        "every" => every: Option<String>,
        /// Whether the list is blocked. Otherwise rules can use it.
        "block" => block: bool,
        /// Leaves out private and reserved networks. A blocked list always does.
        "publicOnly" => public_only: bool,
        /// Leaves out up to 10 lines of each file that are no addresses. Otherwise one such line stops the updates of the list.
        "skipBadLines" => skip_bad_lines: bool,
    }
}

impl ListSourceSpec {
    /// The time between two downloads.
    pub fn period(&self) -> Duration {
        self.every.as_deref().and_then(parse_duration).unwrap_or(EVERY_DEFAULT)
    }
}

/// Checks the URL of a list, or the target of a redirect.
pub fn check_url(url: &str) -> Result<(), String> {
    let Some(rest) = url.strip_prefix("https://") else { return Err("must begin with https://".to_owned()) };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if authority.contains('@') {
        return Err("must not have a user or a password, because every host can read it".to_owned());
    }
    if authority.is_empty() || url.len() > URL_BYTES_MAX || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("must have a host, no blanks, and at most {URL_BYTES_MAX} ASCII characters"));
    }
    Ok(())
}

/// Checks the name of a list, which must also be valid as the value of a label.
fn list_name(text: &str) -> Result<(), String> {
    if text.is_empty() || text.contains(char::is_uppercase) {
        return Err("must be the name of a list, in lower case".to_owned());
    }
    name::label_value(text)
}
