//! `apply --prune` with a directory that changes, as in git.

use std::fs;

use appliance_tests::ctl::CommandOutput;
use appliance_tests::testbed::{ALLOWING, Testbed, object};
use tempfile::TempDir;

struct Repository {
    testbed: Testbed,
    folder: TempDir,
}

impl Repository {
    /// A tier with a policy, a set and an endpoint, which are stored. A set of somebody else is stored too.
    fn new() -> Repository {
        let testbed = Testbed::enforcing(ALLOWING);
        testbed.node.apply(&object("GlobalNetworkSet", "name: foreign, labels: {repo: other}", ""));
        let repository = Repository { testbed, folder: tempfile::tempdir().expect("a directory") };
        repository.write("Tier", "team", "order: 5");
        repository.write("GlobalNetworkPolicy", "team.web", "tier: team, selector: has(web)");
        repository.write("GlobalNetworkSet", "office", "");
        repository.write("HostEndpoint", "extra", "node: h1, interfaceName: eth7");
        let _ = repository.run("apply", &[]).success();
        repository
    }

    fn write(&self, kind: &str, name: &str, spec: &str) {
        let text = object(kind, &format!("name: {name}, labels: {{repo: fw}}"), spec);
        let text =
            if kind == "PolicyTest" { text.replace("projectcalico.org/v3", "appliance/v1") } else { text };
        fs::write(self.folder.path().join(format!("{name}.yaml")), text).expect("written");
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.folder.path().join(format!("{name}.yaml"))).expect("removed");
    }

    fn run(&self, verb: &str, more: &[&str]) -> CommandOutput {
        let folder = self.folder.path().display().to_string();
        self.testbed.node.ctl(&[&[verb, "-f", &folder, "--prune", "-l", "repo=fw"], more].concat())
    }

    fn exists(&self, kind: &str, name: &str) -> bool {
        self.testbed.node.ctl(&["get", kind, name]).code == 0
    }
}

#[test]
fn removed_files_are_deleted_in_one_revision() {
    let repository = Repository::new();
    assert_eq!(repository.run("diff", &[]).code, 0);
    ["team", "team.web", "office"].into_iter().for_each(|name| repository.remove(name));
    repository.write("GlobalNetworkSet", "branch", "");
    let diff = repository.run("diff", &["--impact"]);
    assert!(diff.code == 1 && diff.out.contains("+++ pruned/GlobalNetworkSet(office)"), "{diff:?}");
    let _ = repository.run("apply", &["--dry-run=server"]).success();
    assert!(repository.exists("gns", "office"));

    let printed = repository.run("apply", &[]).success();
    assert!(printed.contains("Tier(team) deleted") && printed.contains("applied 2 resource"), "{printed}");
    let last =
        repository.testbed.node.ctl(&["history", "tier", "team", "--limit", "1", "-o", "json"]).success();
    assert!(last.contains("\"team\""), "{last}");
    let revision =
        serde_json::from_str::<serde_json::Value>(&last).expect("JSON")["items"][0]["metadata"]["name"]
            .clone();
    assert_eq!(repository.testbed.node.object("gns", "branch")["metadata"]["resourceVersion"], revision);
    let sets = repository.testbed.node.ctl(&["get", "gns", "--show-labels", "-l", "repo"]).success();
    assert_eq!(
        sets.split_whitespace().collect::<Vec<_>>(),
        ["NAME", "LABELS", "branch", "repo=fw", "foreign", "repo=other"]
    );
}

#[test]
fn likely_mistakes_delete_nothing() {
    let repository = Repository::new();
    repository.remove("office");
    repository.remove("extra");
    assert!(repository.run("apply", &[]).failure().contains("would delete HostEndpoint(extra)"));
    let folder = repository.folder.path();
    fs::create_dir(folder.join("sets")).expect("a directory");
    fs::write(folder.join("sets/office.yaml"), object("GlobalNetworkSet", "name: office", ""))
        .expect("written");
    assert!(repository.run("apply", &["--yes"]).failure().contains("add -R"));
    assert!(repository.exists("hep", "extra") && repository.exists("gns", "office"));

    let applied = repository.run("apply", &["--yes", "-R"]);
    assert!(applied.code == 0 && applied.err.contains("does not have the label repo=fw"), "{applied:?}");
    assert!(!repository.exists("hep", "extra"));
    fs::remove_dir_all(folder.join("sets")).expect("removed");
    ["team", "team.web"].into_iter().for_each(|name| repository.remove(name));
    assert!(repository.run("apply", &["--yes"]).failure().contains("no resources"));
    assert!(repository.exists("tier", "team"));
}

#[test]
fn trial_changes_policy_and_its_test_together() {
    let repository = Repository::new();
    let test = |expect| {
        format!(
            "cases: [{{from: {{nets: [192.0.2.1/32]}}, to: {{selector: ep == 'h1'}}, ports: [8055], expect: {expect}}}]"
        )
    };
    repository.write("PolicyTest", "web", &test("Allow"));
    let _ = repository.run("apply", &[]).success();
    repository.write("GlobalNetworkPolicy", "close", "selector: ep == 'h1', types: [Ingress]");
    repository.remove("extra");
    let on_trial = ["--confirm", "5m", "--detach"];
    assert!(repository.run("apply", &on_trial).failure().contains("web"));

    repository.write("PolicyTest", "web", &test("Deny"));
    let _ = repository.run("apply", &on_trial).success();
    assert!(!repository.testbed.reaches(8055) && repository.exists("hep", "extra"));
    let _ = repository.testbed.node.ctl(&["trial", "confirm", "--at-console"]).success();
    assert_eq!(repository.testbed.node.object("policytest", "web")["spec"]["cases"][0]["expect"], "Deny");
    assert!(!repository.exists("hep", "extra"));
}
