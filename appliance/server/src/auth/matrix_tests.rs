//! Sends each kind of request as each identity. The result is the table in `docs/team/security.md`; `UPDATE_EXPECT=1` writes it again.

use std::collections::BTreeSet;
use std::path::Path;

use appliance_cluster::access::role::Role;
use appliance_consensus::transport::member_uri;
use appliance_resources::{Kind, Writers};

use crate::harness::Harness;
use crate::request::{self, Target};

const HEAD: &str = "| | nobody | restricted node | root on its host | viewer | operator | admin | node | root on its host |\n\
                    |---|---|---|---|---|---|---|---|---|\n";

/// Each action, and its requests as `METHOD PATH [BODY]`. None of them changes anything: the default body is invalid.
fn actions() -> Vec<(&'static str, Vec<String>)> {
    let all = |text: &str| text.split(';').map(|request| request.trim().to_owned()).collect::<Vec<_>>();
    let of_kinds = |method: &str, name: &str, selects: &dyn Fn(Kind) -> bool| -> Vec<String> {
        let request = |kind: &Kind| {
            let namespace = if kind.namespaced() { "/namespaces/a" } else { "" };
            format!("{method} /apis/{}{namespace}/{}{name}", kind.api_version(), kind.plural())
        };
        Kind::ALL.iter().filter(|kind| selects(**kind)).map(request).collect()
    };
    let writes = |writers: Writers| {
        let selects = |kind: Kind| kind.info().writers == writers && kind.is_stored();
        let is_deleted = |kind: Kind| selects(kind) && kind != Kind::ListSource;
        [of_kinds("PUT", "/x", &selects), of_kinds("DELETE", "/x", &is_deleted)].concat()
    };
    let live = r#"{"spec": {"from": "192.0.2.1", "to": "192.0.2.2:80", "live": true, "for": "0s"}}"#;
    vec![
        ("use the [health probes](../cluster/monitoring.md#health-probes); join with a token", all("GET /livez; POST /cluster/join; POST /cluster/join-preview")),
        (
            "read the version, the metrics and the description of the API",
            all("GET /version; GET /metrics; GET /api; GET /api/v1; GET /apis; GET /apis/appliance; GET /apis/appliance/v1;
                 GET /openapi/v2; GET /openapi/v3; GET /openapi/v3/apis/appliance/v1;
                 POST /apis/authentication.k8s.io/v1/selfsubjectreviews"),
        ),
        (
            "read the cluster status and NodeReports",
            all("GET /cluster/status; GET /cluster/hosts; GET /cluster/addresses; GET /apis/appliance/v1/nodereports"),
        ),
        ("read objects and history", [of_kinds("GET", "", &|kind| kind != Kind::NodeReport), all("GET /api/v1/nodes; GET /cluster/enforcement")].concat()),
        (
            "run `trace`, `test` and `diff --impact`",
            all("POST /apis/appliance/v1/traces; POST /apis/appliance/v1/testruns; POST /apis/appliance/v1/impacts; POST /apis/appliance/v1/exposures"),
        ),
        ("see which rules are used", all("POST /apis/appliance/v1/ruleusages")),
        ("see the traffic of hosts", all("POST /apis/appliance/v1/traffics; POST /apis/appliance/v1/suggestions")),
        ("ask all hosts to answer a ping", all("POST /cluster/ping")),
        ("pass other questions to hosts", all("POST /cluster/questions")),
        (
            "write [policy and endpoints](../reference/kinds.md#policy), start trials, sever connections",
            [
                writes(Writers::Operators),
                all(r#"POST /apis/appliance/v1/commands?dryRun=All {"spec":{"block":{"addresses":["198.51.100.1"]}}}"#),
                all("POST /apis/appliance/v1/transactions; POST /apis/appliance/v1/severs; PUT /apis/projectcalico.org/v3/tiers/x/status"),
            ]
            .concat(),
        ),
        (
            "refresh a [list](../everyday/lists.md#from-a-url), or remove its URL",
            all(r#"POST /apis/appliance/v1/commands {"spec":{"refresh":{"list":"x"}}}; DELETE /apis/appliance/v1/listsources/x"#),
        ),
        ("change the Node of the own host, with its labels", all("PUT /apis/projectcalico.org/v3/nodes/n2")),
        ("write settings, URLs of lists and other Nodes; protect a new host or change its SSH options; run `unprotect` and `trace --live`", [writes(Writers::Administrators), vec![format!("POST /apis/appliance/v1/traces {live}")]].concat()),
        ("write a Disarm through the API", all("PUT /apis/appliance/v1/disarms/n2; DELETE /apis/appliance/v1/disarms/n2")),
        (
            "manage members, tokens, credentials and the CA; download a snapshot; `recover`",
            all(r#"GET /cluster/tokens; POST /cluster/tokens; DELETE /cluster/tokens/x; DELETE /cluster/members/x;
                 POST /cluster/members/x/promote; POST /cluster/members/x/demote; POST /cluster/members/x/restrict;
                 POST /cluster/members/x/unrestrict; POST /cluster/members/x/stolen; POST /cluster/leader;
                 POST /cluster/members/x/replace; POST /cluster/removals;
                 POST /cluster/feature-level; GET /cluster/snapshot; GET /cluster/ca; POST /cluster/ca/rotate;
                 GET /cluster/credentials; POST /cluster/credentials; DELETE /cluster/credentials/x; POST /cluster/revocations;
                 POST /cluster/recover; POST /cluster/resume; POST /cluster/plans {"command":"recover"}"#),
        ),
        ("replace the data of the host that answers", all("POST /cluster/reseed")),
        ("move the host that answers to another cluster, or open it after its removal", all("POST /cluster/switch; POST /cluster/open")),
    ]
}

fn parts(request: &str) -> (&str, &str, &str) {
    let (method, rest) = request.split_once(' ').expect("a path");
    let (path, body) = rest.split_once(' ').unwrap_or((rest, "[]"));
    (method, path, body)
}

#[tokio::test]
async fn table_of_rights_is_in_the_manual() {
    let root = Harness::start_upgraded().await;
    let node = |role| root.as_role("system:node:n2", role).with_member(member_uri(1, 2));
    let identities = [
        &root.anonymous(),
        &node(Role::Restricted("n2".to_owned())),
        &Harness::restricted().await,
        &root.as_role("vera", Role::Viewer),
        &root.as_role("olga", Role::Operator),
        &root.as_role("ada", Role::Admin),
        &node(Role::Node("n2".to_owned())),
        &root,
    ];
    let mut table = HEAD.to_owned();
    for (action, requests) in actions() {
        table += &format!("| {action} |");
        for identity in identities {
            let mut results = Vec::new();
            for (method, path, body) in requests.iter().map(|request| parts(request)) {
                let code = identity.send(method, path, &[], body.to_owned()).await.code;
                results.push((code != 401 && code != 403, method, path));
            }
            let is_allowed = results[0].0;
            assert!(
                results.iter().all(|result| result.0 == is_allowed),
                "{:?}: {results:?}",
                identity.caller().identity
            );
            table += if is_allowed { " yes |" } else { " |" };
        }
        table.push('\n');
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/team/security.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let (before, old) = page.split_once(HEAD).expect("the table");
    let after: String = old.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
    expect_test::expect_file![path].assert_eq(&format!("{before}{table}{after}"));
}

#[test]
fn each_route_has_a_row() {
    let name = |text: &str| text.chars().take_while(char::is_ascii_alphanumeric).collect::<String>();
    let mut tested = BTreeSet::new();
    for request in actions().into_iter().flat_map(|(_, requests)| requests) {
        let (method, path, _) = parts(&request);
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let target = request::parse(&method.parse().expect("a method"), path, query)
            .unwrap_or_else(|error| panic!("{request}: {error:?}"));
        tested.insert(("Target", name(&format!("{target:?}"))));
        if let Target::Cluster(target) = target {
            tested.insert(("ClusterTarget", name(&format!("{target:?}"))));
        }
    }
    let mut routes = BTreeSet::new();
    for (kind, source) in [
        ("Target", include_str!("../request/mod.rs")),
        ("ClusterTarget", include_str!("../request/cluster_route.rs")),
    ] {
        let (_, body) = source.split_once(&format!("enum {kind} {{")).expect("the enum");
        let variants = body.lines().take_while(|line| *line != "}").map(|line| name(line.trim()));
        routes.extend(variants.filter(|variant| !variant.is_empty()).map(|variant| (kind, variant)));
    }
    assert_eq!(tested, routes);
}
