//! What `cluster check` says about the risk of losing the quorum, and what an operator can still read after that loss.

use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::CommandOutput;
use appliance_tests::rng::seed;

fn ctl(cluster: &Cluster, line: &str) -> CommandOutput {
    cluster.ctl(0, &Vec::from_iter(line.split(' ')))
}

#[test]
fn check_warns_if_one_site_has_the_quorum() {
    let cluster = Cluster::form(3, seed());
    let warns_with = |sites: [&str; 3], flags: &str| {
        for (number, site) in (1..).zip(sites) {
            let _ = ctl(&cluster, &format!("label node h{number} site={site} --overwrite")).success();
        }

        let check = ctl(&cluster, &format!("cluster check{flags}"));
        assert!(!check.out.contains("site"), "the warning is no problem for scripts: {check:?}");
        check.err.contains("if the site ams fails")
    };

    assert!(warns_with(["ams", "ams", "fra"], ""));
    assert!(warns_with(["ams", "ams", "fra"], " --quiet"));
    assert!(!warns_with(["ams", "ams", "fra"], " --accept one-site"));
    assert!(warns_with(["ams", "ams", "fra"], " --accept two-voters"));
    assert!(!warns_with(["ams", "par", "fra"], ""));
    assert!(!warns_with(["ams", "ams", "ams"], ""), "no host would be left");
}

#[test]
fn two_voters_can_be_accepted_and_the_survivor_has_the_rules_and_the_history() {
    let mut cluster = Cluster::form(2, seed());
    cluster.wait_feature_level(14);

    let warned = ctl(&cluster, "cluster check");
    assert!(
        warned.out.contains("Only two hosts vote") && warned.err.contains("--accept two-voters"),
        "{warned:?}"
    );
    let accepted = ctl(&cluster, "cluster check --quiet --accept two-voters");
    assert_eq!((accepted.code, accepted.out.as_str(), accepted.err.as_str()), (0, "", ""));

    // The history with its commands then has several pages.
    for port in 8_000..8_060 {
        let _ = ctl(&cluster, &format!("allow {port}/tcp")).success();
    }
    cluster.nodes[1].kill();
    cluster.eventually("the loss of the quorum", || ctl(&cluster, "cluster status").code, |code| *code == 1);

    for command in ["export", "history --commands --since 0"] {
        let verb = command.split(' ').next().unwrap();
        assert!(ctl(&cluster, command).failure().contains(&format!("{verb} --stale")));

        let stale = ctl(&cluster, &format!("{command} --stale")).success();
        assert!(stale.contains("allow 8000/tcp") && stale.contains("allow 8059/tcp"), "{stale}");
    }
    assert!(ctl(&cluster, "recover").failure().contains("The history of changes ends"));
}
