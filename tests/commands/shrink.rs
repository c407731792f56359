//! Runs sequences, and prints the fewest steps with which a failed one still fails.

use std::thread;

use crate::coverage::{Coverage, Outcome};
use crate::judge::{self, Fault};
use crate::step::Step;

/// `ctl` runs in a main thread, which has more stack than that of a test.
const STACK_BYTES: usize = 8 * 1024 * 1024;

/// Returns the outcomes of the steps. After a fault, it panics with steps that `rare_sequences.txt` can store.
pub(crate) fn check(name: &str, steps: &[Step], coverage: &mut Coverage) -> Vec<Outcome> {
    let fault = match run(steps, coverage) {
        Ok(outcomes) => return outcomes,
        Err(fault) => fault,
    };

    let (steps, fault) = shrink(steps.to_vec(), fault);
    let lines: Vec<String> = steps.iter().map(Step::to_string).collect();
    panic!(
        "{}\n\nTo repeat this sequence in each run, add it to tests/commands/rare_sequences.txt:\n\n# {name}\n{}\n",
        fault.message,
        lines.join("\n")
    );
}

fn run(steps: &[Step], coverage: &mut Coverage) -> Result<Vec<Outcome>, Fault> {
    in_own_runtime(async || judge::run(steps, coverage).await)
}

/// Each sequence has its own runtime, whose end stops the tasks of its member.
pub(crate) fn in_own_runtime<T: Send>(sequence: impl AsyncFnOnce() -> T + Send) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    thread::scope(|scope| {
        let work = || runtime.block_on(Box::pin(sequence()));
        thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, work)
            .expect("a thread")
            .join()
            .expect("no panic")
    })
}

/// Removes each run of steps without which the sequence still fails. The runs get shorter, until no single step is needless.
fn shrink(mut steps: Vec<Step>, mut fault: Fault) -> (Vec<Step>, Fault) {
    steps.truncate(fault.step + 1);
    let mut length = steps.len().div_ceil(2);
    while length > 0 {
        let count = steps.len();
        let mut end = count;
        while end > 0 {
            let start = end.saturating_sub(length);
            let mut fewer = [&steps[..start], &steps[end..]].concat();
            if let Err(found) = run(&fewer, &mut Coverage::default()) {
                fewer.truncate(found.step + 1);
                steps = fewer;
                fault = found;
            }
            end = start.min(steps.len());
        }

        // Without one step, a later one may be needless too.
        if length > 1 || steps.len() == count {
            length /= 2;
        }
    }
    (steps, fault)
}
