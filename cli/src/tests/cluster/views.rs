//! The views of the cluster on a terminal of 80 columns.

use appliance_protocol::snapshot::Restored;
use expect_test::expect;

use super::*;
use crate::console::Screens;
use crate::views::screen::Screen;

const SCREEN: Screen = Screen { width: 80, has_colour: false, has_unicode: true, is_plain: false };

const TERMS_OF_RAFT: [&str; 9] =
    ["voter", "leader", "learner", "replica", "quorum", "term ", "revision", "lags", "feature level"];

/// The view of a status. A host without a state is protected.
fn view(mut status: Value, command: &str) -> String {
    for member in status["members"].as_array_mut().unwrap() {
        member.as_object_mut().unwrap().entry("hostState").or_insert(json!({"protection": "Protected"}));
    }

    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, status);
    node.ctl_in(command, "", |env| env.console.screens = Screens { out: SCREEN, err: SCREEN }).out
}

/// The healthy cluster with one change.
fn with(change: impl FnOnce(&mut Value)) -> Value {
    let mut status = healthy();
    change(&mut status);
    status
}

fn with_members(roles: &[(&str, bool)]) -> Value {
    let members =
        (1..).zip(roles).map(|(number, (role, is_up))| member(&format!("n{number}"), role, *is_up, 7));
    with(|status| status["members"] = members.collect())
}

#[test]
fn healthy_cluster() {
    expect![[r#"
        ● The cluster of 3 hosts is healthy
          1 of the 3 hosts that vote may fail, and you can still change the rules.

          HOST  STATE        ADDRESS   ROLE   SEEN
          n1    ● protected  10.0.0.1  votes  this host
          n2    ● protected  10.0.0.1  votes  now
          n3    ● protected  10.0.0.1  votes  now
    "#]]
    .assert_eq(&view(healthy(), "cluster status"));
}

#[test]
fn cluster_without_quorum() {
    expect![[r#"
        ✗ The rules cannot be changed from n1 now

          HOST  STATE        ADDRESS   ROLE   SEEN
          n1    ● protected  10.0.0.1  votes  this host
          n2    ! unknown    10.0.0.1  votes  5 min ago
          n3    ! unknown    10.0.0.1  votes  5 min ago

          WHAT TO DO
          - A change of the rules needs 2 of the 3 hosts that vote, and this host
            reaches 1. All hosts keep enforcing their rules, and `appliance status`
            still works.
          - Start 1 of these hosts (`systemctl start appliance`), or repair the network
            to them: n2 (n2:2380, last contact 5 min ago), n3 (n3:2380, last contact 5
            min ago).
          - If they are running, check their logs. If they have new addresses, start
            this node with --join ADDRESS:6443.
          - Only if they are lost permanently, run on a reachable host:
            appliance recover
    "#]]
    .assert_eq(&view(without_quorum(), "cluster status"));
}

#[test]
fn only_working_voters_count_as_spare() {
    let (up, down) = (("voter", true), ("voter", false));

    for (status, expected) in [
        (with_members(&[up, up, up, up, up]), "2 of the 5 hosts that vote may fail"),
        (with_members(&[up, up, up, up, down]), "1 of the 5 hosts that vote may fail"),
        (with_members(&[up, up, down, ("learner", true)]), "If one more host that votes fails"),
        (with_members(&[up, up]), "If n1 or n2 fails"),
        (with_members(&[up, ("replica", true)]), "Only n1 votes"),
        (with(|status| status["members"][1]["diverged"] = json!(true)), "If one more host that votes fails"),
        (with(|status| status["members"][1]["lag"] = json!(5_000)), "If one more host that votes fails"),
    ] {
        for command in ["cluster status", "member list"] {
            let text = view(status.clone(), command);
            assert!(text.contains(expected), "{text}");
        }
    }
}

#[test]
fn silent_host_is_never_called_protected() {
    let text = view(with_members(&[("voter", true), ("replica", false)]), "member list");

    assert!(text.contains("n2    ! unknown"), "{text}");
}

#[test]
fn cluster_with_a_doubtful_host_is_not_called_healthy() {
    for (status, name) in [
        (with(|status| status["notReturned"] = json!([{"name": "n7"}])), "n7"),
        (with(|status| status["members"][1]["hostState"] = json!({"protection": "Unknown"})), "n2"),
    ] {
        let text = view(status, "cluster check");
        assert!(text.ends_with(&format!("known to be protected: {name}\n")), "{text}");
    }
}

#[test]
fn summary_counts_the_replicas_that_are_well() {
    let mut roles = vec![("replica", true); 250];
    roles[0] = ("voter", true);
    roles[9] = ("replica", false);

    let text = view(with_members(&roles), "cluster status");
    assert!(
        text.contains("248 further hosts answer") && text.contains("n10 ") && !text.contains("n11 "),
        "{text}"
    );
    assert!(view(with_members(&roles), "member list").contains("n250 "));
}

#[test]
fn host_that_does_not_enforce_is_described_without_the_name_of_its_state() {
    for (state, expected) in [
        ("WaitingForSync", "n2 is still waiting for the cluster's rules."),
        ("Failed", "n2 cannot put its rules in force."),
    ] {
        let text = view(with(|status| status["members"][1]["enforcement"] = json!(state)), "cluster status");

        assert!(text.contains(expected) && text.contains("`appliance status n2`"), "{text}");
        assert!(!text.contains(state), "{text}");
    }
}

#[test]
fn advice_to_wait_for_the_votes_needs_three_hosts() {
    let roles = [("voter", true), ("learner", true), ("learner", true)];

    for (hosts, expected) in [(2, false), (3, true)] {
        let text = view(with_members(&roles[..hosts]), "cluster status");
        let words = Vec::from_iter(text.split_whitespace()).join(" ");

        assert_eq!(words.contains("begins to vote within a minute"), expected, "{text}");
    }
}

#[test]
fn restore_warns_of_old_kubeconfigs_only_with_a_new_authority() {
    for has_new_authority in [true, false] {
        let restored = Restored { has_new_authority, ..Restored::default() };
        let text = crate::views::snapshot::restored(SCREEN, &restored).finish();

        assert_eq!(text.contains("kubeconfigs"), has_new_authority, "{text}");
    }
}

#[test]
fn each_situation_fits_the_screen_without_the_terms_of_raft() {
    let of_replica = {
        let mut status = without_quorum();
        status["members"][0]["role"] = json!("replica");
        status
    };
    let situations = [
        healthy(),
        without_quorum(),
        of_replica,
        with(|status| status["quorum"] = json!(false)),
        with(|status| status["quorumSite"] = json!("berlin")),
        with(|status| status["members"][0]["role"] = json!("removed")),
        with(|status| status["members"][1]["diverged"] = json!(true)),
        with(|status| status["members"][1]["lag"] = json!(5_000)),
        with(|status| status["members"][1]["featureLevel"] = json!(14)),
        with(|status| status["notReturned"] = json!([{"name": "n4"}])),
        with_members(&[("voter", true), ("learner", true)]),
        with_members(&[("voter", true), ("voter", true), ("replica", false)]),
    ];

    for status in situations {
        for command in ["cluster status", "cluster check", "member list"] {
            let text = view(status.clone(), command);
            let words = Vec::from_iter(text.split_whitespace()).join(" ").to_lowercase();

            assert_eq!(TERMS_OF_RAFT.into_iter().find(|term| words.contains(term)), None, "{text}");
            assert!(
                !text.is_empty() && text.lines().all(|line| line.chars().count() <= SCREEN.width),
                "{text}"
            );
        }
    }
    assert!(view(healthy(), "cluster status -o wide").contains("Leader:   n1, term 3"));
}
