//! A policy that is prepared step by step, compared with one that is prepared at once.

use appliance_resources::AnyResource;

use super::host;
use super::random::RandomPolicy;
use crate::evaluator::{ClusterPolicy, Difference, Evaluator};

const SEEDS: u32 = 24;

#[test]
fn policy_after_many_changes_equals_one_that_is_prepared_at_once() {
    let prepare = |objects: Vec<AnyResource>| {
        ClusterPolicy::default()
            .with_changes(objects.into_iter().map(|object| (object.key(), Some(object))).collect())
    };
    let objects =
        |cluster: &ClusterPolicy| Vec::from_iter(cluster.objects.all().map(|(_, object)| object.clone()));
    for seed in 0..SEEDS {
        let mut random = RandomPolicy::new(seed);
        let mut cluster = prepare(random.cluster());
        for round in 0..40 {
            cluster = cluster.with_changes(random.changes(&objects(&cluster)));
            let [changed, new] =
                [&cluster, &prepare(objects(&cluster))].map(|state| Evaluator::in_cluster(host(), state));
            assert!(Difference::of_host(&changed, &new).is_empty(), "seed {seed}, round {round}");
        }
    }
}
