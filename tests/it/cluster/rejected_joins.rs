//! Rejected joins: the new node and the member that it contacted log the same reason.

use std::fs;
use std::net::Ipv4Addr;

use appliance_tests::clocks::{clock_environment, set_clock_offset};
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::ctl::run;
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::replicas::add_replicas;
use appliance_tests::rng::seed;
use serde_json::{Value, json};

/// Seconds. More than the shortest lifetime of a token, and less than the allowed clock difference.
const TWO_MINUTES: i64 = 120;

/// One hour and 30 seconds, because the request takes time.
const ONE_HOUR: i64 = 3_630;

/// The text before the reason in the log of a member.
const REJECTION: &str = " may not join: ";

/// The logs of both sides after a rejected join.
struct RejectedJoin {
    joiner_log: String,
    member_log: String,
}

/// Starts a node that must fail to join, and returns both logs.
fn start_rejected(member: &Node, mut joiner: Node) -> RejectedJoin {
    let before = member.log().len();
    joiner.spawn();
    let status = joiner.wait();
    let joiner_log = joiner.log();
    assert_eq!(status.code(), Some(1), "{joiner_log}");
    RejectedJoin { joiner_log, member_log: member.log().split_off(before) }
}

impl RejectedJoin {
    /// Checks that the member logged a reason with these words, and that the node logged the same reason.
    fn assert_same_reason(&self, name: &str, from: Ipv4Addr, words: &[&str]) {
        let RejectedJoin { joiner_log, member_log } = self;
        let line = member_log.lines().find(|line| line.contains("WARN") && line.contains(REJECTION));
        let (joiner, reason) = line.and_then(|line| line.split_once(REJECTION)).unwrap_or_else(|| {
            panic!("the member logged no reason: {member_log}\n{name} logged {joiner_log}")
        });
        assert!(joiner.contains(&format!("node {name} at {from}")), "{joiner}");
        assert!(words.iter().all(|word| reason.contains(word)), "{words:?} is not in the reason: {reason}");
        assert!(joiner_log.contains(reason), "the member logged {reason:?}, and {name} logged {joiner_log}");
    }
}

/// A cluster with one member whose clock can be changed, and a host that tries to join.
struct JoinTest {
    cluster: Cluster,
    clocks: tempfile::TempDir,
    outsider: Host,
}

impl JoinTest {
    fn new() -> JoinTest {
        let mut cluster = Cluster::prepare(1, Options { seed: seed(), ..Options::default() });
        let clocks = tempfile::tempdir().expect("a directory");
        let offset_file = clocks.path().join("member");
        set_clock_offset(&offset_file, 0);
        for (variable, value) in clock_environment(&offset_file) {
            cluster.nodes[0].set_environment(variable, &value);
        }
        cluster.nodes[0].run();
        let outsider = cluster.network.host(77);
        JoinTest { cluster, clocks, outsider }
    }

    /// A node with this name and token.
    fn joiner(&self, name: &str, token: &str) -> Node {
        let target = format!("{}:6443", self.cluster.hosts[0].ipv4);
        let own = self.outsider.ipv4.to_string();
        let arguments = ["--no-enforce", "--advertise-address", &own, "--join", &target, "--token", token];
        Node::prepare(&self.outsider, name, &arguments)
    }

    fn assert_rejected(&self, joiner: Node, name: &str, words: &[&str]) {
        start_rejected(&self.cluster.nodes[0], joiner).assert_same_reason(name, self.outsider.ipv4, words);
    }

    fn reject_invalid_tokens(&mut self) {
        let good = self.cluster.token(0, &["--uses", "1"]);
        let parts: Vec<&str> = good.split('.').collect();
        let zeros = "0".repeat(parts[2].len());
        let wrong = format!("{}.{}.{zeros}.{}", parts[0], parts[1], parts[3]);
        self.assert_rejected(self.joiner("h2", &wrong), "h2", &["the token is not valid"]);
        assert!(!self.cluster.nodes[0].log().contains(&zeros), "a secret in the log");

        let revoked = self.cluster.token(0, &[]);
        let id = revoked.split('.').nth(1).expect("an id").to_owned();
        let _ = self.cluster.ctl(0, &["token", "revoke", &id]).success();
        self.assert_rejected(self.joiner("h2", &revoked), "h2", &["the token is not valid", "was revoked"]);

        let number = self.cluster.add_host();
        self.cluster.begin_join_with(number, 0, &good);
        self.cluster.wait_role(number, "voter");
        self.assert_rejected(self.joiner("h3", &good), "h3", &["the token is used up, by h2"]);
    }

    /// The token contains the hash of another CA, so the node closes the connection before it sends its request.
    fn reject_token_of_another_ca(&self) {
        let token = self.cluster.token(0, &[]);
        let (rest, pin) = token.rsplit_once('.').expect("a pin");
        let other = format!("{rest}.{}", "0".repeat(pin.len()));
        let RejectedJoin { joiner_log, .. } =
            start_rejected(&self.cluster.nodes[0], self.joiner("h3", &other));
        let reason = "its certificate authority is not the one that the token pins";
        assert!(joiner_log.contains(reason), "{joiner_log}");
        let expected = format!("{} does not", self.outsider.ipv4);
        // The node can end before the member has read its alert.
        let line = self.cluster.nodes[0].logged("does not trust this node's certificate");
        assert!(line.contains(&expected) && line.contains("join token of another cluster"), "{line}");
    }

    fn reject_used_name(&self) {
        let token = self.cluster.token(0, &[]);
        let member = self.cluster.member_seen_by(0, 0).expect("a member")["id"].clone();
        let member = member.as_str().expect("an id");
        self.assert_rejected(
            self.joiner("h1", &token),
            "h1",
            &["the node name h1 belongs to member", member],
        );
    }

    fn reject_loopback_address(&self) {
        let mut joiner = self.joiner("h3", &self.cluster.token(0, &[]));
        joiner.remove_argument("--advertise-address");
        self.assert_rejected(joiner, "h3", &["127.0.0.1:2380", "set --advertise-address"]);
    }

    fn reject_other_protocol_versions(&self) {
        for (version, words) in [
            ("older-protocol", ["has protocol 0", "the members use protocol 1"]),
            ("newer-protocol", ["has protocol 2", "the members use protocol 1"]),
        ] {
            let mut joiner = self.joiner("h3", &self.cluster.token(0, &[]));
            joiner.set_environment("APPLIANCE_FAULT", version);
            let rejected = start_rejected(&self.cluster.nodes[0], joiner);
            // The member does not read the node name from a request with another protocol version.
            rejected.assert_same_reason("unknown", self.outsider.ipv4, &words);
        }
    }

    fn reject_wrong_clocks(&self) {
        let offset_file = self.clocks.path().join("joiner");
        for offset in [ONE_HOUR, -ONE_HOUR, -50 * 365 * 86_400] {
            set_clock_offset(&offset_file, offset);
            let mut joiner = self.joiner("h3", &self.cluster.token(0, &[]));
            for (variable, value) in clock_environment(&offset_file) {
                joiner.set_environment(variable, &value);
            }
            let rejected = start_rejected(&self.cluster.nodes[0], joiner);
            rejected.assert_same_reason(
                "unknown",
                self.outsider.ipv4,
                &["the clock of h3 shows", "set the clock of h3, which is wrong"],
            );
        }
    }

    /// The clock of the member decides whether a token has expired.
    fn reject_expired_token(&self) {
        let token = self.cluster.token(0, &["--ttl", "60s"]);
        set_clock_offset(&self.clocks.path().join("member"), TWO_MINUTES);
        self.assert_rejected(self.joiner("h3", &token), "h3", &["the token expired at"]);
        set_clock_offset(&self.clocks.path().join("member"), 0);
    }
}

#[test]
fn rejected_join_is_explained_on_both_sides() {
    let mut test = JoinTest::new();
    test.reject_invalid_tokens();
    test.reject_token_of_another_ca();
    test.reject_used_name();
    test.reject_loopback_address();
    test.reject_other_protocol_versions();
    test.reject_wrong_clocks();
    test.reject_expired_token();
    // A valid join succeeds.
    let number = test.cluster.add_host();
    test.cluster.join(number, 1);
    let status = test.cluster.status(0).expect("a status");
    assert_eq!(status["members"].as_array().map(Vec::len), Some(3), "a rejected node is a member: {status}");
}

#[test]
fn node_with_data_of_another_cluster_is_rejected() {
    let mut cluster = Cluster::prepare(3, Options { seed: seed(), ..Options::default() });
    cluster.nodes[0].run();
    cluster.join(1, 0);
    // A node with data of its own cluster cannot join another one.
    cluster.nodes[2].run();
    let _ = cluster.nodes[2].ctl(&["block", "192.0.2.1"]).success();
    cluster.nodes[2].stop();
    let token = cluster.token(0, &[]);
    cluster.begin_join_with(2, 0, &token);
    let status = cluster.nodes[2].wait();
    let joiner_log = cluster.nodes[2].log();
    assert_eq!(status.code(), Some(1), "{joiner_log}");
    assert!(joiner_log.contains("belongs to a member of cluster"), "{joiner_log}");
    let line = cluster.nodes[0].logged("the data directory of the new node belongs to a member of cluster");
    assert!(line.contains("WARN") && line.contains("h3"), "{line}");

    // The address of a known member now belongs to another cluster. Both sides reject the certificates.
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    fs::remove_dir_all(cluster.nodes[0].data_dir()).expect("delete its data");
    cluster.nodes[0].run();
    let token = cluster.token(0, &[]);
    cluster.begin_join_with(1, 0, &token);
    let (before, first) = (cluster.hosts[1].ipv4, cluster.hosts[0].ipv4);
    let line = cluster.nodes[0].logged(&format!("a connection from {before} was not accepted"));
    assert!(line.contains("WARN") && line.contains("this member belongs to another cluster"), "{line}");
    let reason = || {
        let joiner_log = cluster.nodes[1].log();
        let line = |line: &&str| {
            line.contains("cannot connect to member") && line.contains("no certificate of this cluster")
        };
        joiner_log.lines().rfind(line).map(str::to_owned)
    };
    let reason = cluster.eventually("the reason", reason, Option::is_some).unwrap_or_default();
    assert!(reason.contains("WARN") && reason.contains(&format!("{first}:2380")), "{reason}");
    let status = cluster.status(0).expect("a status");
    assert_eq!(status["members"].as_array().map(Vec::len), Some(1), "{status}");

    cluster.nodes[1].kill();
    fs::remove_dir_all(cluster.nodes[1].data_dir()).expect("delete the data, as the log suggests");
    cluster.join(1, 0);
}

#[test]
fn unauthenticated_client_gets_no_certificate_through_a_replica() {
    let mut cluster = Cluster::form(1, seed());
    let replica = add_replicas(&mut cluster, 1)[0];
    let record = cluster.member_seen_by(0, replica);
    let id = record.as_ref().expect("a member")["id"].clone();
    let key = rcgen::KeyPair::generate().expect("a key");
    let csr = rcgen::CertificateParams::default().serialize_request(&key).and_then(|csr| csr.pem());
    let csr = csr.expect("a certificate request");
    let token = cluster.token(0, &[]);
    let [version, token_id, _, pin] = token.split('.').collect::<Vec<_>>()[..] else { panic!("{token}") };
    let guessed = format!("{version}.{token_id}.{}.{pin}", "0".repeat(32));

    let outsider = cluster.network.host(77);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("a time").as_millis();
    for (token, replaces) in [("x", &id), (guessed.as_str(), &id), (guessed.as_str(), &Value::Null)] {
        let request = json!({
            "token": token, "replaces": replaces, "member": "00000000000000ff", "name": name(replica),
            "csr": csr, "adminCsr": csr, "peer": ["172.17.0.77:2380"], "api": ["172.17.0.77:6443"],
            "version": "0", "protocol": 1, "featureLevel": 12, "nowMs": now as u64
        });
        let url = format!("https://{}:6443/cluster/join", cluster.hosts[replica].ipv4);
        let mut curl = outsider.namespace.command("curl");
        curl.args(["-sS", "-k", "-m", "20", "-w", "%{http_code}", "-d", &request.to_string(), &url]);
        let answer = run(&mut curl, "").success();
        assert!(!answer.ends_with("200") && !answer.contains("CERTIFICATE"), "{answer}");
    }
    let after = cluster.member_seen_by(0, replica);
    assert_eq!(after.expect("a member")["id"], id, "the replica still belongs to the cluster");
}
