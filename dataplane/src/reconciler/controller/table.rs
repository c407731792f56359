//! The wanted table: all from which a change of the kernel is made.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::ResourceKey;
use appliance_resources::packet::live_trace::Flow;

use crate::foreign_drops::schedule::Watch;
use crate::local_rules::LocalObjects;
use crate::nft::Ruleset;
use crate::policy::{Desired, Structure};
use crate::reconciler::controller::trials::Trials;
use crate::rule_renderer::{Cache, RenderOptions, refresh, render, render_again};
use crate::{foreign_drops, live_trace};

/// The stored policy, and what the kernel has beside it. Only the stored policy is saved.
#[derive(Default)]
pub(crate) struct Table {
    options: RenderOptions,
    cache: Cache,
    /// `None` until the store and the interfaces are known.
    stored: Option<Stored>,
    trials: Trials,
    /// Their rules are part of the stored policy, but their timers are not.
    local_rules: LocalObjects,
    live_trace: Option<Vec<Flow>>,
    /// The chains that observe other tables.
    watch: Watch,
}

/// The policy of the store for this host, and its rules.
pub(crate) struct Stored {
    desired: Desired,
    /// The rendered structure. It differs from that of `desired` if there are endpoints in quarantine.
    structure: Arc<Structure>,
    ruleset: Ruleset,
    /// The endpoints whose policy the kernel has refused, and its error.
    quarantined: BTreeMap<ResourceKey, String>,
}

impl Table {
    pub(super) fn new(options: RenderOptions) -> Table {
        Table { options, ..Table::default() }
    }

    pub(crate) fn options(&self) -> &RenderOptions {
        &self.options
    }

    pub(crate) fn stored(&self) -> Option<&Stored> {
        self.stored.as_ref()
    }

    pub(crate) fn trials(&self) -> &Trials {
        &self.trials
    }

    pub(crate) fn local_rules(&self) -> &LocalObjects {
        &self.local_rules
    }

    pub(crate) fn watch(&self) -> &Watch {
        &self.watch
    }

    /// Adds the chains of the live trace and of the observer.
    pub(crate) fn with_traces<'a>(&self, mut ruleset: Cow<'a, Ruleset>) -> Cow<'a, Ruleset> {
        if let Some(flows) = &self.live_trace {
            live_trace::add_rules(ruleset.to_mut(), flows);
        }
        if !self.watch.spans.is_empty() {
            foreign_drops::rules::add_rules(ruleset.to_mut(), &self.watch);
        }
        ruleset
    }

    /// Renders a new result of the calculation. Returns the earlier one, unless only the members of sets have changed.
    pub(super) fn set_stored(&mut self, desired: Desired) -> Option<Stored> {
        match &mut self.stored {
            Some(stored) if Arc::ptr_eq(&stored.desired.structure, &desired.structure) => {
                stored.desired = desired;
                let rendered = stored.rendered();
                refresh(&mut stored.ruleset, &rendered, &self.options.prefix, &mut self.cache);
                None
            }
            // The kernel may accept the changed policies, so no endpoint stays in quarantine.
            _ => {
                let ruleset = render_again(&desired, &self.options, &mut self.cache);
                let structure = Arc::clone(&desired.structure);
                self.stored.replace(Stored { desired, structure, ruleset, quarantined: BTreeMap::new() })
            }
        }
    }

    pub(super) fn set_quarantine(&mut self, stored: Stored) {
        self.stored = Some(stored);
    }

    /// Changes the options, and renders the stored policy and the trial again.
    pub(super) fn render_with(&mut self, edit: impl FnOnce(&mut RenderOptions)) {
        edit(&mut self.options);

        if let Some(stored) = &mut self.stored {
            stored.ruleset = render_again(&stored.rendered(), &self.options, &mut self.cache);
            self.trials.render_again(&self.options);
        }
    }

    /// Renders a result of the trial's calculation.
    pub(super) fn set_trial(&mut self, desired: &Desired) {
        if let Some(stored) = &self.stored {
            self.trials.render(desired, &stored.desired, &self.options);
        }
    }

    /// Decides which lists of networks the trial does not share with the stored policy.
    pub(super) fn separate_trial_lists(&mut self) {
        if let Some(stored) = &self.stored {
            self.trials.separate_lists(&stored.ruleset);
        }
    }

    pub(super) fn trials_mut(&mut self) -> &mut Trials {
        &mut self.trials
    }

    pub(super) fn set_local_rules(&mut self, rules: LocalObjects) {
        self.options.timers = rules.values().map(|local| local.timer).collect();
        self.local_rules = rules;
    }

    pub(super) fn set_live_trace(&mut self, flows: Option<Vec<Flow>>) {
        self.live_trace = flows;
    }

    /// Removes the chains of the live trace. Returns whether there were any.
    pub(super) fn end_live_trace(&mut self) -> bool {
        self.live_trace.take().is_some()
    }

    pub(super) fn set_watch(&mut self, watch: Watch) {
        self.watch = watch;
    }

    /// Removes the chains of the observer. Returns whether there were any.
    pub(super) fn end_watch(&mut self) -> bool {
        !std::mem::take(&mut self.watch).spans.is_empty()
    }
}

impl Stored {
    /// The same policy, but rendered as `closed`, in which the quarantined endpoints deny everything.
    pub(crate) fn with_quarantine(
        &self,
        closed: Desired,
        quarantined: BTreeMap<ResourceKey, String>,
        options: &RenderOptions,
    ) -> Stored {
        let ruleset = render(&closed, options);
        Stored { desired: self.desired.clone(), structure: closed.structure, ruleset, quarantined }
    }

    pub(crate) fn desired(&self) -> &Desired {
        &self.desired
    }

    pub(crate) fn structure(&self) -> &Arc<Structure> {
        &self.structure
    }

    pub(crate) fn ruleset(&self) -> &Ruleset {
        &self.ruleset
    }

    pub(crate) fn quarantined(&self) -> &BTreeMap<ResourceKey, String> {
        &self.quarantined
    }

    fn rendered(&self) -> Desired {
        Desired { structure: Arc::clone(&self.structure), ..self.desired.clone() }
    }
}
