//! The limits that users meet, each with its constant and with an input that exceeds it.

use serde_json::{Value, json};

use self::Unit::{Bytes, Count, Mebibytes, Seconds};

/// A row of the reference page.
pub struct Limit {
    /// What is limited.
    pub what: &'static str,
    /// The file and the name of the constant.
    pub constant: &'static str,
    /// The unit of the constant.
    pub unit: Unit,
    /// The advice in the refusal, or what happens instead of one.
    pub beyond: &'static str,
    /// An input of about the given size. Limits without one need a cluster in a certain state, and have tests beside their code.
    pub past: Option<fn(usize) -> Input>,
}

/// What a constant counts.
#[derive(Clone, Copy)]
pub enum Unit {
    /// A number of things.
    Count,
    /// A size in bytes.
    Bytes,
    /// A size in MiB.
    Mebibytes,
    /// A duration.
    Seconds,
}

/// A request that exceeds a limit.
pub enum Input {
    /// The arguments and the standard input.
    Ctl(Vec<String>, String),
    /// The method, the path, the content type and the body.
    Api(&'static str, &'static str, &'static str, Value),
}

const fn limit(what: &'static str, constant: &'static str, unit: Unit, beyond: &'static str) -> Limit {
    Limit { what, constant, unit, beyond, past: None }
}

impl Limit {
    const fn past(self, past: fn(usize) -> Input) -> Limit {
        Limit { past: Some(past), ..self }
    }
}

/// The headings of the page, each with its limits.
pub const SECTIONS: &[(&str, &[Limit])] = &[
    ("Objects", OBJECTS),
    ("Network sets", SETS),
    ("Protected hosts, limits and lists", PROTECTION),
    ("DNS names", NAMES),
    ("Traffic", TRAFFIC),
    ("Requests and files", REQUESTS),
    ("Tests, trials and traces", CALCULATIONS),
    ("History", HISTORY),
    ("Cluster", CLUSTER),
];

#[rustfmt::skip]
const OBJECTS: &[Limit] = &[
    limit("size of an object", "resources/src/object_meta.rs OBJECT_BYTES_MAX", Bytes, "divide it into several objects")
        .past(|bytes| apply(&[], &large_policy("p", bytes))),
    limit("annotations of an object or a rule", "resources/src/validate/metadata.rs ANNOTATIONS_BYTES_MAX", Bytes, "shorten them, or use kubectl apply with --server-side")
        .past(|bytes| rule(json!({"metadata": {"annotations": {"a": "x".repeat(bytes)}}}))),
    limit("finalizers, and owners", "appliance/registry/src/write/incoming.rs REFERENCES_MAX", Count, "remove some")
        .past(|count| Input::Api("POST", POLICIES, JSON, json!({"metadata": {"name": "p", "finalizers": vec!["a.b/c"; count]}}))),
    limit("rules in one direction of a policy", "resources/src/validate/rule.rs RULES_MAX", Count, "move the others to a second policy")
        .past(|count| apply(&[], &policy("p", json!({"ingress": vec![json!({"action": "Allow"}); count]})))),
    limit("networks in one list of a rule", "resources/src/rule/mod.rs NETS_MAX", Count, "put them into a network set, and select it")
        .past(|count| rule(json!({"source": {"nets": nets(count)}}))),
    limit("interfaces in one list of a rule", "resources/src/rule/interface.rs PATTERNS_MAX", Count, "use a prefix such as wg*")
        .past(|count| rule(json!({"source": {"interfaces": Vec::from_iter((0..count).map(|number| format!("eth{number}")))}}))),
    limit("ports in one list of a rule", "resources/src/validate/rule.rs PORTS_MAX", Count, "use ranges, or a second rule")
        .past(|count| rule(json!({"protocol": "TCP", "destination": {"ports": Vec::from_iter(1..=count)}}))),
    limit("excluded ports of a rule; a range counts as 2, a name as 4, a single port as 0", "resources/src/validate/rule.rs EXCLUDED_PORTS_EXPRESSIONS_MAX", Count, "use a Deny rule before it"),
    limit("characters of a selector", "resources/src/validate/mod.rs SELECTOR_CHARACTERS_MAX", Count, "give the objects a common label")
        .past(|count| rule(json!({"source": {"selector": format!("a == '{}'", "x".repeat(count - 7))}}))),
    limit("nested parentheses in a selector", "resources/src/selector/parser.rs DEPTH_MAX", Count, "simplify it"),
    limit("ranges in `kubeNodePortRanges`", "resources/src/kinds/felix_configuration.rs NODE_PORT_RANGES_MAX", Count, "join ranges")
        .past(|count| apply(&[], &object("FelixConfiguration", "default", json!({"kubeNodePortRanges": Vec::from_iter(1..=count)})))),
];

#[rustfmt::skip]
const SETS: &[Limit] = &[
    limit("networks in all sets together", "appliance/registry/src/policy_cache/set_bound.rs NETWORKS_MAX", Count, "join neighbouring networks, or delete a set"),
    limit("cost of all selectors that match sets, counted in networks", "appliance/registry/src/policy_cache/set_bound.rs SELECTOR_COST_MAX", Count, "use fewer rules or narrower selectors, or join sets"),
];

#[rustfmt::skip]
const NAMES: &[Limit] = &[
    limit("names in one rule in YAML; `allow` divides a longer list into several rules", "resources/src/rule/domain.rs PATTERNS_MAX", Count, "use a pattern such as *.example.org, or a second rule")
        .past(|count| {
            let domains = Vec::from_iter((0..count).map(|number| format!("h{number}.example")));
            apply(&[], &policy("p", json!({"egress": [{"action": "Allow", "destination": {"domains": domains}}]})))
        }),
    limit("outgoing rules with different names on one host", "dataplane/src/reconciler/dns.rs LISTS_MAX", Count, "further ones admit nothing, and the host reports the gap `DnsName`"),
    limit("learned addresses of one rule", "dataplane/src/dns/book.rs LIST_ADDRESSES_MAX", Count, "the one that was seen least recently is removed"),
    limit("learned addresses of one host", "dataplane/src/dns/book.rs ADDRESSES_MAX", Count, "the rule with the most loses one"),
    limit("time to live of a learned address", "dataplane/src/dns/book.rs TTL_SECONDS_MAX", Seconds, "a longer one counts as this"),
    limit("pairs of a name and the target of its CNAME record", "dataplane/src/dns/aliases.rs PAIRS_MAX", Count, "the oldest is forgotten"),
    limit("names that a host looks up in five minutes to keep their addresses", "dataplane/src/dns/renewal.rs LOOKUPS_MAX", Count, "the addresses of the others can end"),
    limit("responses that wait for the node", "dataplane/src/nft/netlink/dns_packets.rs HELD_MAX", Count, "further ones pass, and teach nothing"),
    limit("TCP connections to resolvers that the node reads at once", "dataplane/src/dns/streams.rs STREAMS_MAX", Count, "the one that was silent longest teaches nothing more"),
    limit("recent pairs of an address and a name, for `drops`, `flows` and `suggest`", "dataplane/src/dns/book.rs RECENT_MAX", Count, "the oldest is forgotten"),
    limit("names of clients that one host follows", "dataplane/src/dns/follower.rs FOLLOWED_MAX", Count, "further ones admit nobody, and the host reports the gap `DnsName`"),
    limit("addresses of one such name, for each IP version", "dataplane/src/dns/follower.rs FOLLOWED_ADDRESSES_MAX", Count, "the lowest ones count"),
];

#[rustfmt::skip]
const TRAFFIC: &[Limit] = &[
    limit("age of a flow in `drops` and `flows`", "appliance/agent/src/traffic/recent.rs SECONDS_KEPT", Seconds, "it is forgotten"),
    limit("flows in one answer", "appliance/server/src/queries/traffic.rs FLOWS_MAX", Count, "use a filter"),
    limit("reported ports and paths of a host that another program closes", "resources/src/host/drop_problem.rs DROP_PROBLEMS_MAX", Count, "`drops` has the flows of the others"),
    limit("policies with a metric of their own", "appliance/agent/src/traffic/counters.rs POLICIES_MAX", Count, "the others count as `other`"),
];

#[rustfmt::skip]
const PROTECTION: &[Limit] = &[
    limit("connections in the period of a `--limit`", "resources/src/rule/options.rs CONNECTIONS_MAX", Count, "choose a shorter period"),
    limit("that period", "resources/src/rule/options.rs PERIOD_MAX", Seconds, "choose a shorter one"),
    limit("addresses that a limit counts at once, for each IP version", "dataplane/src/nft/ruleset.rs SOURCES_MAX", Count, "further addresses are not limited, and the host reports the gap `FullLimit`"),
    limit("queue of `block --queue` on one host", "cli/src/ban_queue/file.rs QUEUE_BYTES_MAX", Bytes, "start the node, or restore the quorum"),
    limit("ports, addresses or single blocks in one command; as clients, 8,192 hosts can be named", "resources/planner/src/request/values.rs ITEMS_MAX", Count, "use several commands, or a list"),
    limit("characters of the selector for the hosts that enforce a rule or a forward; that is about 30 names", "resources/src/validate/mod.rs SELECTOR_CHARACTERS_MAX", Count, "give the objects a common label"),
    limit("text of one rule; that is about 6,500 full IPv6 addresses", "resources/src/validate/metadata.rs ANNOTATIONS_BYTES_MAX", Bytes, "put the addresses into a list")
        .past(|bytes| allow_from(bytes / 40 + 1)),
    limit("ports times clients times servers in one command; with full IPv6 addresses, about 650,000 fit into one write", "resources/planner/src/rule/mod.rs COMBINATIONS_MAX", Count, "use a list, or ranges"),
    limit("body of a Command, or of its preview", "appliance/server/src/commands/mod.rs BODY_BYTES_MAX", Bytes, "divide the list"),
    limit("rules file", "cli/src/commands/firewall/rules_file/parse.rs FILE_BYTES_MAX", Bytes, "put addresses into lists"),
    limit("rules and blocks in a rules file", "resources/planner/src/rules_file/file.rs ENTRIES_MAX", Count, "use lists, labels or ranges"),
    limit("new lines that `sync` compares with the other rules", "resources/planner/src/rules_file/sync.rs COMPARED_MAX", Count, "`status` marks rules without an effect"),
    limit("commands of one revision in the history", "appliance/server/src/verbs/revisions.rs COMMANDS_MAX", Count, "the others are counted"),
    limit("flows of a host that are compared with a change", "appliance/agent/src/traffic/recorder.rs COMPARED_MAX", Count, "the result says \"at least\""),
    limit("file of a list", "cli/src/commands/firewall/list.rs FILE_BYTES_MAX", Bytes, "remove its comments, or divide it"),
    limit("lines of a file that `--skip-bad-lines` skips", "resources/planner/src/list_file/mod.rs SKIPPED_LINES_MAX", Count, "the file is refused"),
    limit("file with application profiles", "cli/src/services/profiles.rs FILE_BYTES_MAX", Bytes, "its profiles cannot be used"),
    limit("files in a folder of application profiles", "cli/src/services/profiles.rs FILES_MAX", Count, "the others are not read"),
    limit("tags in a service file of firewalld", "cli/src/services/firewalld.rs TAGS_MAX", Count, "the service cannot be used"),
    limit("URLs of a list", "resources/src/kinds/list_source.rs URLS_MAX", Count, "use a second list"),
    limit("file at a URL, also when it is unpacked", "appliance/lists/src/download.rs FILE_BYTES_MAX", Bytes, "divide it, or use `-f`"),
    limit("redirects of a URL", "appliance/lists/src/download.rs REDIRECTS_MAX", Count, "set the final URL"),
    limit("download of all files of a list", "appliance/lists/src/refresh.rs DOWNLOAD_TIMEOUT", Seconds, "use gzip, or several lists"),
    limit("addresses in `--except` of a `deny`", "resources/src/rule/mod.rs NETS_MAX", Count, "use a label or a list"),
    limit("hosts, labels and lists in `--except` of a `deny`", "resources/planner/src/peers.rs SELECTORS_MAX", Count, "use a label, or join the lists"),
    limit("networks in `--from` or `--except` of a NAT rule", "resources/src/kinds/nat_policy.rs NAT_SOURCES_MAX", Count, "use wider networks"),
    limit("ports of a forwarded range that moves to other ports", "resources/planner/src/nat/parse.rs SHIFTED_PORTS_MAX", Count, "keep the ports, or divide the range"),
    limit("forwards of one command; each moved port is one", "resources/planner/src/nat/parse.rs FORWARDS_MAX", Count, "keep the ports, or use several commands"),
    limit("NAT rules that `import` converts", "resources/importer/src/translate/nat/mod.rs RULES_MAX", Count, "all are saved to a file"),
    limit("networks that are never blocked", "resources/src/kinds/safety_settings.rs NEVER_BLOCK_MAX", Count, "use larger networks"),
    limit("labels of a join token", "appliance/server/src/admin/tokens.rs LABELS_MAX", Count, "use fewer"),
    limit("SSH ports that a host finds", "dataplane/host/src/sockets/ssh.rs PORTS_MAX", Count, "the highest are closed, unless `--ssh-port` names them"),
    limit("SSH ports times `--ssh-from` times `--ssh-on`; they must also fit into one object", "resources/planner/src/protect.rs SSH_COMBINATIONS_MAX", Count, "use wider networks, or `allow ssh --from`"),
    limit("listening ports in `status`", "resources/analysis/src/access/inventory.rs SERVICES_MAX", Count, "the others are not shown"),
    limit("published ports in `status`, counted for each address", "resources/analysis/src/exposure/inventory.rs PUBLISHED_MAX", Count, "`services` in the JSON lacks the others"),
    limit("values in the DNAT rules of other programs that a host reads; a rule has about six, and two for each target", "dataplane/host/src/nf_tables/nat_rules.rs VALUES_MAX", Count, "the remaining rules count as unknown"),
    limit("such values that the cluster stores for a host", "resources/src/network/nat_outline.rs STORED_VALUES_MAX", Count, "it stores an outline; a trace asks the host, and tests warn"),
    limit("the same for a node of Kubernetes", "resources/src/network/nat_outline.rs KUBERNETES_VALUES_MAX", Count, "it stores an outline; a trace asks the host, and tests warn"),
    limit("values in the SNAT rules of other programs that the cluster stores for a host", "resources/src/network/summary.rs SOURCE_NAT_VALUES_MAX", Count, "the remaining rules count as unknown"),
    limit("ways of one trace; each target of a NAT rule is one", "resources/analysis/src/tracer/route.rs ROUTES_MAX", Count, "choose some with `--via`, `--interface` or `--dnat`"),
    limit("commands in `status`, counted once for each of their rules", "resources/analysis/src/exposure/rules.rs COMMANDS_BYTES_MAX", Bytes, "further rules have the name of their policy"),
    limit("rows of a table or a preview, for one host and direction", "resources/analysis/src/access/layout.rs ROWS_MAX", Count, "a note says that rows are missing"),
    limit("neighbouring rules that differ only in their addresses, and that a row names singly", "resources/analysis/src/access/conditions.rs SIMILAR_RULES_MAX", Count, "the row counts them"),
    limit("time for the tables of one `status`", "appliance/server/src/queries/exposure.rs TABLES_TIME_MAX", Seconds, "the remaining hosts are shown as not known; ask for them by name"),
    limit("packets that `status` evaluates for one host; fewer with many rules for one port", "resources/analysis/src/access/space.rs PACKETS_MAX", Count, "the table says that rows are missing, and in `services` the remaining ports count as open"),
    limit("policies of one write in YAML that `ctl` compares with the others", "resources/analysis/src/effects/statement.rs WRITTEN_POLICIES_MAX", Count, "no warning says that a rule loses to another policy"),
    limit("policies in the cluster, for warnings to `kubectl` and other clients", "appliance/registry/src/warnings/policy_order.rs POLICIES_MAX", Count, "no warning says that a rule loses to another policy"),
    limit("total size of the policies of one kind, for these warnings", "appliance/registry/src/warnings/policy_order.rs POLICY_BYTES_MAX", Bytes, "no warning says that a rule loses to another policy"),
    limit("rules of an endpoint in one direction whose effect `status` tries", "resources/analysis/src/exposure/ineffective.rs TRIED_RULES_MAX", Count, "the others are not marked"),
    limit("rules that `status` marks as without effect", "resources/analysis/src/exposure/ineffective.rs COMPARED_RULES_MAX", Count, "the others are not marked"),
    limit("interfaces in the forwarded paths of `status`", "resources/analysis/src/exposure/forwarding.rs INTERFACES_MAX", Count, "the others are not shown"),
];

#[rustfmt::skip]
const REQUESTS: &[Limit] = &[
    limit("body of a request", "appliance/server/src/response/body.rs BODY_BYTES_MAX", Bytes, "send fewer or smaller objects")
        .past(|bytes| Input::Api("POST", POLICIES, JSON, "x".repeat(bytes).into())),
    limit("body of a transaction", "appliance/server/src/verbs/transaction.rs BODY_BYTES_MAX", Bytes, "send fewer or smaller objects")
        .past(|bytes| Input::Api("POST", TRANSACTIONS, JSON, "x".repeat(bytes).into())),
    limit("values in a body", "appliance/server/src/request/decode.rs VALUES_MAX", Count, "send fewer objects")
        .past(|count| Input::Api("POST", TRANSACTIONS, JSON, vec![0; count].into())),
    limit("objects in a transaction (`--atomic`)", "storage/src/apply/limits.rs BULK_OPS_MAX", Count, "write fewer at once")
        .past(|count| Input::Api("POST", TRANSACTIONS, JSON, json!({"operations": vec![json!({}); count]}))),
    limit("rules and other objects that one command adds, changes, removes or depends on; a protected host counts as three", "storage/src/apply/limits.rs WRITE_OPS_MAX", Count, "make it in several steps"),
    limit("size of the objects that one command writes", "storage/src/apply/limits.rs UPLOAD_BYTES_MAX", Bytes, "write fewer at once"),
    limit("unfinished uploads of large writes, after compression", "appliance/registry/src/upload.rs STORED_BYTES_MAX", Bytes, "try again later"),
    limit("age of an unfinished upload", "appliance/registry/src/upload.rs ABANDONED_AFTER", Seconds, "it is deleted"),
    limit("operations in a JSON patch", "resources/src/patch.rs OPERATIONS_MAX", Count, "send several patches")
        .past(|count| Input::Api("PATCH", "/apis/projectcalico.org/v3/tiers/default", "application/json-patch+json", vec![json!({}); count].into())),
    limit("what a JSON patch copies and moves", "resources/src/patch.rs MOVED_BYTES_MAX", Bytes, "replace the object"),
    limit("`--reason`", "storage/src/author.rs AUTHOR_FIELD_BYTES_MAX", Bytes, "shorten it")
        .past(|bytes| apply(&["--reason", &"x".repeat(bytes)], &policy("p", json!({})))),
    limit("file of manifests", "cli/src/manifest/files.rs FILE_BYTES_MAX", Bytes, "split it")
        .past(|bytes| apply(&[], &" ".repeat(bytes))),
    limit("document in a file", "resources/src/manifest/mod.rs DOCUMENT_BYTES_MAX", Bytes, "split it")
        .past(|bytes| apply(&[], &format!("a: {}", "x".repeat(bytes)))),
    limit("values in a YAML document", "resources/src/yaml/reader.rs NODES_MAX", Count, "split it")
        .past(|count| apply(&[], &format!("a: [{}]", "1,".repeat(count)))),
    limit("levels of a YAML document", "resources/src/yaml/reader.rs DEPTH_MAX", Count, "no valid object is so deep"),
];

#[rustfmt::skip]
const CALCULATIONS: &[Limit] = &[
    limit("cases in a PolicyTest", "resources/src/kinds/policy_test.rs CASES_MAX", Count, "move the others to a second test")
        .past(|count| policy_test(vec![case(1); count])),
    limit("ports, and networks, in a case", "resources/src/kinds/policy_test.rs ITEMS_MAX", Count, "move the others to a second case")
        .past(|count| policy_test(vec![case(count)])),
    limit("connections in a case", "resources/analysis/src/policy_tests/case.rs CASE_CONNECTIONS_MAX", Count, "choose fewer clients or servers"),
    limit("connections in all PolicyTests; on a slow machine, the time for tests ends earlier", "resources/analysis/src/policy_tests/mod.rs CONNECTIONS_MAX", Count, "choose fewer clients, servers or ports, or run large tests with `appliance test -f`"),
    limit("connections of PolicyTests that one change concerns", "resources/analysis/src/policy_tests/mod.rs COMPARED_MAX", Count, "the same, or `--skip-tests`"),
    limit("time for the tests of a write, an impact or a trace", "appliance/registry/src/parallel.rs CALCULATION_TIME_MAX", Seconds, "make the change or the PolicyTests smaller"),
    limit("size of a change whose impact on open connections is shown", "appliance/agent/src/questions/ask_nodes.rs QUESTION_BYTES_MAX", Bytes, "the impact names the hosts that were not asked"),
    limit("open connections that a host checks for an impact", "dataplane/src/connections/mod.rs CONNECTIONS_MAX", Count, "the impact says that it is incomplete, and `--keep-if-quiet` reverts"),
    limit("objects in a trial", "resources/src/kinds/trial.rs OBJECTS_MAX", Count, "try them one after the other")
        .past(|count| trial((0..count).map(|number| policy(&format!("p{number}"), json!({}))).collect())),
    limit("size of the objects in a trial", "resources/src/object_meta.rs OBJECT_BYTES_MAX", Bytes, "try them one after the other")
        .past(|bytes| trial(vec![large_policy("a", bytes / 2), large_policy("b", bytes / 2)])),
    limit("duration of a trial", "resources/src/kinds/trial.rs DURATION_MAX", Seconds, "choose a shorter one"),
    limit("listed connections that a trial has stopped", "appliance/server/src/queries/stopped_working.rs FLOWS_MAX", Count, "the others are counted"),
    limit("dropped flows that a host keeps for a trial", "appliance/agent/src/traffic/trial_drops.rs FLOWS_MAX", Count, "the result is unknown, so `--keep-if-quiet` reverts"),
    limit("values in the accepting rules of another table's forward chain", "resources/src/network/forward_policy.rs STORED_VALUES_MAX", Count, "fewer drops are known before the first packet"),
    limit("suggested commands for one connection", "resources/analysis/src/traffic/advice/mod.rs COMMANDS_MAX", Count, "there is no suggestion"),
    limit("suggested commands that one response tests, times the objects", "resources/analysis/src/traffic/advice/mod.rs TESTED_OBJECTS_MAX", Count, "later flows get no suggestion; select them with `--port` or `--address`"),
    limit("hosts that the warning of a rule asks for their sockets", "resources/analysis/src/diagnosis/ports.rs HOSTS_MAX", Count, "`trace` and `status` ask the others"),
    limit("hosts that `status ADDRESS` asks for the blocks of other programs", "appliance/server/src/queries/blocks.rs ASKED_HOSTS_MAX", Count, "it names the hosts that it has not asked"),
    limit("duration of a live trace", "resources/src/packet/live_trace.rs DURATION_MAX", Seconds, "choose a shorter one"),
    limit("pairs of addresses in a live trace", "resources/src/packet/live_trace.rs FLOWS_MAX", Count, "write addresses instead of names"),
];

#[rustfmt::skip]
const HISTORY: &[Limit] = &[
    limit("[size](../everyday/history.md#size), by default", "resources/src/kinds/safety_settings.rs HISTORY_MIB_DEFAULT", Mebibytes, "old versions of large objects are removed first"),
    limit("changes of policy, and rewrites of large objects", "appliance/registry/src/history/compaction.rs POLICY_CHANGES", Count, "the oldest are removed"),
    limit("versions that `blame` compares", "cli/src/commands/blame.rs VERSIONS_MAX", Count, "older lines have no author"),
    limit("ended trials", "appliance/registry/src/write/trial.rs ENDED_KEPT", Count, "the oldest are deleted"),
    limit("size of the ended trials", "appliance/registry/src/write/trial.rs ENDED_BYTES_MAX", Bytes, "the oldest are deleted"),
];

#[rustfmt::skip]
const CLUSTER: &[Limit] = &[
    limit("request to administer the cluster, such as that for a token with all its labels and networks", "appliance/server/src/admin/mod.rs REQUEST_BYTES_MAX", Bytes, "use fewer or larger networks"),
    limit("join tokens", "appliance/server/src/admin/tokens.rs TOKENS_MAX", Count, "revoke some"),
    limit("lifetime of a join token", "appliance/server/src/admin/tokens.rs TTL_MAX", Seconds, "choose a shorter one, or add `--restricted`"),
    limit("lifetime of a restricted join token", "appliance/server/src/admin/tokens.rs RESTRICTED_TTL_MAX", Seconds, "choose a shorter one"),
    limit("expired and revoked join tokens whose devices the cluster reports", "appliance/cluster/src/records/retired_tokens.rs RETIRED_MAX", Count, "it forgets those with the shortest lifetime"),
    limit("refused hosts that one member reports", "appliance/cluster/src/join/refused_hosts.rs HOSTS_MAX", Count, "further ones appear when these have joined"),
    limit("certificates and tokens of clients", "appliance/server/src/admin/credentials.rs CREDENTIALS_MAX", Count, "revoke some"),
    limit("lifetime of a client's credential", "appliance/server/src/admin/credentials.rs TTL_MAX", Seconds, "choose a shorter one"),
    limit("blocks with `--by` in a cluster, such as those of fail2ban", "appliance/registry/src/bans/index.rs BANS_MAX", Count, "shorten their time, or put the addresses into a list"),
    limit("rules that a cluster shows to a host before its join", "appliance/cluster/src/join/protocol.rs PREVIEW_BYTES_MAX", Bytes, "the effect of the join is unknown"),
    limit("different last rules that `cluster resume` compares", "appliance/server/src/admin/plans/resume.rs POLICIES_MAX", Count, "the effect on the other hosts is unknown"),
    limit("differences between the last rules of a host and those of its cluster", "appliance/agent/src/enforce/last_rules.rs ANSWER_BYTES_MAX", Bytes, "the effect of `cluster resume` on that host is unknown"),
    limit("blocks with `--by` that a joining host brings along", "resources/planner/src/handover/bans.rs SINGLE_BANS_MAX", Count, "they become lists"),
    limit("networks in the ClusterAccess", "resources/src/kinds/cluster_access.rs NETS_MAX", Count, "use larger networks"),
    limit("one write of a restricted host", "consensus/src/transport/restricted.rs RESTRICTED_COMMAND_BYTES_MAX", Bytes, "its DNAT rules count as unknown"),
    limit("replacements of a restricted host's data in an hour", "appliance/cluster/src/join/attempt.rs REPLACEMENTS_PER_HOUR_MAX", Count, "check its disk"),
    limit("a file of `import`, and its includes together", "resources/importer/src/read/system.rs FILE_BYTES_MAX", Bytes, "import the live rules"),
    limit("files that it includes", "resources/importer/src/read/nft_script.rs INCLUDES_MAX", Count, "import the live rules"),
    limit("levels of its includes", "resources/importer/src/read/nft_script.rs INCLUDE_DEPTH_MAX", Count, "nft has the same limit"),
    limit("levels of its jumps", "resources/importer/src/translate/walk.rs JUMPS_MAX", Count, "remove the loop"),
    limit("rules that its jumps and tables expand to, before equal ones are merged", "resources/importer/src/translate/host.rs EXPANDED_MAX", Count, "use sets"),
    limit("characters of a `--comment`", "resources/src/protection/mod.rs COMMENT_MAX", Count, "an import shortens it"),
    limit("duration of a rule with `--local`", "resources/planner/src/local.rs LOCAL_SECONDS_MAX", Seconds, "repeat the command later"),
    limit("local rules and blocks of a host; the tier of the rules counts as one", "appliance/registry/src/local_rules.rs LOCAL_OBJECTS_MAX", Count, "use ranges"),
    limit("duration of `appliance disarm`", "appliance/src/disarm/args.rs DURATION_MAX", Seconds, "choose a shorter one"),
    limit("names of policies in the report of a node", "dataplane/src/policy/desired_report.rs REPORTED_POLICIES_MAX", Count, "further endpoints have only the number of their policies"),
    limit("parts of long lists on a host", "dataplane/src/rule_renderer/index.rs PARTS_MAX", Count, "a packet meets all rules of further lists"),
    limit("ports and networks that lead into these parts", "dataplane/src/rule_renderer/index.rs MEMBERS_MAX", Count, "the same"),
    limit("addresses of the selectors in one part", "dataplane/src/nft/filters.rs UNION_MEMBERS_MAX", Count, "each packet for their ports meets its rules"),
    limit("the same in all parts on a host", "dataplane/src/nft/filters.rs ALL_MEMBERS_MAX", Count, "the same for further parts"),
    limit("endpoints or network sets of a kind with which a write compares its selectors", "appliance/registry/src/warnings/selectors.rs COMPARED_OBJECTS_MAX", Count, "no warning that depends on them, such as about a selector or a port name that matches nothing"),
    limit("addresses that a host reports", "resources/src/reported_addresses.rs REPORTED_ADDRESSES_MAX", Count, "selectors find the others only by `expectedIPs`"),
    limit("interfaces that a host describes", "resources/src/network/summary.rs STORED_INTERFACES_MAX", Count, "traces do not know the others"),
    limit("routes that a host describes", "resources/src/network/summary.rs STORED_ROUTES_MAX", Count, "routes are combined, and a trace can need `--interface`"),
    limit("routes of one IP version that a host reads", "dataplane/host/src/network/routing.rs READ_ROUTES_MAX", Count, "traces know only the networks of its interfaces"),
    limit("DNS servers of a host", "resources/src/network/resolvers.rs RESOLVERS_MAX", Count, "the rules decide about the others"),
    limit("advertised addresses of a node", "appliance/cluster/src/address.rs ADVERTISE_ADDRESSES_MAX", Count, "name fewer"),
    limit("connections of authenticated clients to a node", "appliance/server/src/listen/limits.rs AUTHENTICATED_MAX", Count, "use other members too"),
    limit("connections to the socket of a node", "appliance/server/src/listen/unix_listener.rs CONNECTIONS_MAX", Count, "further ones wait"),
];

const POLICIES: &str = "/apis/projectcalico.org/v3/globalnetworkpolicies";
const TRANSACTIONS: &str = "/apis/appliance/v1/transactions";
const JSON: &str = "application/json";

fn apply(flags: &[&str], manifest: &impl ToString) -> Input {
    let arguments = ["apply", "-f", "-"].iter().chain(flags).map(ToString::to_string);
    Input::Ctl(arguments.collect(), manifest.to_string())
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn policy(name: &str, spec: Value) -> Value {
    object("GlobalNetworkPolicy", name, spec)
}

fn rule(mut fields: Value) -> Input {
    fields["action"] = "Allow".into();
    apply(&[], &policy("p", json!({"ingress": [fields]})))
}

fn nets(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("10.{}.{}.0/24", number >> 8, number & 255)).collect()
}

fn large_policy(name: &str, bytes: usize) -> Value {
    annotated_policy(name, &"x".repeat(bytes))
}

/// A policy with this text in the annotations of its rules. They are quicker to check than networks.
fn annotated_policy(name: &str, text: &str) -> Value {
    let rule =
        |part| json!({"action": "Allow", "metadata": {"annotations": {"a": String::from_utf8_lossy(part)}}});
    policy(name, json!({"ingress": text.as_bytes().chunks(200_000).map(rule).collect::<Vec<_>>()}))
}

fn case(ports: usize) -> Value {
    let end = json!({"nets": ["192.0.2.1/32"]});
    json!({"from": end, "to": {"selector": "all()"}, "ports": Vec::from_iter(1..=ports), "expect": "Deny"})
}

fn policy_test(cases: Vec<Value>) -> Input {
    apply(
        &[],
        &json!({"apiVersion": "appliance/v1", "kind": "PolicyTest", "metadata": {"name": "t"}, "spec": {"cases": cases}}),
    )
}

fn trial(objects: Vec<Value>) -> Input {
    let trial = json!({"metadata": {"name": "t"}, "spec": {"duration": "60s", "put": objects}});
    Input::Api("POST", "/apis/appliance/v1/trials", JSON, trial)
}

/// `allow` for so many clients, each of which has 40 bytes in the text of the rule.
fn allow_from(clients: usize) -> Input {
    let client = |number| format!("--from=2a01:4f8f:1002:f82e:fba6:31c7:b85c:{:x}", 0x1000 + 2 * number);

    Input::Ctl(
        ["allow", "443/tcp"].map(str::to_owned).into_iter().chain((0..clients).map(client)).collect(),
        String::new(),
    )
}
