//! The examples of three published pages of Calico, with their printed output: the how-to for host endpoints, the
//! reference of HostEndpoint, and the `calicoctl endpoint` commands.

use appliance_tests::eventually::eventually;
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::testbed::Testbed;

/// The manifest of the how-to, with values for its placeholders.
fn how_to(name: &str, interface: &str) -> String {
    format!(
        "- apiVersion: projectcalico.org/v3
  kind: HostEndpoint
  metadata:
    name: {name}
    labels:
      role: webserver
      environment: production
  spec:
{interface}    node: h1
    profiles: [prof1]
    expectedIPs: [\"172.17.0.2\"]
"
    )
}

#[test]
fn how_to_endpoint_by_interface_name_is_enforced() {
    let testbed = Testbed::new();
    assert!(testbed.reaches(8055));
    let printed =
        testbed.node.ctl_with(&["create", "-f", "-"], &how_to("my-host-eth0", "    interfaceName: eth0\n"));
    assert_eq!(printed.success(), "Successfully created 1 'HostEndpoint' resource(s)\n");
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055), "without a policy, traffic is dropped");
    assert!(testbed.reaches(22), "ssh is a failsafe port");
}

#[test]
fn how_to_endpoint_by_address_is_enforced() {
    let testbed = Testbed::new();
    let printed = testbed.node.ctl_with(&["create", "-f", "-"], &how_to("my-host", ""));
    assert_eq!(printed.success(), "Successfully created 1 'HostEndpoint' resource(s)\n");
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055) && testbed.reaches(22));
}

#[test]
fn node_name_is_logged_with_its_source() {
    let lan = Lan::new();
    let node = Node::start(&lan.host(2), "my-host");
    let line = node.logged("node name is");
    assert!(line.contains("node name is my-host (from the command line)"), "{line}");
}

#[test]
fn endpoint_without_interface_and_address_is_rejected() {
    let testbed = Testbed::new();
    let manifest = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: eth0, labels: {foo: bar}}
spec: {node: h1, profiles: [prof1]}
";
    let output = testbed.node.ctl_with(&["create", "-f", "-"], manifest).failure();
    assert!(output.contains("at least one of interfaceName or expectedIPs must be specified"), "{output}");
    assert!(testbed.reaches(8055), "nothing is enforced");
}

#[test]
fn sample_endpoint_aliases_and_names() {
    let lan = Lan::new();
    let node = Node::start(&lan.host(2), "h1");
    let sample = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata:
  name: some.name
  labels:
    type: production
spec:
  interfaceName: eth0
  node: myhost
  expectedIPs:
  - 192.168.0.1
  - 192.168.0.2
  profiles:
  - profile1
  - profile2
  ports:
  - name: some-port
    port: 1234
    protocol: TCP
  - name: another-port
    port: 5432
    protocol: UDP
";
    assert_eq!(
        node.ctl_with(&["create", "-f", "-"], sample).success(),
        "Successfully created 1 'HostEndpoint' resource(s)\n"
    );
    for alias in ["hostendpoint", "hostendpoints", "hep", "heps", "HEP", "HostEndpoint"] {
        let table = node.ctl(&["get", alias, "some.name"]).success();
        assert_eq!(table, "NAME        NODE     \nsome.name   myhost   \n\n", "get {alias}");
    }
    let wide = node.ctl(&["get", "hep", "-o", "wide"]).success();
    let expected = "NAME        NODE     INTERFACE   IPS                       PROFILES            \n\
                    some.name   myhost   eth0        192.168.0.1,192.168.0.2   profile1,profile2   \n\n";
    assert_eq!(wide, expected);
    let yaml = node.ctl(&["get", "hep", "some.name", "-o", "yaml", "--export"]).success();
    let spec = &sample[sample.find("spec:").expect("a spec")..];
    for line in spec.lines().filter(|line| line.starts_with("  - 192") || line.contains("port:")) {
        assert!(yaml.contains(line.trim()), "{line} in {yaml}");
    }

    for name in ["Some_Name.1-x", "UPPER", "under_score"] {
        let manifest = sample.replace("some.name", name);
        let _ = node.ctl_with(&["create", "-f", "-"], &manifest).success();
        assert_eq!(node.object("hep", name)["metadata"]["name"], *name);
    }
    let output = node.ctl_with(&["create", "-f", "-"], &sample.replace("some.name", "no/slash")).failure();
    assert!(output.contains("no/slash"), "{output}");
}

/// The published endpoints: workload, endpoint, address, MAC and profiles.
const ENDPOINTS: [[&str; 5]; 5] = [
    [
        "0d01b3f020fcadfd0090fcbbbbef9658acb26f71c1cb812827afafc625c5ae1a",
        "d79123c4784511e5bd1a080027f532f6",
        "192.168.1.4/32",
        "d6:43:59:f7:93:d3",
        "",
    ],
    [
        "26d5636108f8e46b0b9d663522c26f05e52acecf11bb10104dfbd9047ad502b6",
        "d50c35bc784511e5bd1a080027f532f6",
        "192.168.1.3/32",
        "0e:61:2a:84:30:51",
        "PROF",
    ],
    [
        "838a52d2809845a1092c9cb0f8ff5a09437339cbd39b597924eaefacbf50b4ae",
        "d0bd03d8784511e5bd1a080027f532f6",
        "192.168.0.1/32",
        "b6:bc:87:55:54:a0",
        "PROF",
    ],
    [
        "b75d50055975385f0f26ecfc545e91c10a911dbfff4894a03510a617c4b232fc",
        "d2b58ef8784511e5bd1a080027f532f6",
        "192.168.1.2/32",
        "f2:42:82:f6:1f:a4",
        "PROF",
    ],
    [
        "ccc8d2e81b8ef7d4eeb8634e61ed515da47f7d5d7803f40408af21c002f379db",
        "d9d6c3a0784511e5bd1a080027f532f6",
        "192.168.1.5/32",
        "f6:ed:d8:c5:dd:ac",
        "",
    ],
];

fn node_with_published_endpoints(lan: &Lan) -> Node {
    let node = Node::start(&lan.host(2), "h1");
    for profile in ["PROF", "WEB"] {
        let manifest = format!(
            "apiVersion: projectcalico.org/v3\nkind: Profile\nmetadata: {{name: {profile}}}\nspec: {{}}\n"
        );
        let _ = node.ctl_with(&["create", "-f", "-"], &manifest).success();
    }
    for [workload, endpoint, address, mac, profiles] in ENDPOINTS {
        let manifest = format!(
            "apiVersion: projectcalico.org/v3\nkind: WorkloadEndpoint\nmetadata: {{namespace: default}}\n\
             spec: {{node: calico, orchestrator: docker, workload: {workload}, endpoint: {endpoint}, \
             ipNetworks: [{address}], mac: \"{mac}\", profiles: [{profiles}], interfaceName: cali{}}}\n",
            &endpoint[..6]
        );
        let printed = node.ctl_with(&["create", "-f", "-"], &manifest);
        assert_eq!(printed.success(), "Successfully created 1 'WorkloadEndpoint' resource(s)\n");
    }
    node
}

#[test]
fn endpoint_show_matches_the_published_table() {
    let lan = Lan::new();
    let node = node_with_published_endpoints(&lan);
    let expected = "\
+----------+-----------------+---------------------+---------------------+
| Hostname | Orchestrator ID | Number of Workloads | Number of Endpoints |
+----------+-----------------+---------------------+---------------------+
|  calico  |      docker     |          5          |          5          |
+----------+-----------------+---------------------+---------------------+

";
    assert_eq!(node.ctl(&["endpoint", "show"]).success(), expected);
    assert_eq!(node.ctl(&["endpoint", "show", "--host=calico", "--orchestrator=docker"]).success(), expected);
    let empty = node.ctl(&["endpoint", "show", "--host=nohost"]).success();
    assert_eq!(empty.lines().count(), 5, "{empty}");
}

#[test]
fn endpoint_show_detailed_matches_the_published_table() {
    let lan = Lan::new();
    let node = node_with_published_endpoints(&lan);
    let rule = "+----------+-----------------+------------------------------------------------------------------+----------------------------------+----------------+-------------------+----------+--------+\n";
    let header = "| Hostname | Orchestrator ID |                           Workload ID                            |           Endpoint ID            |   Addresses    |        MAC        | Profiles | State  |\n";
    let row = |[workload, endpoint, address, mac, profiles]: [&str; 5]| {
        let profiles = if profiles.is_empty() { "    " } else { profiles };
        format!(
            "|  calico  |      docker     | {workload} | {endpoint} | {address} | {mac} |   {profiles}   | active |\n"
        )
    };
    let all: String = ENDPOINTS.map(row).concat();
    let expected = format!("{rule}{header}{rule}{all}{rule}\n");
    assert_eq!(node.ctl(&["endpoint", "show", "--detailed"]).success(), expected);

    let one = format!("{rule}{header}{rule}{}{rule}\n", row(ENDPOINTS[0]));
    let filter = "--endpoint=d79123c4784511e5bd1a080027f532f6";
    assert_eq!(node.ctl(&["endpoint", "show", filter, "--detailed"]).success(), one);
    let filter = format!("--workload={}", ENDPOINTS[0][0]);
    assert_eq!(node.ctl(&["endpoint", "show", &filter, "--detailed"]).success(), one);
}

#[test]
fn endpoint_profile_matches_the_published_messages() {
    let lan = Lan::new();
    let node = node_with_published_endpoints(&lan);
    let id = "d79123c4784511e5bd1a080027f532f6";
    let profile =
        |arguments: &[&str]| node.ctl(&[&["endpoint", id, "profile"], arguments].concat()).success();
    assert_eq!(profile(&["set", "PROF"]), "Profile(s) PROF set.\n\n");
    assert_eq!(profile(&["append", "WEB"]), "Profile(s) WEB appended.\n\n");
    let table = "+------+\n| Name |\n+------+\n| PROF |\n| WEB  |\n+------+\n\n";
    assert_eq!(profile(&["show"]), table);
    assert_eq!(profile(&["remove", "WEB", "PROF"]), "Profile(s) WEB,PROF removed.\n\n");
    assert_eq!(profile(&["show"]), "Endpoint has no profiles associated with it.\n");
    let more = ["--host=calico", "--orchestrator=docker", &format!("--workload={}", ENDPOINTS[0][0])];
    assert_eq!(profile(&[&["append", "WEB"], &more[..]].concat()), "Profile(s) WEB appended.\n\n");
}

#[test]
fn endpoint_profile_changes_enforcement_of_a_host_endpoint() {
    let testbed = Testbed::enforcing(
        "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h1-eth0}
spec: {node: h1, interfaceName: eth0, expectedIPs: [172.17.0.2]}
",
    );
    assert!(!testbed.reaches(8055));
    let set = ["endpoint", "h1-eth0", "profile", "set", "projectcalico-default-allow", "--host=h1"];
    assert_eq!(testbed.node.ctl(&set).success(), "Profile(s) projectcalico-default-allow set.\n\n");
    testbed.node.wait_enforced();
    assert!(testbed.reaches(8055), "the profile allows");
    let detailed = eventually(
        "the endpoint to be shown as active",
        || testbed.node.ctl(&["endpoint", "show", "--detailed", "--orchestrator=host"]).success(),
        |table| table.contains("| active |"),
    );
    assert!(detailed.contains("172.17.0.2/32") && detailed.contains("h1-eth0"), "{detailed}");
}
