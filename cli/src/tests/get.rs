//! `get`: tables, formats and watches.

use serde_json::json;

use super::*;
use appliance_resources::Kind;

/// Removes the blanks at the end of each line.
pub(super) fn stripped(text: &str) -> String {
    text.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

fn check(node: &TestNode, words: &str, status: u8, out: &str, err: &str) {
    let result = node.ctl(words, "");
    assert_eq!(
        (result.status, stripped(&result.out).as_str(), result.err.as_str()),
        (status, out, err),
        "{words}"
    );
}

#[test]
fn lists_are_tables() {
    let node = TestNode::with(&[HEP1, HEP2]);
    check(&node, "get hep", 0, "NAME        NODE\nendpoint1   host1\nendpoint2   host1\n\n", "");
    let wide = "NAME        NODE    INTERFACE   IPS                PROFILES\n\
                endpoint1   host1   eth0                           prof1,prof2\n\
                endpoint2   host1   *           10.0.0.1,fd00::1\n\n";
    check(&node, "get HostEndPoints -o wide", 0, wide, "");
    let two = "NAME        NODE\nendpoint1   host1\n\nNAME        NODE\nendpoint2   host1\n\n";
    let blah = "resource does not exist: HostEndpoint(blah) with error: <nil>\n";
    check(&node, "get hep endpoint1 blah endpoint2", 1, two, blah);
    let columns = "NAME        IPS\nendpoint1\nendpoint2   10.0.0.1,fd00::1\n\n";
    check(&node, "get hep -o custom-columns=NAME,IPS", 0, columns, "");
    let names = "hostendpoint.projectcalico.org/endpoint1\nhostendpoint.projectcalico.org/endpoint2\n";
    check(&node, "get hep -o name", 0, names, "");
    check(&node, "get hep -l type=database", 0, "NAME        NODE\nendpoint1   host1\n\n", "");
}

#[test]
fn wide_table_says_which_kinds_have_no_effect() {
    let node = TestNode::new();
    let note =
        "Note: BGPFilter objects are stored, but have no effect on packets: the appliance does not run BGP\n";
    let table = "NAME   NUMEXPORTV4   NUMIMPORTV4   NUMEXPORTV6   NUMIMPORTV6\n\n";
    check(&node, "get bgpfilters -o wide", 0, table, note);
    check(&node, "get bgpfilters", 0, table, "");
}

#[test]
fn templates_have_calicoctl_fields_and_functions() {
    let node = TestNode::with(&[HEP1, HEP2]);
    let names = "go-template={{range .}}{{range .Items}}{{.ObjectMeta.Name}},{{end}}{{end}}";
    assert_eq!(node.ctl_words(&["get", "hep", "-o", names], ""), result(0, "endpoint1,endpoint2,", ""));
    let file = node.file("profiles.tmpl", "{{range .}}{{.Name}}: {{join .Spec.Profiles \" \"}}\n{{end}}");
    let words = format!("get hep endpoint1 endpoint2 -o go-template-file={file}");
    assert_eq!(node.ctl(&words, ""), result(0, "endpoint1: prof1 prof2\nendpoint2: \n", ""));
    let invalid = node.ctl("get hep -o go-template={{range", "");
    assert!(invalid.status == 1 && invalid.err.starts_with("invalid template: "), "{invalid:?}");
    let missing = node.ctl("get hep -o go-template-file=/nonexistent", "");
    assert!(missing.status == 1 && missing.err.contains("/nonexistent"), "{missing:?}");
}

#[test]
fn managed_fields_are_shown_on_request() {
    let node = TestNode::new();
    let object = json!({"kind": "Tier", "apiVersion": "projectcalico.org/v3", "spec": {},
        "metadata": {"name": "t", "managedFields": [{"manager": "kubectl"}]}});
    node.api.state().put(Kind::Tier, object);
    for words in ["get tier -o yaml", "get tier t -o json", "get -f - -o yaml"] {
        let input = "{apiVersion: projectcalico.org/v3, kind: Tier, metadata: {name: t}}";
        let hidden = node.ctl(words, input);
        assert!(hidden.status == 0 && !hidden.out.contains("managedFields"), "{hidden:?}");
        let shown = node.ctl(&format!("{words} --show-managed-fields"), input);
        assert!(shown.out.contains("managedFields") && shown.out.contains("kubectl"), "{shown:?}");
    }
    let watched = node.ctl_until("get tier -w -o yaml", 1);
    assert!(watched.out.contains("name: t") && !watched.out.contains("managedFields"), "{watched:?}");
}

#[test]
fn short_l_is_the_log_level_or_selects_labels() {
    let node = TestNode::with(&[HEP1, HEP2]);
    let both = ["endpoint1", "endpoint2"];
    assert_eq!(node.names("hep -l panic"), both, "a level is a level, as in calicoctl");
    assert_eq!(node.names("hep -l type=database"), ["endpoint1"]);
    assert_eq!(node.names("hep --selector type=database"), ["endpoint1"]);
    assert_eq!(node.ctl("-l panic get hep", "").status, 0);
    assert_eq!(node.ctl("apply -l fatal -f -", HEP1).status, 0);
    let unknown = "unknown log level: loud, expected one of: panic, fatal, error, warn, info, debug\n";
    for words in ["apply -l loud -f -", "-l loud apply -f -", "get hep --log-level loud"] {
        assert_eq!(node.ctl(words, HEP1), result(1, "", unknown), "{words}");
    }
    let delete = node.ctl("delete hep -l panic --yes", "");
    assert!(delete.status == 1 && delete.err.contains("specify which HostEndpoint"), "{delete:?}");
    assert_eq!(node.names("hep"), both);
}

#[test]
fn empty_list_has_a_header_and_a_version() {
    let node = TestNode::new();
    check(&node, "get hep", 0, "NAME   NODE\n\n", "");
    let yaml = "apiVersion: projectcalico.org/v3\nitems: []\nkind: HostEndpointList\nmetadata:\n  resourceVersion: \"0\"\n";
    check(&node, "get hep -o yaml", 0, yaml, "");
}

#[test]
fn errors_have_calicoctl_wording() {
    let node = TestNode::with(&[HEP1]);
    let kind = "failed to get resources: resource type 'somekind' is not supported\n";
    check(&node, "get somekind somename", 1, "", kind);
    let empty = node.ctl_words(&["get", "hep", ""], "");
    assert_eq!(empty, result(1, "", "failed to get resources: resource name may not be empty\n"));
    let heading = node.ctl("get hep -o custom-columns=NAME,FOO", "");
    assert!(
        heading.status == 1 && heading.err.contains("unknown heading FOO, valid values are:"),
        "{heading:?}"
    );
    check(&node, "get hep -o xml", 1, "", "unrecognized output format 'xml'\n");
    check(&node, "get hep -A", 1, "", "HostEndpoint is not namespaced\n");
    check(&node, "get hep -a", 1, "", "HostEndpoint is not namespaced\n");
    let namespaced = "cannot use --all-namespace flag for getting a single resource\n";
    check(&node, "get wep web -A", 1, "", namespaced);
    check(&node, "get", 1, "", "must specify a resource kind or --filename\n");
}

#[test]
fn export_can_be_applied() {
    let node = TestNode::with(&[HEP1]);
    let exported = node.ctl("get hep endpoint1 -o yaml --export", "").out;
    for field in ["uid", "resourceVersion", "creationTimestamp"] {
        assert!(!exported.contains(field), "{exported}");
    }
    assert!(exported.contains("type: database"), "{exported}");
    assert_eq!(node.ctl("apply -f -", &exported).status, 0);
    let list = node.stored("hep --export");
    for field in ["uid", "resourceVersion", "creationTimestamp"] {
        assert!(!list.to_string().contains(field), "{list}");
    }
}

#[test]
fn unknown_fields_and_incomplete_selectors_are_rejected() {
    let node = TestNode::new();
    for words in ["get hep --sort-by foo", "get hep -w --sort-by .foo"] {
        let failed = node.ctl(words, "");
        assert!(failed.status == 1 && failed.err.contains("HostEndpoint has no field"), "{failed:?}");
    }
    for words in ["get hep -l a==", "get hep -l a==,b=c", "delete hep -l a=="] {
        let failed = node.ctl(words, "");
        assert!(failed.status == 1 && failed.err.contains("no value after '=='"), "{failed:?}");
    }
    assert_eq!(node.ctl("get hep -l a=", "").status, 0);
}

#[test]
fn tiers_are_listed_by_order() {
    let node = TestNode::with(&[TIER_ADMIN, TIER_BEFORE]);
    assert_eq!(node.names("tiers"), ["before", "admin"]);
    let unordered = "apiVersion: projectcalico.org/v3\nkind: Tier\nmetadata: {name: app}\n";
    let other = TestNode::with(&[unordered]);
    check(&other, "get tier app", 0, "NAME   ORDER\napp    1e+06\n\n", "");
    assert!(other.stored("tier app")["spec"]["order"].is_number(), "the output has the default");
    check(&node, "get tiers", 0, "NAME     ORDER\nbefore   100\nadmin    10000\n\n", "");
    check(
        &node,
        "get tiers --sort-by=.metadata.name -o custom-columns=NAME",
        0,
        "NAME\nadmin\nbefore\n\n",
        "",
    );
}

#[test]
fn namespace_flags_add_a_column() {
    let node = TestNode::new();
    for (namespace, name) in [("default", "wep1"), ("test", "wep2")] {
        let object = json!({"kind": "WorkloadEndpoint", "apiVersion": "projectcalico.org/v3",
            "metadata": {"name": name, "namespace": namespace},
            "spec": {"node": "n1", "workload": "w", "interfaceName": "cali1", "ipNetworks": ["10.0.0.1/32"]}});
        node.api.state().put(Kind::WorkloadEndpoint, object);
    }
    // The only namespaced kind.
    let all = "NAMESPACE   WORKLOAD   NODE   NETWORKS      INTERFACE\n\
               default     w          n1     10.0.0.1/32   cali1\n\
               test        w          n1     10.0.0.1/32   cali1\n\n";
    check(&node, "get wep -A", 0, all, "");
    let plain = "WORKLOAD   NODE   NETWORKS      INTERFACE\nw          n1     10.0.0.1/32   cali1\n\n";
    check(&node, "get wep", 0, plain, "");
    let one = "NAMESPACE   WORKLOAD   NODE   NETWORKS      INTERFACE\ntest        w          n1     10.0.0.1/32   cali1\n\n";
    check(&node, "get wep -n test", 0, one, "");
}

#[test]
fn get_by_file_shows_the_named_objects() {
    let node = TestNode::with(&[HEP1, HEP2]);
    let file = node.file("two.yaml", &documents(&[HEP2, HEP3]));
    let result = node.ctl(&format!("get -f {file}"), "");
    assert_eq!(stripped(&result.out), "NAME        NODE\nendpoint2   host1\n\n");
    assert_eq!(result.err, "resource does not exist: HostEndpoint(endpoint3) with error: <nil>\n");
    assert_eq!(result.status, 1);
}

#[test]
fn yaml_of_several_objects_can_be_applied() {
    let node = TestNode::with(&[HEP1, HEP2]);
    let yaml = node.ctl("get hep endpoint1 endpoint2 -o yaml", "").out;
    assert!(yaml.starts_with("- apiVersion: projectcalico.org/v3\n  kind: HostEndpoint\n"), "{yaml}");
    let applied = "Successfully applied 2 'HostEndpoint' resource(s)\n";
    assert_eq!(node.ctl("apply -f -", &yaml), result(0, applied, ""));
}

#[test]
fn version_and_completion() {
    let node = TestNode::new();
    let information = json!({"kind": "ClusterInformation", "apiVersion": "projectcalico.org/v3",
        "metadata": {"name": "default"}, "spec": {"calicoVersion": "v3.32.1", "clusterType": ""}});
    node.answers("GET /version", 200, json!({"gitVersion": "v1.33.0-appliance.0.1.0"}));
    let failed = node.ctl("version", "");
    assert_eq!(failed.status, 1);
    assert!(failed.err.starts_with("unable to retrieve Cluster Version or Type: "), "{failed:?}");
    node.api.state().put(Kind::ClusterInformation, information);
    let result = node.ctl("version", "");
    let client = format!("Client Version:    v{}\n", env!("CARGO_PKG_VERSION"));
    assert!(result.out.starts_with(&client), "{result:?}");
    assert!(result.out.ends_with("Cluster Version:   v0.1.0\nCluster Type:      unknown\n"), "{result:?}");
    assert_eq!(ctl(&["calicoctl", "version", "--client", "--socket", "/nonexistent"], "").status, 0);
    let unconfigured = ctl(&["calicoctl", "version", "-c", "/nonexistent.cfg"], "");
    assert!(unconfigured.status == 0 && unconfigured.err.contains("/nonexistent.cfg"), "{unconfigured:?}");
    assert!(unconfigured.out.ends_with("\nUnable to detect installed Calico version\n"), "{unconfigured:?}");
    for shell in ["bash", "zsh", "fish"] {
        let script = ctl(&["calicoctl", "completion", shell], "");
        assert!(script.status == 0 && script.out.contains("appliance") && script.out.contains("calicoctl"));
    }
}

#[test]
fn explain_describes_kinds_and_fields_without_a_node() {
    let explain = |words: &str| {
        let line: Vec<&str> = ["calicoctl", "explain"].into_iter().chain(words.split(' ')).collect();
        ctl(&line, "")
    };
    let kind = explain("hep");
    assert!(
        kind.out.starts_with("KIND:     HostEndpoint\nVERSION:  projectcalico.org/v3\n\nDESCRIPTION:\n"),
        "{kind:?}"
    );
    assert!(kind.out.contains("\n  spec <Object>\n"), "{kind:?}");
    assert!(kind.out.ends_with("The fields of spec: appliance explain hostendpoint.spec\n"), "{kind:?}");
    let field = explain("GlobalNetworkPolicy.spec.ingress.action");
    assert!(field.out.contains("\nFIELD:    spec.ingress.action <string>\n"), "{field:?}");
    assert!(field.out.contains("\n    Accepted: \"Allow\", \"Deny\", \"Log\", \"Pass\"\n"), "{field:?}");
    let all = explain("gnp.spec --recursive");
    assert!(all.out.contains("\n  ingress <[]Object>\n    action <string>"), "{all:?}");
    let wrong = "HostEndpoint.spec has no field nodee; did you mean node?\n";
    assert_eq!(explain("hep.spec.nodee"), result(1, "", wrong));
}

#[test]
fn every_kind_and_field_has_an_explanation() {
    for kind in Kind::ALL {
        let explained = ctl(&["calicoctl", "explain", kind.plural()], "");
        assert_eq!(explained.status, 0, "{explained:?}");
        assert!(!explained.out.contains("<>") && !explained.out.contains("\n    \n"), "{explained:?}");
    }
}

#[test]
fn watch_prints_the_list_and_then_each_change() {
    let node = TestNode::with(&[HEP1]);
    let api = node.api.clone();
    let writer = std::thread::spawn(move || {
        // After the list request, new objects are changes.
        while !api
            .state()
            .requests
            .iter()
            .any(|line| line.starts_with("GET") && line.ends_with("/hostendpoints"))
        {
            std::thread::yield_now();
        }
        let mut object = json!({"kind": "HostEndpoint", "apiVersion": "projectcalico.org/v3",
            "metadata": {"name": "late"}, "spec": {"node": "host9", "interfaceName": "eth0"}});
        api.state().put(Kind::HostEndpoint, object.clone());
        object["spec"]["node"] = json!("host10");
        api.state().put(Kind::HostEndpoint, object);
    });
    let result = node.ctl_until("get hep -w --output-watch-events", 3);
    writer.join().unwrap();
    let expected = "EVENT      NAME        NODE\nADDED      endpoint1   host1\nADDED      late        host9\n\
                    MODIFIED   late        host10\n";
    assert_eq!((result.status, stripped(&result.out).as_str()), (0, expected));
}

#[test]
fn watch_after_expiry_repeats_no_object() {
    let node = TestNode::with(&[HEP1, HEP2]);
    node.api.state().expire = true;
    let api = node.api.clone();
    let writer = std::thread::spawn(move || {
        while api.state().expire {
            std::thread::yield_now();
        }
        let object = json!({"kind": "HostEndpoint", "apiVersion": "projectcalico.org/v3",
            "metadata": {"name": "late"}, "spec": {"node": "host9", "interfaceName": "eth0"}});
        api.state().put(Kind::HostEndpoint, object);
    });
    let result = node.ctl_until("get hep -w -o name", 2);
    writer.join().unwrap();
    let lines: Vec<&str> = result.out.lines().filter(|line| !line.is_empty()).collect();
    let name = |name: &str| format!("hostendpoint.projectcalico.org/{name}");
    assert_eq!(lines, [name("endpoint1"), name("endpoint2"), name("late")]);
}
