//! Certificates, tokens and the certificate authority, tested over TLS with `curl`, `kubectl` and `openssl`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use appliance_tests::api::Api;
use appliance_tests::certificates::server_certificate;
use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::{CommandOutput, program, run};
use appliance_tests::eventually::eventually;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::prerequisites::tool;
use appliance_tests::rng::seed;
use appliance_tests::sets;
use serde_json::{Value, json};
use tempfile::TempDir;

const NODES: &str = "/apis/projectcalico.org/v3/nodes";
const ENDPOINTS: &str = "/apis/projectcalico.org/v3/hostendpoints";
const REPORTS: &str = "/apis/appliance/v1/nodereports";

/// A node without enforcement, and a directory for the files of its clients.
struct NodeAndClients {
    _lan: Lan,
    host: Host,
    node: Node,
    client_files: TempDir,
}

/// The credentials of a client, and the CA that it trusts.
struct Client {
    ca: PathBuf,
    certificate: Option<(PathBuf, PathBuf)>,
    token: Option<String>,
}

impl NodeAndClients {
    fn new() -> NodeAndClients {
        let mut test = NodeAndClients::prepare();
        test.node.run();
        test
    }

    fn prepare() -> NodeAndClients {
        let lan = Lan::new();
        let host = lan.host(2);
        let node = Node::prepare(&host, "h1", &["--no-enforce"]);
        let client_files = tempfile::tempdir().expect("a temporary directory");
        NodeAndClients { _lan: lan, host, node, client_files }
    }

    fn pki(&self, name: &str) -> PathBuf {
        self.node.data_dir().join("pki").join(name)
    }

    /// Writes a file of a client.
    fn client_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.client_files.path().join(name);
        fs::write(&path, text).expect("written");
        path
    }

    /// A client with copies of these files.
    fn client(&self, prefix: &str, certificate: &str, key: &str) -> Client {
        let copy = |name: &str| {
            let text = fs::read_to_string(self.pki(name)).expect("read");
            self.client_file(&format!("{prefix}-{name}"), &text)
        };
        Client { ca: copy("ca.crt"), certificate: Some((copy(certificate), copy(key))), token: None }
    }

    /// Sends a request over the Unix socket, as root.
    fn as_root(&self, method: &str, path: &str, body: &Value) -> Value {
        let api = Api::new(self.node.socket());
        let answer = api.ask(method, path, Some(body)).expect("an answer");
        assert!(answer.status < 300, "{method} {path}: {} {}", answer.status, answer.body);
        answer.body
    }

    /// Issues a credential and returns its client.
    fn credential(&self, request: &Value) -> (Client, Value) {
        let issued = self.as_root("POST", "/cluster/credentials", request);
        let text = |field: &str| issued[field].as_str().map(str::to_owned);
        let name = request["user"].as_str().expect("a user");
        let write = |field: &str| text(field).map(|text| self.client_file(&format!("{name}-{field}"), &text));
        let client = Client {
            ca: write("ca").expect("authorities"),
            certificate: write("certificate").zip(write("key")),
            token: text("token"),
        };
        (client, issued)
    }

    fn curl(&self, client: &Client) -> Command {
        let mut command = self.host.namespace.command("curl");
        command
            .args(["-sS", "-m", "20", "--resolve", "appliance:6443:127.0.0.1", "--cacert"])
            .arg(&client.ca);
        if let Some((certificate, key)) = &client.certificate {
            command.arg("--cert").arg(certificate).arg("--key").arg(key);
        }
        if let Some(token) = &client.token {
            command.args(["-H", &format!("Authorization: Bearer {token}")]);
        }
        command
    }

    /// Returns the HTTP status code, or the error of `curl`.
    fn request(&self, client: &Client, method: &str, path: &str, body: &Value) -> String {
        let mut command = self.curl(client);
        command.args(["-o", "/dev/null", "-w", "%{http_code}", "-X", method]);
        let patch = if method == "PATCH" { "merge-patch+json" } else { "json" };
        command.args(["-H", &format!("Content-Type: application/{patch}")]);
        if !body.is_null() {
            command.arg("-d").arg(body.to_string());
        }
        let CommandOutput { out, err, code } = run(command.arg(format!("https://appliance:6443{path}")), "");
        if code == 0 { out } else { format!("curl {code}: {err}") }
    }

    fn get(&self, client: &Client, path: &str) -> String {
        self.request(client, "GET", path, &Value::Null)
    }

    fn wait_phase(&self, wanted: &str) -> Value {
        eventually(
            &format!("the rotation to be {wanted}"),
            || self.as_root("GET", "/cluster/ca", &Value::Null),
            |state| state["phase"] == wanted && state["waitingFor"] == json!([]),
        )
    }
}

#[test]
fn node_certificate_can_write_only_its_own_objects() {
    let test = NodeAndClients::new();
    let node = test.client("node", "node.crt", "node.key");
    let get = |path: &str| test.get(&node, path);
    let patch =
        |path: &str| test.request(&node, "PATCH", path, &json!({"metadata": {"labels": {"rack": "7"}}}));
    assert_eq!(get(&format!("{NODES}/h1")), "200");
    assert_eq!(patch(&format!("{NODES}/h1")), "200");
    assert_eq!(test.node.object("node", "h1")["metadata"]["labels"]["rack"], "7");
    eventually("the first report", || get(&format!("{REPORTS}/h1")), |status| status == "200");
    assert_eq!(patch(&format!("{REPORTS}/h1")), "403", "a node sends its report to the leader");

    let other =
        json!({"apiVersion": "projectcalico.org/v3", "kind": "Node", "metadata": {"name": "h2"}, "spec": {}});
    test.as_root("POST", NODES, &other);
    let endpoint = json!({"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint",
        "metadata": {"name": "e"}, "spec": {"node": "h1", "interfaceName": "eth0"}});
    let report = json!({"apiVersion": "appliance/v1", "kind": "NodeReport", "metadata": {"name": "h2"}});
    for (method, path, body) in [
        ("GET", NODES.to_owned(), Value::Null),
        ("GET", format!("{NODES}/h2"), Value::Null),
        ("DELETE", format!("{NODES}/h1"), Value::Null),
        ("POST", REPORTS.to_owned(), report),
        ("GET", ENDPOINTS.to_owned(), Value::Null),
        ("POST", ENDPOINTS.to_owned(), endpoint),
        ("GET", "/cluster/ca".to_owned(), Value::Null),
        ("GET", "/cluster/tokens".to_owned(), Value::Null),
        ("POST", "/cluster/tokens".to_owned(), json!({})),
        ("POST", "/cluster/credentials".to_owned(), json!({"role": "admin"})),
        ("GET", "/cluster/snapshot".to_owned(), Value::Null),
        ("POST", "/cluster/ca/rotate".to_owned(), json!({})),
        ("POST", "/cluster/recover".to_owned(), json!({})),
    ] {
        assert_eq!(test.request(&node, method, &path, &body), "403", "{method} {path}");
    }
    // Nodes can read the cluster status, because `--force-new-cluster` checks for a quorum.
    assert_eq!(test.get(&node, "/cluster/status"), "200");
    assert_eq!(patch(&format!("{NODES}/h2")), "403");
    let posted = test.request(&node, "POST", NODES, &json!({"metadata": {"name": "h3"}, "spec": {}}));
    assert_eq!(posted, "403", "the name of a new object is in the body");
}

#[test]
fn credentials_work_until_they_are_revoked() {
    let test = NodeAndClients::new();
    let endpoint = json!({"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint",
        "metadata": {"name": "e"}, "spec": {"node": "h1", "interfaceName": "eth0"}});
    let (olga, _) = test.credential(&json!({"user": "olga", "role": "operator", "ttlSeconds": 600}));
    assert_eq!(test.request(&olga, "POST", ENDPOINTS, &endpoint), "201");
    assert_eq!(test.get(&olga, "/cluster/tokens"), "403");

    let (vera, issued) = test.credential(&json!({"user": "vera", "role": "viewer", "kind": "token"}));
    assert_eq!(test.get(&vera, ENDPOINTS), "200");
    assert_eq!(test.get(&vera, "/cluster/status"), "200");
    assert_eq!(test.request(&vera, "DELETE", &format!("{ENDPOINTS}/e"), &Value::Null), "403");
    let name = test.node.object("hostendpoint", "e")["metadata"]["name"].clone();
    assert_eq!(name, "e", "nothing was deleted");

    let id = issued["id"].as_str().expect("an id");
    test.as_root("DELETE", &format!("/cluster/credentials/{id}"), &Value::Null);
    assert_eq!(test.get(&vera, ENDPOINTS), "401");
    let guess = Client { token: Some("ab1.0000000000.00000000000000000000000000000000".to_owned()), ..vera };
    assert_eq!(test.get(&guess, ENDPOINTS), "401");
    assert_eq!(test.get(&guess, "/readyz"), "200");
    let secret = issued["token"].as_str().and_then(|token| token.split('.').nth(2)).expect("a secret");
    assert!(!test.node.log().contains(secret), "no secret in the log");
}

#[test]
fn kubectl_accepts_the_kubeconfig_of_a_role() {
    let test = NodeAndClients::new();
    for more in [&[][..], &["--token"][..]] {
        let path = test.client_files.path().join("kubeconfig");
        let file = path.to_str().expect("printable");
        let words =
            [&["kubeconfig", "--role", "viewer", "--user", "vera", "--force", "-o", file], more].concat();
        let _ = test.node.ctl(&words).success();
        let kubectl = |arguments: &[&str]| {
            let mut command = test.host.namespace.command(&tool("usr/bin/kubectl").display().to_string());
            command
                .arg("--kubeconfig")
                .arg(&path)
                .arg("--cache-dir")
                .arg(test.client_files.path().join("cache"));
            run(command.args(arguments), "")
        };
        let nodes = kubectl(&["get", "nodes.projectcalico.org", "-o", "name"]).success();
        assert_eq!(nodes, "node.projectcalico.org/h1\n", "{more:?}");
        let refused = kubectl(&["delete", "nodes.projectcalico.org", "h1"]).failure();
        assert!(refused.contains("Forbidden") && refused.contains("vera"), "{more:?}: {refused}");
    }
}

#[test]
fn ca_rotation_keeps_all_clients_until_it_is_finished() {
    let test = NodeAndClients::new();
    let (pid, before) = (test.node.pid(), test.client("before", "admin.crt", "admin.key"));
    let old = fs::read_to_string(test.pki("node.crt")).expect("read");
    test.as_root("POST", "/cluster/ca/rotate", &json!({}));
    assert_eq!(test.get(&before, NODES), "200");
    let state = test.wait_phase("stable");
    assert_eq!((&state["generation"], state["certificates"].as_array().map(Vec::len)), (&json!(2), Some(2)));

    let new = fs::read_to_string(test.pki("node.crt")).expect("read");
    assert_ne!(new, old, "the node uses a certificate of the new CA");
    assert_eq!(server_certificate(&test.host, 2380), new.trim());
    assert_eq!(
        server_certificate(&test.host, 6443),
        old.trim(),
        "clients still get a certificate of the old CA"
    );
    assert_eq!(test.get(&before, NODES), "200", "clients that trust only the old CA still work");
    let between = test.client("between", "admin.crt", "admin.key");
    assert_eq!(test.get(&between, NODES), "200");
    let (token, _) = test.credential(&json!({"user": "ci", "role": "viewer", "kind": "token"}));

    test.as_root("POST", "/cluster/ca/rotate", &json!({"finish": true}));
    let refused =
        eventually("the old CA to be rejected", || test.get(&before, NODES), |output| output != "200");
    assert!(refused.starts_with("curl 60"), "the client does not trust the new CA: {refused}");
    let updated = Client { ca: test.client("after", "admin.crt", "admin.key").ca, ..before };
    let refused = test.get(&updated, NODES);
    assert!(refused.starts_with("curl "), "the client certificate is rejected: {refused}");
    for (who, client) in [("issued between the two steps", &between), ("with a bearer token", &token)] {
        assert_eq!(test.get(client, NODES), "200", "{who}");
    }
    assert_eq!(server_certificate(&test.host, 6443), new.trim());
    assert_eq!(test.node.pid(), pid, "the node did not restart");
    assert_eq!(test.as_root("GET", "/cluster/ca", &Value::Null)["phase"], "stable");
}

#[test]
fn lost_certificate_is_issued_again_at_the_next_start() {
    let mut test = NodeAndClients::new();
    let client = test.client("admin", "admin.crt", "admin.key");
    // Stopped, not killed: shortly after its creation, the CA is only in the log.
    test.node.stop();
    for lost in ["node.crt", "node.key", "ca.crt", "admin.key"] {
        fs::remove_file(test.pki(lost)).expect("removed");
    }
    test.node.run();
    assert_eq!(test.get(&client, NODES), "200", "the CA is the same");
    assert!(test.pki("node.crt").exists() && test.pki("ca.crt").exists());
    let mode = program("stat", &["-c", "%a", test.pki("node.key").to_str().expect("printable")]).out;
    assert_eq!(mode.trim(), "600");
}

#[test]
fn members_stay_connected_during_a_ca_rotation() {
    let mut cluster = Cluster::form(3, seed());
    let ask = |cluster: &Cluster, at: usize, method: &str, path: &str, body: Value| {
        let answer = Api::new(cluster.nodes[at].socket()).ask(method, path, Some(&body)).expect("an answer");
        assert!(answer.status < 300, "{method} {path}: {} {}", answer.status, answer.body);
        answer.body
    };
    let write = |cluster: &Cluster, at: usize, name: &str| {
        ask(cluster, at, "POST", sets::SETS, sets::object(name, None, 0, &[]));
    };
    ask(&cluster, 1, "POST", "/cluster/ca/rotate", json!({}));
    let mut round = 0;
    let state = cluster.eventually(
        "the rotation to be stable",
        || {
            round += 1;
            // Every member writes continuously, so that a lost connection is noticed.
            (0..3).for_each(|at| write(&cluster, at, &format!("round-{round}-{at}")));
            ask(&cluster, 0, "GET", "/cluster/ca", Value::Null)
        },
        |state| state["phase"] == "stable" && state["generation"] == 2,
    );
    assert_eq!(state["waitingFor"], json!([]));
    // Restarts, because old connections do not use the new certificates.
    for at in 0..3 {
        cluster.restart(at);
        cluster.wait_healthy();
    }
    ask(&cluster, 2, "POST", "/cluster/ca/rotate", json!({"finish": true}));
    let read = |node: &Node| fs::read_to_string(node.data_dir().join("pki/ca.crt")).expect("read");
    let bundles = || cluster.nodes.iter().map(read).collect::<Vec<_>>();
    let bundles = cluster.eventually("all members to trust only the new CA", bundles, |bundles| {
        bundles.iter().all(|bundle| *bundle == bundles[0] && bundle.matches("BEGIN").count() == 1)
    });
    verify_certificates(&bundles[0], &cluster.nodes.iter().map(|node| node.data_dir()).collect::<Vec<_>>());
    for at in 0..3 {
        cluster.restart(at);
        cluster.wait_healthy();
        write(&cluster, at, &format!("after-{at}"));
    }
    let added = cluster.add_host();
    cluster.join(added, 1);
    cluster.wait_healthy();
}

/// Checks with openssl that this CA signed the certificate of every node.
fn verify_certificates(authority: &str, data_dirs: &[PathBuf]) {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let ca = temporary.path().join("ca.crt");
    fs::write(&ca, authority).expect("written");
    let printable = |path: &Path| path.to_str().expect("printable").to_owned();
    for directory in data_dirs {
        let node = printable(&directory.join("pki/node.crt"));
        let output = program("openssl", &["verify", "-CAfile", &printable(&ca), &node]).success();
        assert!(output.ends_with(": OK\n"), "{output}");
    }
}
