//! Provokes each kind of warning in each direction, for each IP version, and for a TCP port and a range of UDP ports.

use super::lists::{WAYS, Way};
use crate::names::{GAME, OFFICE, PHONE, STRANGER, WEB, service};
use crate::parse;
use crate::step::Step;

const START: &str = "
    join host1 --label role=web
    protect host1 --outgoing closed --forward closed";

/// `RULE` is followed by the hosts of a rule, and `OTHER` by its other end. These steps leave no rule behind.
const CONFLICTS: &str = "
    # A label begins an allow, and a deny for everybody overrules that.
    allow RULE role=db OTHER ADDRESS
    label hep protected-host1 role=db
    deny RULE host1

    # Other rules decide in spite of these commands.
    allow RULE host1 OTHER ADDRESS
    deny RULE all OTHER ADDRESS --remove
    deny RULE host1 --remove
    allow RULE host1 OTHER ADDRESS --remove

    # The command for another rule changes the list of a deny, which ends and begins again.
    deny RULE host1 OTHER partners --list ADDRESS
    deny 5432/tcp --from partners --to host1 --list STRANGER
    undo
    deny RULE host1 OTHER partners --remove

    # A label ends the allow.
    protect host1 --label role=web
    allow RULE role=db OTHER ADDRESS --remove";

/// A label begins and ends NAT, and rules that name no address.
const FOR_EVERYBODY: &str = "
    allow 80/tcp,2456-2457/udp --out --from role=db
    port-forward 80/tcp --to :8080 --at role=db
    port-forward 2456-2457/udp --to fd00:1::2 --at role=db
    masquerade --on wg0 --out-on dmz --at role=db
    label node host1 role=db
    undo";

pub(crate) fn sequences() -> Vec<Vec<Step>> {
    let texts = WAYS.into_iter().map(conflicts).chain([FOR_EVERYBODY.to_owned()]);

    texts.map(|text| parse::steps(&format!("{START}{text}"))).collect()
}

fn conflicts((way, own, other): Way) -> String {
    let mut text = String::new();
    for address in [OFFICE, PHONE] {
        for port in [WEB, GAME].map(service) {
            text += &CONFLICTS.replace("RULE", &format!("{port} {way} {own}")).replace("ADDRESS", address);
        }
    }

    text.replace("OTHER", other).replace("STRANGER", STRANGER)
}
