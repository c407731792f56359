//! Plans the policy of one rule of `allow` or `deny`: adds it, changes it or removes it.
//!
//! A command builds on the stored rule. It keeps the options that it does not name, with their ends (`periods.rs`), and the rule's
//! *holders*, which are the application profiles that need it (`profiles.rs`).

use appliance_resources::command::WarningReason;
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::expiry::Time;
use appliance_resources::protection::{COMMAND, COMMENT};
use appliance_resources::validate::ANNOTATIONS_BYTES_MAX;
use appliance_resources::{Action, AnyResource, GlobalNetworkPolicy, Message, ObjectMeta};

use super::id::{Ends, RuleId, policy_name};
use super::periods::{NamedOptions, Periods};
use super::profiles::{Addition, Holders, Profiles};
use crate::plan::{ObjectPlan, metadata};
use crate::source::{PlanError, Source};
use crate::text::quoted_words;

/// What a command asks of a rule.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    /// `None` leaves the comment, and an empty text removes it.
    pub(super) comment: Option<&'a str>,
    /// The comment if neither the command nor the stored rule has one.
    pub(super) default_comment: Option<&'a str>,
    pub(super) named: NamedOptions,
    pub(super) end: Option<Time>,
    /// Whether the option and the end of an existing rule are forgotten.
    pub(super) replaces: bool,
    pub(super) profiles: &'a Profiles,
}

impl<'a> Wanted<'a> {
    /// A permanent rule without an option.
    pub(crate) fn plain(default_comment: Option<&'a str>, profiles: &'a Profiles) -> Wanted<'a> {
        Wanted {
            comment: None,
            default_comment,
            named: NamedOptions::default(),
            end: None,
            replaces: false,
            profiles,
        }
    }

    /// The holders of the rule, if they change.
    fn holders(
        &self,
        source: &dyn Source,
        id: &RuleId,
        stored: Option<&AnyResource>,
    ) -> Result<Option<Holders>, PlanError> {
        let edits = self.replaces || !self.named.is_empty() || self.default_comment.is_some();

        self.profiles.after_addition(
            source,
            id,
            stored,
            &Addition { end: self.end, comment: self.comment, edits },
        )
    }
}

/// Plans a rule of `protect --allow`. Scripts repeat that command, so it leaves a rule that a user has made narrower.
pub(crate) fn add_unless_permanent(
    source: &dyn Source,
    plan: &mut ObjectPlan,
    id: &RuleId,
    ends: &Ends,
    wanted: Wanted<'_>,
    now: Time,
) -> Result<(), PlanError> {
    let is_permanent =
        |stored: &AnyResource| stored.expiries().next().is_none() || Periods::of(stored).is_permanent();
    let Some(stored) = source.get(&id.key())?.filter(is_permanent) else {
        return add(source, plan, id, ends, wanted, now);
    };
    if stored.policy() != Some(&id.spec(ends, &Periods::of(&stored))?) {
        plan.warn(WarningReason::Kept, format!("{} was edited, and stays as it is", stored.key()));
    }

    if let Some(holders) = wanted.holders(source, id, Some(&stored))? {
        let mut policy = stored.clone();
        holders.record(&mut policy);
        plan.put(policy, Some(&stored));
    } else {
        plan.keep(&stored);
    }
    Ok(())
}

/// Plans the policy of one rule.
pub(super) fn add(
    source: &dyn Source,
    plan: &mut ObjectPlan,
    id: &RuleId,
    ends: &Ends,
    wanted: Wanted<'_>,
    now: Time,
) -> Result<(), PlanError> {
    let key = id.key();
    let stored = source.get(&key)?;
    let mut periods = earlier_periods(plan, id, ends, stored.as_ref(), wanted, now)?;
    periods.set(wanted.named, wanted.end);

    let has_comment = stored.as_ref().is_some_and(|stored| stored.meta().annotations.contains_key(COMMENT));
    let comment = if has_comment { wanted.comment } else { wanted.comment.or(wanted.default_comment) };
    let mut policy = policy(id, ends, &periods, comment, stored.as_ref())?;
    let is_planned_differently = plan.object(&key).is_some_and(|first| first.policy() != policy.policy());
    if is_planned_differently {
        plan.warn_of_second_version(&id.command());
        return Ok(());
    }

    // A rule that only gets another holder is reported as unchanged.
    let is_changed = stored.as_ref().is_none_or(|stored| {
        stored.policy() != policy.policy() || stored.meta().annotations != policy.meta().annotations
    });
    if let Some(holders) = wanted.holders(source, id, stored.as_ref())? {
        holders.record(&mut policy);
    }
    plan.put(policy, stored.as_ref());

    let action = if id.action == Action::Allow { ResultAction::Allow } else { ResultAction::Deny };
    plan.report(ResultLine {
        periods: periods.for_result(),
        ..ResultLine::new(action, id.to_string(), is_changed)
    });

    if wanted.named.option.is_none()
        && let Some(flag) = periods.flag_without_option()
    {
        plan.warn(
            WarningReason::Kept,
            Message::from("the rule keeps its option; to remove that: ")
                .ctl(format!("{} {flag}", quoted_words(id.arguments()))),
        );
    }
    Ok(())
}

/// The periods of the stored rule that the command builds on. Warns of what the command replaces.
fn earlier_periods(
    plan: &mut ObjectPlan,
    id: &RuleId,
    ends: &Ends,
    stored: Option<&AnyResource>,
    wanted: Wanted<'_>,
    now: Time,
) -> Result<Periods, PlanError> {
    let mut periods = stored.map(Periods::of).unwrap_or_default();
    if wanted.replaces {
        periods = Periods::default();
    } else if let Some(stored) = stored
        && stored.policy() != Some(&id.spec(ends, &periods)?)
    {
        // The stored policy differs from the one that its command would write.
        let command = id.command();
        let cause = if RuleId::of_unedited(stored).is_none() {
            "was edited"
        } else if id.has_clients_as_servers(stored) {
            "was written when all values of its --except counted as servers"
        } else {
            "was written when a name in it had another meaning, as a host, a list or a name in DNS"
        };
        if wanted.end.is_some() && periods.is_permanent() {
            return Err(format!(
                "the rule `{command}` {cause}, and a rule with --for would replace it for good; edit it again, or omit --for"
            )
            .into());
        }
        let message = Message::from(format!("the rule `{command}` {cause}, and this command replaces it; "))
            .mention("history")
            .then(" has the old version");
        plan.warn(WarningReason::Replaced, message);
    }

    periods.remove_ended(now);
    if let Some(end) = periods.end()
        && !wanted.named.is_empty()
        && wanted.end.is_none()
    {
        plan.warn(
            WarningReason::Replaced,
            format!(
                "the rule would have ended at {end}, and is permanent now, because the command has no --for"
            ),
        );
    }
    Ok(periods)
}

/// The policy of a rule. Without a `comment`, that of the stored one stays, and an empty one removes it.
pub(crate) fn policy(
    id: &RuleId,
    ends: &Ends,
    periods: &Periods,
    comment: Option<&str>,
    stored: Option<&AnyResource>,
) -> Result<AnyResource, String> {
    let command = id.command();
    if command.len() > ANNOTATIONS_BYTES_MAX && stored.is_none() {
        let bytes = command.len();
        return Err(format!(
            "the rule has {bytes} bytes with its addresses, and the limit is {ANNOTATIONS_BYTES_MAX}; put the addresses into a list"
        ));
    }

    let mut metadata = metadata(&policy_name(&command), stored);
    metadata.annotations.insert(COMMAND.to_owned(), command);
    set_comment(&mut metadata, comment);

    Ok(GlobalNetworkPolicy { metadata, spec: id.spec(ends, periods)? }.into())
}

fn set_comment(metadata: &mut ObjectMeta, comment: Option<&str>) {
    if comment == Some("") {
        metadata.annotations.remove(COMMENT);
    } else if let Some(comment) = comment {
        metadata.annotations.insert(COMMENT.to_owned(), comment.to_owned());
    }
}

/// Removes a rule, unless another profile needs it. A rule that does not exist is no error, so that a script can be repeated.
pub(super) fn remove(
    source: &dyn Source,
    plan: &mut ObjectPlan,
    id: &RuleId,
    profiles: &Profiles,
    now: Time,
) -> Result<(), PlanError> {
    let Some(stored) = source.get(&id.key())? else {
        plan.depend_on(id.key(), None);
        let is_changed = false;
        plan.report(ResultLine::new(ResultAction::Remove, id.command(), is_changed));
        return Ok(());
    };

    let holders = profiles.after_removal(source, id, &stored, now)?;
    if holders.is_empty() {
        plan.delete(&stored);
        let is_changed = true;
        plan.report(ResultLine::new(ResultAction::Remove, id.command(), is_changed));
        return Ok(());
    }

    // The rule stays for its other holders. Unless it was edited, it ends with the last of them.
    let mut kept = stored.clone();
    if let Some(end) = holders.end()
        && RuleId::of_unedited(&stored).is_some()
    {
        let mut periods = Periods::of(&stored);
        periods.end_at(end);
        kept = policy(id, &id.ends_in(&stored)?, &periods, None, Some(&stored))?;
    }
    if profiles.names_comment_of(&stored) {
        set_comment(kept.meta_mut(), Some(holders.profile_names().next().unwrap_or_default()));
    }
    holders.record(&mut kept);
    plan.put(kept, Some(&stored));

    let state = if id.action == Action::Allow { "open" } else { "denied" };
    plan.note(format!("{} stays {state}, because {}", id.ports, holders.reason()));
    Ok(())
}
