//! Tests of `create`, `apply`, `replace`, `delete`, `label`, `patch`, `validate` and `diff`.

use serde_json::json;

use super::*;

const CREATED: &str = "Successfully created 1 'HostEndpoint' resource(s)\n";
const APPLIED: &str = "Successfully applied 1 'HostEndpoint' resource(s)\n";
const DELETED: &str = "Successfully deleted 1 'HostEndpoint' resource(s)\n";
const EXISTS: &str =
    "[resource already exists: HostEndpoint(endpoint1)]\n  -:1 (document 1): HostEndpoint(endpoint1)\n";

#[test]
fn create_fails_for_existing_objects() {
    let node = TestNode::new();
    assert_eq!(node.ctl("create -f -", HEP1), result(0, CREATED, ""));
    let failed = format!("failed to create 'HostEndpoint' resource: {EXISTS}");
    assert_eq!(node.ctl("create -f -", HEP1), result(1, "", &failed));
    assert_eq!(node.ctl("create -f - --skip-exists", HEP1B), result(0, CREATED, ""));
    assert_eq!(node.stored("hep endpoint1")["spec"]["node"], "host1");
}

#[test]
fn create_counts_kinds_and_partial_success() {
    let both = documents(&[HEP1, GNP1]);
    assert_eq!(
        TestNode::new().ctl("create -f -", &both),
        result(0, "Successfully created 2 resource(s)\n", "")
    );
    let node = TestNode::with(&[HEP1]);
    let partial = "Partial success: created 2 out of 3 'HostEndpoint' resources:\n";
    let three = documents(&[HEP1, HEP2, HEP3]);
    let written = "Warning: a part of the change was written: created HostEndpoint(endpoint2), created HostEndpoint(endpoint3)";
    assert_eq!(
        node.ctl("create -f -", &three),
        result(1, partial, &format!("{written}\nhit error: {EXISTS}"))
    );
    assert_eq!(node.names("hep"), ["endpoint1", "endpoint2", "endpoint3"]);
}

#[test]
fn create_names_the_invalid_field() {
    let node = TestNode::new();
    let wrong =
        |manifest: &str| manifest.replace("eth0", "wibblywobblyeth0").replace("eth1", "wibblywobblyeth0");
    let both = documents(&[&wrong(HEP1), &wrong(HEP3)]);
    let failed = node.ctl("create -f -", &both);
    assert_eq!((failed.status, failed.out.as_str()), (1, ""));
    assert!(failed.err.starts_with("failed to create any 'HostEndpoint' resources: ["), "{failed:?}");
    assert!(failed.err.contains("InterfaceName = 'wibblywobblyeth0'"), "{failed:?}");
    assert!(node.names("hep").is_empty());
}

#[test]
fn apply_creates_then_updates_and_keeps_the_uid() {
    let node = TestNode::new();
    assert_eq!(node.ctl("apply -f -", HEP1), result(0, APPLIED, ""));
    let first = node.stored("hep endpoint1");
    assert_eq!(node.ctl("apply -f -", HEP1B), result(0, APPLIED, ""));
    let second = node.stored("hep endpoint1");
    assert_ne!(first["metadata"]["resourceVersion"], second["metadata"]["resourceVersion"]);
    assert_eq!(first["metadata"]["uid"], second["metadata"]["uid"]);
    assert_eq!(first["metadata"]["creationTimestamp"], second["metadata"]["creationTimestamp"]);
    assert_eq!(second["metadata"]["labels"], json!({"type": "frontend"}));

    let version = first["metadata"]["resourceVersion"].as_str().unwrap();
    let stale = with_metadata(HEP1, &format!("resourceVersion: \"{version}\""));
    let failed = "failed to apply 'HostEndpoint' resource: [update conflict: HostEndpoint(endpoint1)]\n  \
                  -:4 (document 1): HostEndpoint(endpoint1): metadata.resourceVersion \"1\" is stale: the object has changed since \
                  it was exported, or the file is from another cluster; remove this line, or export the object again\n";
    assert_eq!(node.ctl("apply -f -", &stale), result(1, "", failed));
    assert_eq!(node.stored("hep endpoint1"), second);
    let deleted = node.ctl("delete -f -", &stale);
    assert_eq!(deleted.status, 1);
    assert!(deleted.err.contains("update conflict: HostEndpoint(endpoint1)"), "{deleted:?}");
    assert_eq!(node.stored("hep endpoint1"), second);
}

#[test]
fn applying_an_unchanged_manifest_writes_nothing() {
    let node = TestNode::with(&[HEP1]);
    let before = node.stored("hep endpoint1");
    let expected = format!("HostEndpoint(endpoint1) unchanged\n{APPLIED}");
    assert_eq!(node.ctl("apply -v -f -", HEP1), result(0, &expected, ""));
    assert_eq!(node.stored("hep endpoint1"), before);
    let expected = format!("HostEndpoint(endpoint1) configured\n{APPLIED}");
    assert_eq!(node.ctl("apply -v -f -", HEP1B), result(0, &expected, ""));
}

#[test]
fn resource_version_is_ignored_for_new_objects_in_apply() {
    let node = TestNode::new();
    let versioned = with_metadata(HEP1, "resourceVersion: \"99\"");
    let created = node.ctl("create -f -", &versioned);
    assert_eq!(created.status, 1);
    let error = "Metadata.ResourceVersion = '99' (field must not be set for a Create request)";
    assert!(created.err.contains(error), "{created:?}");
    assert_eq!(node.ctl("apply -f -", &versioned), result(0, APPLIED, ""));
}

#[test]
fn replace_needs_the_object_and_keeps_server_metadata() {
    let node = TestNode::new();
    let failed = node.ctl("replace -f -", HEP1);
    assert_eq!(failed.status, 1);
    assert!(failed.err.contains("resource does not exist: HostEndpoint(endpoint1)"), "{failed:?}");
    assert!(node.names("hep").is_empty());

    let node = TestNode::with(&[HEP1]);
    let before = node.stored("hep endpoint1");
    let replaced = "Successfully replaced 1 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl("replace -f -", HEP1B), result(0, replaced, ""));
    assert_eq!(node.ctl("replace -f -", HEP1C), result(0, replaced, ""));
    let after = node.stored("hep endpoint1");
    let metadata = &after["metadata"];
    assert_eq!(metadata["labels"], json!({"misc": "version1", "type": "frontend"}));
    assert_eq!(metadata["annotations"], json!({"key": "value"}));
    assert_eq!(metadata["uid"], before["metadata"]["uid"]);
    assert_eq!(metadata["creationTimestamp"], before["metadata"]["creationTimestamp"]);
    assert!(metadata.get("finalizers").is_none() && metadata.get("selfLink").is_none(), "{metadata}");
}

#[test]
fn delete_by_name_counts_deleted_objects() {
    let node = TestNode::with(&[HEP1]);
    assert_eq!(node.ctl("delete hep endpoint1", ""), result(0, DELETED, ""));
    let gone = "Failed to delete 'HostEndpoint' resource: resource does not exist: HostEndpoint(endpoint1) with error: \
                <nil>\n\n";
    assert_eq!(node.ctl("delete hep endpoint1", ""), result(1, "", gone));
    assert_eq!(node.ctl("delete hep endpoint1 -s", ""), result(0, DELETED, ""));

    let node = TestNode::with(&[HEP1, HEP2]);
    let result = node.ctl("delete hep endpoint1 blah endpoint2", "");
    assert_eq!(
        (result.status, result.out.as_str()),
        (1, "Successfully deleted 2 'HostEndpoint' resource(s)\n")
    );
    assert!(result.err.contains("HostEndpoint(blah)"), "{result:?}");
    assert!(node.names("hep").is_empty());
}

#[test]
fn delete_by_file_expands_lists() {
    let node = TestNode::with(&[HEP1, HEP2]);
    let list = node.ctl("get hep -o yaml", "").out;
    let deleted = "Successfully deleted 2 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl("delete -f -", &list), result(0, deleted, ""));
}

#[test]
fn delete_by_label_needs_a_confirmation() {
    let node = TestNode::with(&[HEP1, HEP2, HEP3]);
    let bare = node.ctl("delete hep", "");
    assert_eq!(bare, result(1, "", "specify which HostEndpoint to delete: names, -l LABELS or --all\n"));

    let listed = "HostEndpoint(endpoint1)\n";
    let advice = "the 1 'HostEndpoint' resource(s) above were not deleted: add --yes to delete them\n";
    assert_eq!(node.ctl("delete hep -l type=database", ""), result(1, listed, advice));
    assert_eq!(node.names("hep").len(), 3);
    let dry = "HostEndpoint(endpoint1)\nSuccessfully deleted 1 'HostEndpoint' resource(s) (server dry run)\n";
    assert_eq!(node.ctl("delete hep -l type=database --dry-run=server", ""), result(0, dry, ""));
    assert_eq!(node.names("hep").len(), 3);
    let gone = format!("{listed}{DELETED}");
    assert_eq!(node.ctl("delete hep -l type=database --yes", ""), result(0, &gone, ""));
    let rest = "HostEndpoint(endpoint2)\nHostEndpoint(endpoint3)\nSuccessfully deleted 2 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl("delete hep --all --yes", ""), result(0, rest, ""));
    assert!(node.names("hep").is_empty());
}

#[test]
fn policies_need_their_tier() {
    let node = TestNode::with(&[TIER_ADMIN]);
    let lost = GNP1.replace("tier: default", "tier: nosuch");
    let failed = node.ctl("apply -f -", &lost);
    assert!(failed.status == 1 && failed.err.contains("resource does not exist: Tier(nosuch)"), "{failed:?}");
    let inside = GNP1.replace("tier: default", "tier: admin");
    assert_eq!(node.ctl("apply -f -", &inside).status, 0);
    let failed = node.ctl("delete tier admin", "");
    assert_eq!(failed.status, 1);
    let cause = "operation delete is not supported on admin: Cannot delete a non-empty tier";
    assert!(failed.err.contains(cause), "{failed:?}");
}

/// Nodes allow these changes to Calico's other programs.
#[test]
fn objects_of_the_cluster_are_protected_as_in_calicoctl() {
    let information =
        "{apiVersion: projectcalico.org/v3, kind: ClusterInformation, metadata: {name: default}}";
    let node = TestNode::new();
    let refused = |command: &str, input: &str, cause: &str| {
        let result = node.ctl(command, input);
        assert!(result.status == 1 && result.err.contains(cause), "{command}: {result:?}");
    };
    refused("create -f -", information, "operation create or apply is not supported on ClusterInformation");
    refused(
        "apply -f -",
        information,
        "operation apply is not supported on ClusterInformation: resource is readonly",
    );
    refused("replace -f -", information, "operation apply or replace is not supported on ClusterInformation");
    refused("delete clusterinfo default", "", "operation delete is not supported on ClusterInformation");
    refused(
        "delete tier default",
        "",
        "operation Delete is not supported on default: Cannot delete default tier",
    );
}

#[test]
fn labels_are_set_overwritten_and_removed() {
    let node = TestNode::with(&[HEP1]);
    let set = "Successfully set label app on hep endpoint1\n";
    assert_eq!(node.ctl("label hep endpoint1 app=web", ""), result(0, set, ""));
    assert_eq!(node.stored("hep endpoint1")["metadata"]["labels"], json!({"app": "web", "type": "database"}));
    let refused = "failed to update label of hep endpoint1, key app is already present. please use '--overwrite' to set \
                   a new value\n";
    assert_eq!(node.ctl("label hep endpoint1 app=order", ""), result(1, "", refused));
    let updated = "Successfully updated label app on hep endpoint1\n";
    assert_eq!(node.ctl("label hep endpoint1 app=order --overwrite", ""), result(0, updated, ""));
    assert_eq!(node.ctl("label hep endpoint1 app=order", ""), result(0, updated, ""));
    let absent = "cannot remove label of hep endpoint1, key cluster does not exist\n";
    assert_eq!(node.ctl("label hep endpoint1 cluster --remove", ""), result(1, "", absent));
    let removed = "Successfully removed label app from hep endpoint1\n";
    assert_eq!(node.ctl("label hep endpoint1 app --remove", ""), result(0, removed, ""));

    assert_eq!(node.ctl("label hep nope a=b", ""), result(1, "", "hep nope not found\n"));
    assert_eq!(
        node.ctl("label hep endpoint1 app", ""),
        result(1, "", "invalid label app; write KEY=VALUE, such as role=web\n")
    );
    let short = "requires at least 3 arg(s), only received 2. For a host: appliance label HOST KEY=VALUE\n";
    assert_eq!(node.ctl("label hep endpoint1", ""), result(1, "", short));
    let kind = "failed to get foo endpoint1, error resource type 'foo' is not supported\n";
    assert_eq!(node.ctl("label foo endpoint1 a=b", ""), result(1, "", kind));
    let equals = node.ctl("label hep endpoint1 a=b=c", "");
    assert_eq!(equals.status, 1, "a label value has no `=`: {equals:?}");
    assert!(equals.err.starts_with("failed to update hep endpoint1, label not changed: "), "{equals:?}");
}

#[test]
fn patch_changes_fields_and_rejects_unknown_ones() {
    let node = TestNode::with(&[HEP1]);
    let patched = "Successfully patched 1 'HostEndpoint' resource\n";
    let words = ["patch", "hep", "endpoint1", "-p", r#"{"spec":{"interfaceName":"eth7"}}"#];
    assert_eq!(node.ctl_words(&words, ""), result(0, patched, ""));
    let stored = node.stored("hep endpoint1");
    assert_eq!(
        stored["spec"],
        json!({"node": "host1", "interfaceName": "eth7", "profiles": ["prof1", "prof2"]})
    );
    assert_eq!(stored["metadata"]["labels"], json!({"type": "database"}));

    let words = ["patch", "hep", "endpoint1", "-p", r#"{"http":{"exact":"x"}}"#];
    let unknown = "field in document is not recognized or is in the wrong location: http\n";
    assert_eq!(node.ctl_words(&words, ""), result(1, "", unknown));
    let words = [
        "patch",
        "hep",
        "endpoint1",
        "-t",
        "json",
        "-p",
        r#"[{"op":"replace","path":"/spec/node","value":"n"}]"#,
    ];
    assert_eq!(node.ctl_words(&words, ""), result(0, patched, ""));
    assert_eq!(node.stored("hep endpoint1")["spec"]["node"], "n");

    let words = ["patch", "hep", "nope", "-p", "{}"];
    let absent = "hit error: resource does not exist: HostEndpoint(nope) with error: <nil>\n";
    assert_eq!(node.ctl_words(&words, ""), result(1, "", absent));
    let invalid = node.ctl_words(&["patch", "hep", "endpoint1", "-p", "{"], "");
    assert!(
        invalid.err.starts_with("hit error: performing strategic merge patch: invalid JSON document"),
        "{invalid:?}"
    );
    assert_eq!(node.ctl("patch hep -p {}", ""), result(1, "", "accepts 2 arg(s), received 1\n"));
    let words =
        ["patch", "hep", "endpoint1", "-p", r#"{"metadata":{"resourceVersion":"1"},"spec":{"node":"m"}}"#];
    assert_eq!(
        node.ctl_words(&words, ""),
        result(1, "", "hit error: update conflict: HostEndpoint(endpoint1)\n")
    );
}

#[test]
fn validate_needs_no_node() {
    let validated = "Successfully validated 1 'HostEndpoint' resource(s)\n";
    assert_eq!(ctl(&["calicoctl", "validate", "-f", "-"], HEP1), result(0, validated, ""));
    let wrong = GNP1.replace("type=='database'", "ga@rb\"ag'e");
    let failed = ctl(&["calicoctl", "validate", "-f", "-"], &wrong);
    assert_eq!(failed.status, 1);
    let head =
        "failed to validate 'GlobalNetworkPolicy' resource: [error with field Selector = 'ga@rb\"ag'e'";
    assert!(failed.err.starts_with(head), "{failed:?}");
}

#[test]
fn dry_runs_change_nothing() {
    let node = TestNode::with(&[HEP1]);
    let before = node.stored("hep");
    let client = "Successfully applied 1 'HostEndpoint' resource(s) (client dry run)\n";
    let offline =
        ctl(&["calicoctl", "apply", "-f", "-", "--dry-run=client", "--socket", "/nonexistent"], HEP1B);
    assert_eq!(offline, result(0, client, ""));
    let server = "HostEndpoint(endpoint1) configured (server dry run)\nSuccessfully applied 1 'HostEndpoint' resource(s) \
                  (server dry run)\n";
    assert_eq!(node.ctl("apply -v -f - --dry-run=server", HEP1B), result(0, server, ""));
    let created = "Successfully created 1 'HostEndpoint' resource(s) (server dry run)\n";
    assert_eq!(node.ctl("create -f - --dry-run=server", HEP2), result(0, created, ""));
    assert_eq!(node.ctl("label hep endpoint1 a=b --dry-run=server", "").status, 0);
    assert_eq!(node.ctl("label hep endpoint1 a=b --dry-run=client", "").status, 0);
    let words = ["patch", "hep", "endpoint1", "--dry-run=client", "-p", r#"{"spec":{"node":"m"}}"#];
    assert_eq!(node.ctl_words(&words, "").status, 0);
    assert_eq!(node.ctl("delete hep endpoint1 --dry-run=client", "").status, 0);
    assert_eq!(node.stored("hep"), before);
}

#[test]
fn diff_has_three_exit_codes() {
    let node = TestNode::with(&[HEP1]);
    assert_eq!(node.ctl("diff -f -", HEP1), result(0, "", ""));
    let changed = node.ctl("diff -f -", &HEP1.replace("eth0", "eth9"));
    assert_eq!(changed.status, 1);
    assert!(changed.out.contains("-  interfaceName: eth0\n+  interfaceName: eth9\n"), "{changed:?}");
    let foreign = with_metadata(HEP1, "resourceVersion: \"99\"");
    assert_eq!(
        node.ctl("diff -f -", &foreign),
        result(0, "", ""),
        "a version of another cluster does not count"
    );
    let created = node.ctl("diff -f -", HEP3);
    assert!(created.status == 1 && created.out.contains("+  name: endpoint3\n"), "{created:?}");
    let wrong = node.ctl("diff -f -", &HEP1.replace("eth0", "wibblywobblyeth0"));
    assert_eq!(wrong.status, 2, "{wrong:?}");
    assert_eq!(node.ctl("diff -f /nonexistent", "").status, 2);
    assert_eq!(node.names("hep"), ["endpoint1"]);
}

/// Edits `endpoint1` with a shell script as the editor. `$1` is the file.
fn edit(node: &TestNode, script: &str) -> CommandResult {
    let editor = node.file("editor.sh", script);
    node.ctl_in("edit hep endpoint1", "", |env| env.editor = format!("sh {editor}"))
}

#[test]
fn edited_object_is_written() {
    let node = TestNode::with(&[HEP1]);
    let edited = edit(&node, "sed -i s/eth0/eth7/ $1");
    assert_eq!(edited, result(0, "Successfully edited 1 'HostEndpoint' resource\n", ""));
    assert_eq!(node.stored("hep endpoint1")["spec"]["interfaceName"], "eth7");
    let cancelled = result(0, "Edit cancelled, no changes made.\n", "");
    for script in ["true", "echo > $1", "sed -i '1i # a comment' $1"] {
        assert_eq!(edit(&node, script), cancelled, "{script}");
    }
    let failed = edit(&node, "sed -i s/eth7/eth8/ $1; exit 3");
    assert!(failed.status == 1 && failed.err.contains("nothing was changed"), "{failed:?}");
    assert_eq!(node.stored("hep endpoint1")["spec"]["interfaceName"], "eth7");
}

#[test]
fn refused_edit_opens_again_with_the_error() {
    let node = TestNode::with(&[HEP1]);
    // The first edit is invalid. The second one repairs it, if the file contains the error.
    let script = "grep -q \"^# error with field InterfaceName = 'much-too-long-name'\" $1 && \
                  sed -i s/much-too-long-name/eth7/ $1 || sed -i s/eth0/much-too-long-name/ $1";
    assert_eq!(edit(&node, script).status, 0);
    assert_eq!(node.stored("hep endpoint1")["spec"]["interfaceName"], "eth7");

    let given_up = edit(&node, "sed -i 's/  name: endpoint1/  name: other/' $1");
    assert_eq!(given_up.status, 1, "{given_up:?}");
    assert!(given_up.err.starts_with("kind, name and namespace cannot be changed"), "{given_up:?}");
    let (_, path) = given_up.err.trim_end().rsplit_once("your text is in ").unwrap();
    assert!(std::fs::read_to_string(path).unwrap().contains("name: other"));
    std::fs::remove_file(path).unwrap();
}

#[test]
fn edit_does_not_undo_the_change_of_another_client() {
    let node = TestNode::with(&[HEP1]);
    let wrong_version = "grep -q '^# update conflict' $1 && sed -i '/resourceVersion:/d' $1 || \
                         sed -i 's/resourceVersion: .*/resourceVersion: \"77\"/; s/eth0/eth7/' $1";
    assert_eq!(edit(&node, wrong_version).status, 0, "without the version, the text replaces the object");
    assert_eq!(node.stored("hep endpoint1")["spec"]["interfaceName"], "eth7");
}

#[test]
fn wait_of_a_write_that_changes_nothing_covers_the_last_change() {
    let node = TestNode::with(&[HEP1]);
    let status = json!({"node": "1", "policyRevision": 77, "members": [{"id": "1", "name": "n1"}]});
    node.answers("GET /cluster/status", 200, status);
    let report = json!({"metadata": {"name": "n1"}, "status": {"state": "Disarmed"}});
    node.api.state().put(appliance_resources::Kind::NodeReport, report);

    for words in ["apply -f -", "label hep endpoint1 type=database", "patch hep endpoint1 -p {}"] {
        let failed = node.ctl(&format!("{words} --wait"), HEP1);
        assert!(failed.err.contains("revision 77 is stored"), "{words}: {failed:?}");
    }
}
