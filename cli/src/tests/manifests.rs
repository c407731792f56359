//! Reading manifests, usage errors and the connection file.

use super::*;

#[test]
fn json_and_streams_of_documents_are_read() {
    let node = TestNode::new();
    let json = r#"{"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint", "metadata": {"name": "endpoint1"},
                   "spec": {"node": "host1", "interfaceName": "eth0"}}"#;
    let created = "Successfully created 1 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl("create -f -", json), result(0, created, ""));
    let stream = format!("---\n{HEP2}---\n# nothing here\n---\n{HEP3}---\n");
    let created = "Successfully created 2 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl("create -f -", &stream), result(0, created, ""));
}

#[test]
fn empty_input_is_an_error_without_skip_empty() {
    let node = TestNode::new();
    let file = node.file("e.yaml", "");
    let empty = format!("no resources specified in file {file}\n");
    assert_eq!(node.ctl(&format!("create -f {file}"), ""), result(1, "", &empty));
    let skipped = node.ctl(&format!("create -f {file} --skip-empty"), "");
    assert_eq!(skipped, result(0, "No resources specified\n", ""));
    let folder = node.folder.path().join("empty");
    std::fs::create_dir(&folder).unwrap();
    let empty = format!("no resources specified in directory {}\n", folder.display());
    assert_eq!(node.ctl(&format!("create -f {}", folder.display()), ""), result(1, "", &empty));
    let missing = "failed to execute command: open /nonexistent.yaml: no such file or directory\n";
    assert_eq!(node.ctl("create -f /nonexistent.yaml", ""), result(1, "", missing));
    assert_eq!(node.ctl("create", ""), result(1, "", "must specify --filename\n"));
}

#[test]
fn directories_are_read_by_extension() {
    let node = TestNode::new();
    node.file("d/a.yaml", HEP1);
    node.file("d/b.yml", HEP2);
    let json = r#"{"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint", "metadata": {"name": "endpoint3"},
                   "spec": {"node": "host3", "interfaceName": "eth1"}}"#;
    node.file("d/c.JSON", json);
    node.file("d/n.txt", "rubbish: [");
    node.file("d/s/e.yaml", GNP1);
    let folder = node.folder.path().join("d").display().to_string();
    let created = "Successfully created 3 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl(&format!("create -f {folder}"), ""), result(0, created, ""));
    let applied = "Successfully applied 4 resource(s)\n";
    assert_eq!(node.ctl(&format!("apply -R -f {folder}"), ""), result(0, applied, ""));
}

#[test]
fn one_invalid_document_changes_nothing() {
    let node = TestNode::new();
    let unknown = format!("{HEP1}  unknown: thing\n");
    let error = "field in document is not recognized or is in the wrong location: unknown\n  \
                 -:11 (document 1): HostEndpoint(endpoint1): spec.unknown\n";
    assert_eq!(node.ctl("create -f -", &unknown), result(1, "", error));
    let version = HEP1.replace("projectcalico.org/v3", "v7");
    let error = "failed to execute command: unknown resource type (HostEndpoint) and/or version (v7)\n  \
                 -:1 (document 1): apiVersion; did you mean apiVersion: projectcalico.org/v3 and kind: HostEndpoint\n";
    assert_eq!(node.ctl("create -f -", &version), result(1, "", error));
    let both = documents(&[HEP1, &format!("{GNP1}  bogus: 1\n")]);
    let failed = node.ctl("create -f -", &both);
    assert_eq!(failed.status, 1);
    let first = failed.err.lines().next().unwrap();
    assert_eq!(first, "field in document is not recognized or is in the wrong location: bogus");
    assert!(failed.err.contains("document 2") && failed.err.contains("mypolicy1"), "{failed:?}");
    assert!(node.names("hep").is_empty());
}

#[test]
fn invalid_fields_of_a_manifest_have_their_position_and_calicoctl_names() {
    let ports = GNP1.replace("protocol: TCP", "protocol: TCP\n    destination: {ports: [0]}");
    let error = "failed to execute command: -:14 (document 1): GlobalNetworkPolicy(mypolicy1): error with field Port = \
                 '0' (port range invalid, port number must be between 1 and 65535) at \
                 spec.ingress[0].destination.ports[0]\n";
    assert_eq!(ctl(&["calicoctl", "validate", "-f", "-"], &ports), result(1, "", error));
}

#[test]
fn misspelled_names_have_suggestions() {
    let validate = |manifest: &str| ctl(&["calicoctl", "validate", "-f", "-"], manifest);
    let field = "field in document is not recognized or is in the wrong location: interfaceNam\n  \
                 -:9 (document 1): HostEndpoint(endpoint1): spec.interfaceNam; did you mean interfaceName?\n";
    assert_eq!(validate(&HEP1.replace("interfaceName", "interfaceNam")), result(1, "", field));
    let kind = validate(&HEP1.replace("HostEndpoint", "HostEndpont"));
    assert!(kind.err.ends_with("; did you mean HostEndpoint?\n"), "{kind:?}");
    let word =
        "failed to get resources: resource type 'hostendpont' is not supported; did you mean hostendpoint?\n";
    assert_eq!(ctl(&["calicoctl", "get", "hostendpont"], ""), result(1, "", word));
}

#[test]
fn refused_fields_have_their_position() {
    let node = TestNode::new();
    let file = node.file("two.yaml", &documents(&[HEP1, &HEP2.replace("\"*\"", "wibblywobblyeth0")]));
    for command in ["create", "apply", "validate", "create --dry-run=client"] {
        let failed = node.ctl(&format!("{command} -f {file}"), "");
        let place = format!("\n  {file}:18 (document 2): HostEndpoint(endpoint2): spec.interfaceName\n");
        assert_eq!(failed.err.matches("wibblywobblyeth0").count(), 1, "{command}: {failed:?}");
        assert!(failed.status == 1 && failed.err.contains(&place), "{command}: {failed:?}");
    }
}

#[test]
fn namespaces_of_file_and_command_line_must_agree() {
    let wep = "apiVersion: projectcalico.org/v3\nkind: WorkloadEndpoint\nmetadata:\n  name: x\n  namespace: test\n\
               spec:\n  node: n\n";
    let failed = ctl(&["calicoctl", "validate", "-f", "-", "-n", "prod"], wep);
    let error = "resource namespace does not match client namespace. test != prod\n  -:5 (document 1): metadata.namespace\n";
    assert_eq!(failed, result(1, "", error));
    let failed = ctl(&["calicoctl", "validate", "-f", "-"], &with_metadata(HEP1, "namespace: x"));
    let error = "namespace should not be specified for a non-namespaced resource. HostEndpoint is not a namespaced \
                     resource\n  -:4 (document 1): metadata.namespace\n";
    assert_eq!(failed, result(1, "", error));
}

#[test]
fn generated_names_are_rejected() {
    let manifest = HEP1.replace("name: endpoint1", "generateName: endpoint");
    let error = "error with field Metadata.Name = '' (field must be set for a Create request (GenerateName is not \
                     supported))";
    let failed = ctl(&["calicoctl", "validate", "-f", "-"], &manifest);
    assert!(failed.status == 1 && failed.err.contains(error), "{failed:?}");
}

#[test]
fn usage_errors_are_one_line_and_exit_1() {
    assert_eq!(ctl(&["calicoctl", "--unknown-flag"], ""), result(1, "", "unknown flag: --unknown-flag\n"));
    let config = ctl(&["calicoctl", "get", "hep", "-c", "/nonexistent.cfg"], "");
    assert_eq!(config, result(1, "", "Error reading config file: /nonexistent.cfg\n"));
    let level = "unknown log level: loud, expected one of: panic, fatal, error, warn, info, debug\n";
    assert_eq!(ctl(&["calicoctl", "--log-level=loud", "get", "hep"], ""), result(1, "", level));
    let help = ctl(&["calicoctl"], "");
    assert!(help.status == 0 && help.out.contains("Usage:") && help.err.is_empty(), "{help:?}");
}

#[test]
fn every_command_has_examples_in_its_help() {
    for command in [
        "create", "apply", "replace", "delete", "get", "patch", "label", "edit", "validate", "diff",
        "describe", "endpoint", "explain", "version",
    ] {
        let help = ctl(&["calicoctl", command, "--help"], "");
        assert!(help.status == 0 && help.out.contains("Examples:"), "{command}");
    }
}

#[test]
fn connection_flags_can_stand_before_or_after_the_command() {
    let node = TestNode::with(&[HEP1]);
    let socket = node.folder.path().join("appliance.sock").display().to_string();
    let before = ctl(&["calicoctl", "--socket", &socket, "get", "hep", "-o", "name"], "");
    let after = ctl(&["calicoctl", "get", "hep", "-o", "name", "--socket", &socket], "");
    assert_eq!(before, result(0, "hostendpoint.projectcalico.org/endpoint1\n", ""));
    assert_eq!(before, after);
}

#[test]
fn files_of_other_programs_are_skipped_with_a_note() {
    let node = TestNode::new();
    let ci = node.file("d/.gitlab-ci.yml", "test: {script: !reference [.a, b]}\n");
    let workflow = node.file("d/.github/workflows/test.yml", "on: push\n");
    node.file("d/.old/a.yaml", HEP1);
    let command = format!("apply -R -f {}", node.folder.path().join("d").display());
    let note = |file| {
        format!("Note: skipped {file}: it is not a manifest, because it has no apiVersion, kind or spec\n")
    };
    let applied = "Successfully applied 1 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl(&command, ""), result(0, applied, &[note(&workflow), note(&ci)].concat()));
    assert_eq!(node.ctl(&format!("apply -f {workflow}"), "").status, 1, "a file that is named is read");
    for text in ["spec: {}\n", "a: [\n"] {
        let file = node.file("d/.old/b.yaml", text);
        let failed = node.ctl(&command, "");
        assert!(failed.status == 1 && failed.err.contains(&format!("{file}:")), "{failed:?}");
    }
}

#[test]
fn file_of_powershell_is_read() {
    let node = TestNode::new();
    let file = node.file("a.yaml", "");
    let text = format!("\u{feff}{}", HEP1.replace('\n', "\r\n"));
    std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    assert_eq!(node.ctl(&format!("apply -f {file}"), "").err, "");
    assert_eq!(node.names("hep"), ["endpoint1"]);
}

#[test]
fn warnings_have_file_and_line() {
    let node = TestNode::new();
    let policy = format!("{GNP1}    source:\n      nets:\n      # - 192.0.2.0/24\n  types: [Ingress]\n");
    let file = node.file("a.yaml", &documents(&[&policy, GNP1]));
    let expected = format!(
        "Warning: GlobalNetworkPolicy(mypolicy1): spec.ingress[0].source.nets has no entries, so it matches every address ({file}:15)\n\
         Warning: GlobalNetworkPolicy(mypolicy1): spec.egress has no effect, because spec.types lacks Egress ({file}:9)\n\
         Warning: GlobalNetworkPolicy(mypolicy1) is twice in the input, and `apply` keeps only the later one ({file}:1 and {file}:19)\n"
    );
    assert_eq!(node.ctl(&format!("apply -f {file}"), "").err, expected);
    assert_eq!(node.ctl(&format!("delete --skip-not-exists -f {file}"), "").err, "");
}

#[test]
fn stale_version_is_named_with_its_line_and_the_remedy() {
    let node = TestNode::with(&[HEP1]);
    for verb in ["apply", "replace", "delete"] {
        let failed = node.ctl(&format!("{verb} -f -"), &with_metadata(HEP1, "resourceVersion: 830878"));
        let cause = "-:4 (document 1): HostEndpoint(endpoint1): metadata.resourceVersion \"830878\" is stale";
        assert!(failed.err.contains(cause) && failed.err.contains("remove this line"), "{failed:?}");
    }
}

#[test]
fn patch_is_normalized_and_has_no_duplicate_keys() {
    let node = TestNode::with(&[GNP1]);
    let patch = |patch: &str| node.ctl_words(&["patch", "gnp", "mypolicy1", "-p", patch], "");
    assert_eq!(
        patch(r#"{"spec": {"ingress": [{"action": "deny", "source": {"nets": ["192.0.2.7"]}}]}}"#).err,
        ""
    );
    let rules = serde_json::json!([{"action": "Deny", "source": {"nets": ["192.0.2.7/32"]}}]);
    assert_eq!(node.stored("gnp mypolicy1")["spec"]["ingress"], rules);
    assert!(patch(r#"{"spec": {"order": 1}, "spec": {}}"#).err.ends_with("duplicate key spec\n"));
}
