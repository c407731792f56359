//! The preview of `protect`: what closes on a host, what stays open, and the commands that change that.

use appliance_analysis::exposure::HostExposure;
use appliance_resources::Message;

use super::page::{INDENT, Page, Span};
use super::screen::{Screen, Tone};
use crate::facts::preview::{Keep, Preview};

pub(crate) fn render(screen: Screen, hosts: &[HostExposure], keep: Keep) -> Page {
    let mut page = Page::new(screen);
    for host in hosts {
        let Preview { facts, advice, problems } = Preview::of(host, keep);

        page.paragraph(0, &[Span::new(format!("{} after this change:", host.name), Tone::Strong)]);
        page.facts(&facts);
        for line in advice {
            page.message(INDENT, line, Tone::Plain);
        }
        for problem in problems {
            page.message(INDENT, Message::from("Problem: ").then(problem), Tone::Bad);
        }
        page.separate();
    }
    page
}
