//! The views of `token list`, `credential list` and `ca status`, which show what admits hosts and users to the cluster.

use appliance_protocol::ca::{CaCertificate, CaStatus};
use appliance_protocol::credentials::{CredentialInfo, CredentialKind, TokenInfo, unrecorded_note};
use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use crate::facts::clock::Clock;
use crate::facts::detail::Detail;
use crate::facts::token;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::{Mark, Screen, Tone};
use crate::views::table::{Cell, cell, plain};

/// The length of `2027-01-03` at the beginning of a time.
const DATE_LENGTH: usize = 10;

/// How much of the hash of a certificate is shown.
const FINGERPRINT_CHARS: usize = 16;

pub(crate) fn tokens(screen: Screen, tokens: &[TokenInfo], clock: Clock, is_wide: bool) -> Page {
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
        vec![
            cell(&info.id, Tone::Strong),
            plain(end(&info.expires, clock)),
            plain(uses),
            details(info, screen.detail(is_wide)),
        ]
    };
    page.table(&["TOKEN", "ENDS", "USES LEFT", "DETAILS"], &Vec::from_iter(tokens.iter().map(row)));

    page.separate();
    page.message(INDENT, Message::from("To end a token now: ").ctl("token revoke TOKEN"), Tone::Faint);
    page
}

/// What a host gets from a token, and who has used it.
fn details(info: &TokenInfo, detail: Detail) -> Cell {
    let mut details = match info.restricted {
        true => cell("restricted", Tone::Plain),
        false => cell("administers all hosts", Tone::Warning),
    };

    let mut remarks = Vec::from_iter(info.node_name.as_ref().map(|name| format!("only for {name}")));
    remarks.push(token::protection(info));
    if !info.used_by.is_empty() {
        remarks.push(format!("used by {}", first_names(&info.used_by, detail.limit(NAMED_MAX))));
    }
    if detail.is_wide() {
        remarks.push(format!("created by {}", info.created_by));
    }
    if !info.description.is_empty() {
        remarks.push(format!("\"{}\"", info.description));
    }
    remarks.retain(|remark| !remark.is_empty());

    details.extend(remarks.iter().map(|remark| Span::plain(format!("  {remark}"))));
    details
}

pub(crate) fn credentials(
    screen: Screen,
    credentials: &[CredentialInfo],
    clock: Clock,
    is_wide: bool,
) -> Page {
    let mut page = Page::new(screen);

    if credentials.is_empty() {
        let text = Message::from("No user has a credential. To create one: ").ctl("kubeconfig --role viewer");
        page.message(0, text, Tone::Plain);
    } else {
        let row = |CredentialInfo { id, kind, user, role, created, expires, created_by }: &CredentialInfo| {
            let kind = if matches!(kind, CredentialKind::Certificate) { "certificate" } else { "token" };
            let cells = [user, role, &end(expires, clock), created_by, created, kind].map(plain);
            Vec::from_iter([cell(id, Tone::Strong)].into_iter().chain(cells))
        };
        // The table has no column for a cell without a heading.
        let headings = ["ID", "USER", "ROLE", "ENDS", "CREATED BY", "CREATED", "KIND"];
        page.table(&headings[..if is_wide { 7 } else { 5 }], &Vec::from_iter(credentials.iter().map(row)));

        page.separate();
        page.message(INDENT, Message::from("To end one now: ").ctl("credential revoke ID"), Tone::Faint);
    }

    let rest = if is_wide { unrecorded_note() } else { "-o wide says what else this list can lack.".into() };
    let text = Message::from("Root on an unrestricted host needs no credential. ").then(rest);
    page.message(if credentials.is_empty() { 0 } else { INDENT }, text, Tone::Faint);
    page
}

pub(crate) fn authority(screen: Screen, status: &CaStatus) -> Page {
    let mut page = Page::new(screen);
    let is_rotating = status.phase != "stable"
        || status.certificates.iter().any(|certificate| certificate.state == "previous");

    let (mark, text) = match is_rotating {
        true => (Mark::Attention, "The cluster is replacing its certificate authority"),
        false => (Mark::Protected, "All hosts use one certificate authority"),
    };
    page.paragraph(0, &[page.mark(mark), Span::new(text, Tone::Strong)]);

    let row = |CaCertificate { sha256, not_after, state }: &CaCertificate| {
        let start = |text: &Option<String>, length| {
            String::from_iter(text.iter().flat_map(|text| text.chars()).take(length))
        };
        vec![plain(start(sha256, FINGERPRINT_CHARS)), plain(state), plain(start(not_after, DATE_LENGTH))]
    };
    page.separate();
    page.table(
        &["FINGERPRINT", "STATE", "VALID UNTIL"],
        &Vec::from_iter(status.certificates.iter().map(row)),
    );

    if is_rotating {
        page.separate();
        let next_step = match status.waiting_for.join(", ") {
            hosts if !hosts.is_empty() => format!("Waiting for: {hosts}").into(),
            _ if status.message.is_empty() => "The rotation continues automatically.".into(),
            _ => Message::received(&status.message_parts, &status.message),
        };
        page.message(INDENT, next_step, Tone::Plain);
    }
    page
}

/// An expiry time as `in 2 h`. It is the time itself if the clock does not give a remaining time.
fn end(time: &str, clock: Clock) -> String {
    let left = time.parse().ok().and_then(|end| clock.left(end));
    left.map_or_else(|| time.to_owned(), |left| format!("in {left}"))
}
