//! Gives the controller random commands and failures. `simulation` checks the invariants at each action.

use super::simulation::Simulation;

const SEEDS: u64 = 40;
const BATCHES: usize = 40;

const COMMANDS: [&str; 26] = [
    "sync",
    "sync",
    "interfaces",
    "interfaces",
    "allow 8001",
    "allow 8002",
    "allow 8003",
    "other",
    "ban 192.0.2.1",
    "member 10.0.0.2",
    "member 10.0.0.3",
    "local 60s",
    "learner",
    "nat",
    "live-trace start",
    "trial a 8004",
    "trial b 8005",
    "confirm a 8004",
    "confirm b 8005",
    "abort a",
    "foreign",
    "foreign",
    "wait 300ms",
    "wait 5s",
    "wait 40s",
    "suspend 50s",
];

const RESULTS: [&str; 13] = [
    "apply unavailable",
    "apply stale",
    "apply refused",
    "apply recreated",
    "switch unavailable",
    "sync unavailable",
    "audit drift",
    "audit unavailable",
    "check-learner accepted",
    "check-trial accepted",
    "search found",
    "list drift",
    "load refused",
];

#[test]
fn kernel_gets_the_last_policy_after_any_sequence() {
    for seed in 0..SEEDS {
        // The test harness shows this if the test fails. The lines are a script.
        println!("# seed {seed}");
        let mut random = Random(seed);
        let mut simulation = Simulation::new();
        run(&mut simulation, "saved current, kernel saved, start");

        for _ in 0..BATCHES {
            if random.below(3) == 0 {
                run(&mut simulation, &format!("next {}", random.choose(&RESULTS)));
            }
            let batch = Vec::from_iter((0..=random.below(2)).map(|_| random.choose(&COMMANDS)));
            run(&mut simulation, &batch.join(", "));
        }

        simulation.forget_results();
        run(&mut simulation, "sync, interfaces, wait 200s");
        simulation.assert_settled();
    }
}

fn run(simulation: &mut Simulation, commands: &str) {
    println!("> {commands}");
    simulation.run(commands);
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    fn choose<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }
}
