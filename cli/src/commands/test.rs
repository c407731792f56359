//! `test`: runs the cases of PolicyTests, the stored assertions about which connections the policy allows and denies. With `-f`, the files
//! stand for the whole cluster, and no node is needed.

use std::collections::BTreeMap;

use appliance_analysis::policy_tests::{self, CaseReport};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_protocol::queries::test_run::TestRunRequest;
use appliance_resources::ReportedAddresses;
use appliance_resources::expiry::Time;
use serde_json::json;

use crate::args::{Test, TestFormat};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::manifest::{self, Manifest};
use crate::output::test_report;
use crate::write::writer::check_offline;

pub(crate) async fn run(args: &Test, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (cases, place) = if args.input.filename.is_some() {
        let Some(manifests) = manifest::read_without_warnings(&args.input, env)? else {
            return Ok(ExitStatus::Success);
        };
        let cases = in_files(&manifests, env.now.into())?;
        manifest::warn(&manifests, &mut env.console);
        (cases, "the input")
    } else {
        (env.client()?.query(&TestRunRequest {}).await?.cases, "the cluster")
    };
    if cases.is_empty() {
        return Err(
            format!("{place} has no PolicyTest; `appliance explain policytest` describes this kind").into()
        );
    }
    let has_passed = cases.iter().all(|case| case.passed);
    env.console.note_json(|| json!({"passed": has_passed, "cases": cases}));
    env.console.out(&match args.output {
        TestFormat::Text => test_report::text(&cases),
        TestFormat::Junit => test_report::junit(&cases),
    });
    Ok(if has_passed { ExitStatus::Success } else { ExitStatus::TestFailed })
}

/// Evaluates the tests in the manifests against the other objects in them.
fn in_files(manifests: &[Manifest], now: Time) -> Result<Vec<CaseReport>, CommandError> {
    let (mut objects, mut sources) = (Vec::new(), BTreeMap::new());
    for manifest in manifests {
        let Manifest { origin, target, .. } = manifest;
        let source = &origin.source;
        check_offline(manifest).map_err(|why| origin.lines(&why))?;
        if let Some(first) = sources.insert(target, source) {
            return Err(format!("{source}: {target} is also in {first}; remove one of them").into());
        }
        let mut object = manifest.resource.clone();
        object.set_defaults();
        objects.push(object);
    }
    let cluster = PreparedPolicy::new(objects, &ReportedAddresses::default(), Vec::new());
    Ok(policy_tests::run(&cluster.at(now).unwrap_or(cluster), &|| true).unwrap_or_default())
}
