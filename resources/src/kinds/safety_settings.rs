//! SafetySettings: rules for changes of policy. There is one object, `default`. This kind is not from Calico.

use super::{
    Definition,
    definition::{AGE, APPLIANCE, Cell, KindInfo, NAME, Writers, always},
    kind,
};
use crate::schema::object;

/// The name of the only object.
pub const SAFETY_SETTINGS: &str = "default";

kind! {
    /// Rules for changes of policy. The only object has the name default.
    SafetySettings {
        /// The rules.
        spec: SafetySettingsSpec,
    }
}

impl Definition for SafetySettings {
    const INFO: KindInfo = KindInfo {
        name: "SafetySettings",
        plural: "safetysettings",
        group: &APPLIANCE,
        name_rule: only_default,
        writers: Writers::Administrators,
        kubectl_columns: &[always("RequireTrial", Cell::Value("/spec/requireTrial")), AGE],
        ctl_columns: &[NAME, always("REQUIRETRIAL", Cell::Value("/spec/requireTrial"))],
        ..KindInfo::DEFAULT
    };
}

object! {
    /// The rules.
    pub struct SafetySettingsSpec {
        /// Whether a change of policy must begin as a trial. Then a direct change is refused.
        "requireTrial" => require_trial: bool,
        /// The users that may change policy directly, for example those of automation.
        "exemptUsers" => exempt_users: Vec<String>,
    }
}

fn only_default(name: &str) -> Result<(), String> {
    match name {
        SAFETY_SETTINGS => Ok(()),
        _ => Err(format!("must be {SAFETY_SETTINGS}: there is only one object of this kind")),
    }
}
