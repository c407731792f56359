//! Tests of the manifest reader: the objects, their positions, and the errors.

use super::*;

const HEP: &str =
    "{apiVersion: projectcalico.org/v3, kind: HostEndpoint, metadata: {name: NAME}, spec: {node: n}}";

fn hep(name: &str) -> String {
    HEP.replace("NAME", name)
}

fn names(text: &str) -> Vec<(String, usize, usize)> {
    let documents = read(text, "f.yaml").unwrap();
    let named = documents.into_iter().map(|document| {
        (document.resource.meta().name.clone(), document.source.document, document.source.line)
    });
    named.collect()
}

fn errors(text: &str) -> Vec<String> {
    read(text, "f.yaml").unwrap_err().iter().map(ManifestError::to_string).collect()
}

#[test]
fn documents_lists_and_list_objects_are_read() {
    let text = format!(
        "---\n{}\n---\n# nothing\n---\n- {}\n- kind: HostEndpointList\n  apiVersion: projectcalico.org/v3\n  \
         metadata: {{resourceVersion: '7'}}\n  items:\n  - {}\n---\n",
        hep("a"),
        hep("b"),
        hep("c")
    );
    assert_eq!(names(&text), [("a".to_owned(), 1, 2), ("b".to_owned(), 3, 6), ("c".to_owned(), 3, 11)]);
}

#[test]
fn seed_manifests_are_valid_and_can_be_written_back() {
    for (text, count) in [
        (include_str!("../../testdata/manifest/seed-000.yaml"), 2),
        (include_str!("../../testdata/manifest/seed-001.yaml"), 1),
        (include_str!("../../testdata/manifest/seed-002.yaml"), 3),
    ] {
        let documents = read(text, "seed").unwrap();
        assert_eq!(documents.len(), count);
        for document in documents {
            let mut resource = document.resource;
            resource.set_defaults();
            assert_eq!(resource.validate(), Ok(()));
            let printed = yaml::write(&resource.to_value());
            assert_eq!(read(&printed, "-").unwrap()[0].resource, resource, "{printed}");
        }
    }
}

#[test]
fn json_is_read_with_names_in_any_case() {
    let text = r#"{"APIVersion": "projectcalico.org/v3", "Kind": "HostEndpoint", "metadata": {"Name": "a"}, "spec": {"Node": "n"}}"#;
    assert_eq!(names(text), [("a".to_owned(), 1, 1)]);
    assert_eq!(names(""), []);
    assert_eq!(names("\u{feff}# only a comment\n"), []);
}

#[test]
fn every_error_has_its_line() {
    let text = format!(
        "{}\n---\napiVersion: projectcalico.org/v3\nkind: HostEndpoint\nmetadata:\n  name: b\nspec:\n  node: [1]\n  \
         ports:\n  - port: 70000\n    protocol: TCP\n",
        hep("a")
    );
    assert_eq!(
        errors(&text),
        [
            "f.yaml:8 (document 2): HostEndpoint(b): spec.node: Invalid value: [1]: must be a string, not a list",
            "f.yaml:10 (document 2): HostEndpoint(b): spec.ports[0].port: Invalid value: 70000: must be a whole \
             number between 0 and 65535"
        ]
    );
}

#[test]
fn unknown_and_duplicate_fields_are_refused() {
    let text = "apiVersion: projectcalico.org/v3\nkind: HostEndpoint\nmetadata: {name: a}\nspec:\n  unknown: thing\n";
    assert_eq!(
        errors(text),
        [
            "f.yaml:5 (document 1): HostEndpoint(a): field in document is not recognized or is in the wrong location: \
          spec.unknown"
        ]
    );
    let text = "apiVersion: projectcalico.org/v3\nkind: HostEndpoint\nspec:\n  node: a\n  Node: b\n";
    assert_eq!(
        errors(text),
        ["f.yaml:4 (document 1): HostEndpoint: spec.node: Duplicate value: given twice, also as \"Node\""]
    );
    let text = "apiVersion: projectcalico.org/v3\nkind: HostEndpoint\nspec:\n  odd: a\n  node: [1]\n";
    assert_eq!(errors(text).len(), 2, "the unknown field and the wrong type are reported");
    assert!(errors("a: 1\na: 2\n")[0].starts_with("f.yaml:2 (document 1): duplicate"));
}

#[test]
fn unknown_kinds_and_other_values_are_refused() {
    for (text, expected) in [
        ("apiVersion: projectcalico.org/v3\n", "f.yaml:1 (document 1): kind is missing"),
        (
            "# c\n---\nfoo\n",
            "f.yaml:3 (document 1): expected an object with apiVersion and kind, or a list of them",
        ),
        (
            "apiVersion: v1\nkind: hostEndpoint\n",
            "f.yaml:2 (document 1): unknown resource type (hostEndpoint) and/or version (v1); v1 is the old calicoctl \
             format, which `appliance convert` converts",
        ),
        (
            "kind: Tier\n",
            "f.yaml:1 (document 1): apiVersion is missing; did you mean apiVersion: projectcalico.org/v3 and kind: Tier",
        ),
        (
            "apiVersion: v7\nkind: HostEndpoint\n",
            "f.yaml:1 (document 1): unknown resource type (HostEndpoint) and/or version (v7); did you mean apiVersion: \
             projectcalico.org/v3 and kind: HostEndpoint",
        ),
    ] {
        assert_eq!(errors(text), [expected]);
    }
}

/// Without a limit, these documents would need minutes, or have gigabytes of errors.
#[test]
fn number_of_errors_is_limited() {
    let object = "apiVersion: projectcalico.org/v3\nkind: GlobalNetworkSet\nmetadata: {name: a}\n";
    let unknown: String = (0..200_000).map(|number| format!("f{number}: 1\n")).collect();
    for (text, first) in [
        (format!("{object}spec: {{nets: [{}]}}\n", "[],".repeat(200_000)), "must be a string"),
        (format!("{object}{unknown}"), "not recognized"),
        ("---\na: 1\n".repeat(200_000), "kind is missing"),
    ] {
        let errors = errors(&text);
        assert!(errors[0].contains(first), "{}", errors[0]);
        assert_eq!(errors.len(), ERRORS_MAX + 1);
        assert!(errors[ERRORS_MAX].contains("there are more errors"), "{}", errors[ERRORS_MAX]);
    }
}

#[test]
fn too_large_document_is_refused() {
    let long = format!("{}\n---\n# {}\n", hep("a"), "x".repeat(DOCUMENT_BYTES_MAX));
    assert_eq!(
        errors(&long),
        ["f.yaml:2 (document 2): the document has 10485767 bytes, the limit is 10485760; split it"]
    );
}

#[test]
fn last_object_is_read_whatever_follows_it() {
    for end in ["", "\n", "\n---", "\n--- ", "\n---\n", "\n..."] {
        assert_eq!(names(&format!("{}{end}", hep("a"))).len(), 1, "{end:?}");
    }
}

#[test]
fn lists_of_kubectl_and_objects_of_kubernetes_are_read() {
    let crd = |text: String| text.replace("projectcalico.org/v3", "crd.projectcalico.org/v1");
    let untyped = "{metadata: {name: a}, spec: {node: n}}";
    for text in [
        crd(hep("a")),
        hep("a").replace("HostEndpoint", "hostendpoint"),
        format!(
            "{{apiVersion: v1, kind: List, metadata: {{resourceVersion: ''}}, items: [{}]}}",
            crd(hep("a"))
        ),
        format!(
            "{{apiVersion: v1, kind: List, items: [{{apiVersion: v1, kind: List, items: [[{}]]}}]}}",
            hep("a")
        ),
        crd(format!("{{apiVersion: projectcalico.org/v3, kind: HostEndpointList, items: [{untyped}]}}")),
    ] {
        assert_eq!(
            read(&text, "-").unwrap()[0].resource,
            read(&hep("a"), "-").unwrap()[0].resource,
            "{text}"
        );
    }
    assert!(errors("{apiVersion: crd.projectcalico.org/v1, kind: PolicyTest}")[0].contains("appliance/v1"));
}

#[test]
fn only_valid_yaml_without_the_fields_of_an_object_is_foreign() {
    for text in
        ["stages: [test]\ntest: {script: !reference [.a, b]}", "jobs: {a: {kind: b}}", "[1]", "{\"a\": 1}"]
    {
        assert!(is_foreign(text), "{text}");
    }
    for text in [
        "Kind: A",
        "- spec: {}",
        "a: 1\n---\n\"apiVersion\": b",
        "a: [",
        "a: 1\na: 2",
        "kind:Tier",
        "policies:\n- apiVersion: a",
        "items: []",
        "",
    ] {
        assert!(!is_foreign(text), "{text}");
    }
}

#[test]
fn set_of_four_mebibytes_is_read_also_with_an_alias() {
    let nets: String = (0..250_000u32)
        .map(|number| format!("    - {}/32\n", std::net::Ipv4Addr::from(number << 8)))
        .collect();
    let head = "- apiVersion: projectcalico.org/v3\n  kind: GlobalNetworkSet\n  metadata: {name: a}\n  spec:";
    let documents = read(&format!("{head} &spec\n    nets:\n{nets}{head} *spec\n"), "-").unwrap();
    let AnyResource::GlobalNetworkSet(set) = &documents[1].resource else { panic!("a set") };
    assert_eq!(set.spec.nets.len(), 250_000);
}
