//! The views of `token list`, `credential list` and `ca status`, which show what admits hosts and users to the cluster.

use appliance_protocol::ca::CaStatus;
use appliance_protocol::credentials::{CredentialInfo, TokenInfo};
use appliance_resources::Message;
use appliance_resources::expiry::Time;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use crate::facts::{ca, token};
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::{Mark, Screen, Tone};
use crate::views::table::{Cell, cell, plain};
use crate::views::words::left;

/// The length of `2027-01-03` at the beginning of a time.
const DATE_LENGTH: usize = 10;

pub(crate) fn tokens(screen: Screen, tokens: &[TokenInfo], now: Time) -> Page {
    let mut page = Page::new(screen);
    if tokens.is_empty() {
        page.message(
            0,
            Message::from("No token is valid, so no host can join. To add a host: ").ctl("token create"),
            Tone::Plain,
        );
        return page;
    }

    let row = |info: &TokenInfo| {
        let uses = info.uses_left.map_or_else(|| "any".to_owned(), |uses| uses.to_string());
        vec![cell(&info.id, Tone::Strong), plain(end(&info.expires, now)), plain(uses), details(info)]
    };
    page.table(&["TOKEN", "ENDS", "USES LEFT", "DETAILS"], &Vec::from_iter(tokens.iter().map(row)));

    page.separate();
    page.message(INDENT, Message::from("To end a token now: ").ctl("token revoke TOKEN"), Tone::Faint);
    page
}

/// What a host gets from a token, and who has used it.
fn details(info: &TokenInfo) -> Cell {
    let mut details = match info.restricted {
        true => cell("restricted", Tone::Plain),
        false => cell("administers all hosts", Tone::Warning),
    };

    let mut remarks = Vec::from_iter(info.node_name.as_ref().map(|name| format!("only for {name}")));
    remarks.push(token::protection(info));
    if !info.used_by.is_empty() {
        remarks.push(format!("used by {}", first_names(&info.used_by, NAMED_MAX)));
    }
    if !info.description.is_empty() {
        remarks.push(format!("\"{}\"", info.description));
    }
    remarks.retain(|remark| !remark.is_empty());

    details.extend(remarks.iter().map(|remark| Span::plain(format!("  {remark}"))));
    details
}

pub(crate) fn credentials(screen: Screen, credentials: &[CredentialInfo], now: Time) -> Page {
    let mut page = Page::new(screen);

    if credentials.is_empty() {
        let text = Message::from("No user has a credential. To create one: ").ctl("kubeconfig --role viewer");
        page.message(0, text, Tone::Plain);
    } else {
        let row = |CredentialInfo { id, user, role, expires, created_by, .. }: &CredentialInfo| {
            vec![
                cell(id, Tone::Strong),
                plain(user),
                plain(role),
                plain(end(expires, now)),
                plain(created_by),
            ]
        };
        page.table(
            &["ID", "USER", "ROLE", "ENDS", "CREATED BY"],
            &Vec::from_iter(credentials.iter().map(row)),
        );

        page.separate();
        page.message(INDENT, Message::from("To end one now: ").ctl("credential revoke ID"), Tone::Faint);
    }

    let text = "Root on an unrestricted host needs no credential. -o wide says what else this list can lack.";
    page.message(if credentials.is_empty() { 0 } else { INDENT }, text, Tone::Faint);
    page
}

pub(crate) fn authority(screen: Screen, status: &CaStatus) -> Page {
    let mut page = Page::new(screen);
    let is_rotating = status.phase != "stable" || ca::is_unfinished(status);

    let (mark, text) = match is_rotating {
        true => (Mark::Attention, "The cluster is replacing its certificate authority"),
        false => (Mark::Protected, "All hosts use one certificate authority"),
    };
    page.paragraph(0, &[page.mark(mark), Span::new(text, Tone::Strong)]);

    let row = |certificate: &_| {
        let [fingerprint, state, end] = ca::row(certificate);
        vec![plain(fingerprint), plain(state), plain(end.get(..DATE_LENGTH).unwrap_or(&end))]
    };
    page.separate();
    page.table(
        &["FINGERPRINT", "STATE", "VALID UNTIL"],
        &Vec::from_iter(status.certificates.iter().map(row)),
    );

    if is_rotating {
        page.separate();
        page.message(INDENT, ca::next_step(status), Tone::Plain);
    }
    page
}

/// An expiry time as `in 2 h`. It is the time itself if that has passed, or if the clock of this machine is not set.
fn end(time: &str, now: Time) -> String {
    let left = time.parse().ok().and_then(|end| left(end, now));
    left.map_or_else(|| time.to_owned(), |left| format!("in {left}"))
}
