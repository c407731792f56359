//! The messages at the end of a command over several resources, as in calicoctl.
//!
//! Unlike calicoctl, a failed `replace` is not counted as replaced.

use appliance_resources::{Kind, Message};

/// The commands that end with a summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Create,
    Apply,
    Replace,
    Delete,
    Validate,
}

impl Verb {
    pub(crate) fn infinitive(self) -> &'static str {
        match self {
            Verb::Create => "create",
            Verb::Apply => "apply",
            Verb::Replace => "replace",
            Verb::Delete => "delete",
            Verb::Validate => "validate",
        }
    }

    pub(crate) fn participle(self) -> String {
        match self {
            Verb::Apply => "applied".to_string(),
            verb => format!("{}d", verb.infinitive()),
        }
    }
}

/// The effect of a command on one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Created,
    Configured,
    Unchanged,
    Deleted,
    /// Not changed, because of `--skip-exists` or `--skip-not-exists`.
    Skipped,
    Valid,
}

impl Effect {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Effect::Created => "created",
            Effect::Configured => "configured",
            Effect::Unchanged => "unchanged",
            Effect::Deleted => "deleted",
            Effect::Skipped => "skipped",
            Effect::Valid => "valid",
        }
    }
}

/// The result for one resource: the effect, or the cause of the error.
#[derive(Clone, Debug)]
pub(crate) struct ResourceResult {
    pub(crate) kind: Kind,
    pub(crate) result: Result<Effect, Message>,
}

/// The texts for standard output and standard error, and whether anything failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) out: String,
    pub(crate) err: Message,
    pub(crate) failed: bool,
}

/// Summarises the results of `verb`. The `suffix` marks a dry run.
pub(crate) fn summarise(verb: Verb, results: &[ResourceResult], suffix: &str) -> Summary {
    let causes: Vec<&Message> = results.iter().filter_map(|entry| entry.result.as_ref().err()).collect();
    let done = results.len() - causes.len();
    let success =
        || format!("Successfully {} {done} {}{suffix}\n", verb.participle(), counted(results, "resource(s)"));
    if causes.is_empty() {
        return Summary { out: success(), err: Message::default(), failed: false };
    }
    if verb == Verb::Delete {
        let kind = counted(results, "resource");
        let lines =
            causes.into_iter().map(|cause| Message::from(format!("Failed to delete {kind}: ")).then(cause));
        let out = if done > 0 { success() } else { String::new() };
        return Summary { out, err: Message::join(lines, "\n").then("\n\n"), failed: true };
    }

    let out = if done > causes.len() { partial(verb, done, results) } else { String::new() };
    let heading = match (done, results.len()) {
        (0, 1) => format!("failed to {} {}", verb.infinitive(), counted(results, "resource")),
        (0, _) => format!("failed to {} any {}", verb.infinitive(), counted(results, "resources")),
        _ => "hit error".to_owned(),
    };
    let err = Message::from(heading).then(": [").then(Message::join(causes, " ")).then("]\n");
    Summary { out, err, failed: true }
}

/// The line "Partial success", in calicoctl's wording, but with "the first" only if that is true. Like calicoctl, the caller omits the line
/// if half of the resources or more have failed.
fn partial(verb: Verb, done: usize, results: &[ResourceResult]) -> String {
    let resources = counted(results, "resources");
    let first = if results[..done].iter().all(|entry| entry.result.is_ok()) { "the first " } else { "" };
    format!("Partial success: {} {first}{done} out of {} {resources}:\n", verb.participle(), results.len())
}

/// `'HostEndpoint' resources` if all have the same kind, otherwise `resources`.
fn counted(results: &[ResourceResult], noun: &str) -> String {
    match results {
        [first, rest @ ..] if rest.iter().all(|entry| entry.kind == first.kind) => {
            format!("'{}' {noun}", first.kind.name())
        }
        _ => noun.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: Result<Effect, &str> = Ok(Effect::Created);
    const EXISTS: Result<Effect, &str> =
        Err("resource already exists: HostEndpoint(endpoint1) with error: <nil>");

    fn check(verb: Verb, results: &[(Kind, Result<Effect, &str>)], out: &str, err: &str) {
        let results: Vec<ResourceResult> = results
            .iter()
            .map(|(kind, result)| ResourceResult { kind: *kind, result: result.map_err(Message::from) })
            .collect();
        let summary = summarise(verb, &results, "");
        assert_eq!((summary.out.as_str(), summary.err.to_string().as_str()), (out, err));
        assert_eq!(summary.failed, !err.is_empty());
    }

    #[test]
    fn summaries_have_calicoctl_wording() {
        let (hep, gnp) = (Kind::HostEndpoint, Kind::GlobalNetworkPolicy);
        check(Verb::Create, &[(hep, OK)], "Successfully created 1 'HostEndpoint' resource(s)\n", "");
        check(Verb::Apply, &[(hep, OK), (gnp, OK)], "Successfully applied 2 resource(s)\n", "");
        check(
            Verb::Create,
            &[(hep, EXISTS)],
            "",
            "failed to create 'HostEndpoint' resource: [resource already exists: HostEndpoint(endpoint1) with error: <nil>]\n",
        );
        check(
            Verb::Create,
            &[(hep, EXISTS), (hep, OK), (hep, OK)],
            "Partial success: created 2 out of 3 'HostEndpoint' resources:\n",
            "hit error: [resource already exists: HostEndpoint(endpoint1) with error: <nil>]\n",
        );
        check(Verb::Apply, &[(hep, Err("a")), (hep, OK)], "", "hit error: [a]\n");
        check(
            Verb::Create,
            &[(hep, Err("a")), (hep, Err("b"))],
            "",
            "failed to create any 'HostEndpoint' resources: [a b]\n",
        );
        check(
            Verb::Validate,
            &[(hep, Err("a")), (gnp, Err("b"))],
            "",
            "failed to validate any resources: [a b]\n",
        );
        check(
            Verb::Apply,
            &[(hep, OK), (gnp, OK), (gnp, Err("a"))],
            "Partial success: applied the first 2 out of 3 resources:\n",
            "hit error: [a]\n",
        );
    }

    #[test]
    fn deletion_reports_each_failure() {
        let hep = Kind::HostEndpoint;
        let gone = Err("resource does not exist: HostEndpoint(blah) with error: <nil>");
        check(
            Verb::Delete,
            &[(hep, Ok(Effect::Deleted)), (hep, gone), (hep, Ok(Effect::Deleted))],
            "Successfully deleted 2 'HostEndpoint' resource(s)\n",
            "Failed to delete 'HostEndpoint' resource: resource does not exist: HostEndpoint(blah) with error: <nil>\n\n",
        );
        check(
            Verb::Delete,
            &[(hep, Err("a")), (Kind::Tier, Err("b"))],
            "",
            "Failed to delete resource: a\nFailed to delete resource: b\n\n",
        );
    }
}
