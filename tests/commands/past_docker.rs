//! Random commands with `--past-docker`. The flag changes no verdict of the evaluator, so it has a model of its own: the hours in
//! which a rule has the consent.

use std::time::Duration;

use appliance_resources::AnyResource;
use appliance_resources::expiry::Time;
use appliance_resources::nat::Nat;
use appliance_tests::rng::{Rng, seed};

use crate::cluster::Cluster;
use crate::names::{HOSTS, USERS};
use crate::shrink::in_own_runtime;

const STEPS: usize = 25;

/// Each rule with flags that must leave the consent as it is.
const RULES: [(&str, &[&str]); 3] = [
    ("allow 80/tcp --forward", &["", "--limit 5/1h", "--no-limit", "--limit 9/1h --for 30m"]),
    ("masquerade --on wg0 --out-on eth0", &["", "--comment VPN"]),
    ("port-forward 8080/tcp --to 10.8.0.2", &["", "--masquerade"]),
];

#[test]
fn only_its_flags_change_the_consent() {
    in_own_runtime(async || {
        let cluster = Cluster::start().await;
        assert_eq!(cluster.join(HOSTS[0], None).await.code, 0);
        // `sync` refuses an empty file.
        run(&cluster, "allow 443/tcp --to all", "").await;

        for (rule, others) in RULES {
            check_rule(&cluster, &format!("{rule} --at {}", HOSTS[0]), others).await;
        }
        cluster.stop().await;
    });
}

async fn check_rule(cluster: &Cluster, rule: &str, others: &[&str]) {
    let mut rng = Rng::new(seed());
    let mut history = Vec::new();
    let mut expected = [false; 2];

    for _ in 0..STEPS {
        let flags = match rng.below(6) {
            0 => "--past-docker",
            1 => "--past-docker --for 30m",
            2 => rng.choose(&["--no-past-docker", "--remove"]),
            _ => rng.choose(others),
        };
        match flags {
            "--past-docker" => expected = [true; 2],
            "--past-docker --for 30m" => expected[0] = true,
            "--no-past-docker" | "--remove" => expected = [false; 2],
            // Permanent NAT replaces the timed rule.
            _ if !rule.starts_with("allow") => expected[0] = expected[1],
            _ => {}
        }

        history.push(flags);
        run(cluster, format!("{rule} {flags}").trim(), "").await;
        if rng.percent(25) {
            run(cluster, "sync -f - --yes --now", &run(cluster, "export", "").await).await;
        }
        assert_eq!([0, 1].map(|hour| has_consent(cluster, hour)), expected, "{rule}: {history:?}");
    }
    run(cluster, &format!("{rule} --remove"), "").await;
}

async fn run(cluster: &Cluster, line: &str, input: &str) -> String {
    let output = cluster.ctl(USERS[0], line, input).await;

    assert_eq!(output.code, 0, "{line}: {}", output.err);
    output.out
}

fn has_consent(cluster: &Cluster, hour: u64) -> bool {
    let time = Time::from(cluster.now + Duration::from_secs(3_600 * hour));

    cluster.stored().values().any(|object| match object {
        AnyResource::NatPolicy(policy) => {
            Nat::of(policy).is_some_and(|nat| nat.past_docker && nat.is_in_force(time))
        }
        _ => {
            let mut options = object.rules().map(|rule| rule.options());
            options.any(|options| options.past_docker && options.expires.is_none_or(|end| time < end))
        }
    })
}
