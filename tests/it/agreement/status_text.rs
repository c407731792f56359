//! The lists of services in the texts of `status` and of the preview agree with the packets.

use super::findings::{Disagreement, disagreement};
use super::round::{Offer, Round};
use super::status::{Claim, compare};

const OPEN: [&str; 3] = ["Listening, open", "Protocols, open", "Stays open"];
const CLOSED: [&str; 3] = ["Listening, closed", "Protocols, closed", "Will be closed"];

/// The output of a command, with lines such as `Only on eth1: 22/tcp (sshd), 80/tcp`.
pub(super) struct Text<'a>(pub(super) &'a str);

pub(super) fn check(round: &Round<'_>, host: &str, text: &Text<'_>, subject: &str) -> Vec<Disagreement> {
    let mut found = Vec::new();
    for (offer, packets) in round.offers(host) {
        let titles = text.titles_of(offer);
        if !titles.iter().any(|title| OPEN.contains(title) || CLOSED.contains(title)) {
            found.push(disagreement(format!("{subject} lacks a service"), packets[0].probe));
        }
        for title in titles {
            let mut packets = packets.clone();
            let claim = if OPEN.contains(&title) {
                Claim::OpenForSome
            } else if CLOSED.contains(&title) {
                Claim::Closed
            } else if let Some(interfaces) = title.strip_prefix("Only on ") {
                packets.retain(|packet| interfaces.split(", ").all(|name| name != packet.arriving(host)));
                Claim::Closed
            } else if title == "Only for guests" {
                let bridges = round.site.layout(host).inner_bridges();
                packets.retain(|packet| !bridges.contains(&packet.arriving(host)));
                Claim::Closed
            } else {
                continue;
            };
            found.extend(compare(round, host, &packets, claim, &format!("{subject}, line \"{title}\"")));
        }
    }
    found
}

impl Text<'_> {
    /// The titles of the lines that list the service.
    pub(super) fn titles_of(&self, offer: Offer) -> Vec<&str> {
        let service = offer.service.to_string();
        let address = offer.forwarded_at.map(|address| format!("{address})"));
        let is_offer = |item: &str| {
            let (name, remark) = item.split_once(' ').unwrap_or((item, ""));
            name == service && remark.strip_prefix("(published at ") == address.as_deref()
        };
        self.items().filter(|(_, item)| is_offer(item)).map(|(title, _)| title).collect()
    }

    /// The items of the line with this title.
    pub(super) fn line(&self, wanted: &str) -> Vec<&str> {
        self.items().filter(|(title, _)| *title == wanted).map(|(_, item)| item).collect()
    }

    fn items(&self) -> impl Iterator<Item = (&str, &str)> {
        // A long list ends with "and 3 more".
        let lines = self.0.lines().filter_map(|line| line.split(" and ").next()?.split_once(": "));
        lines.flat_map(|(title, list)| list.split(", ").map(move |item| (title.trim(), item.trim())))
    }
}
