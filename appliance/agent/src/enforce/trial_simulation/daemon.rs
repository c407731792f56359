//! The node's process in the trial simulation. It runs the real control loop of the dataplane, and a stand-in for the *syncer*, which is
//! the task that passes the changes of the store to that loop.

use std::time::Duration;

use appliance_dataplane::{Input, Options, reconciler};
use appliance_host::interfaces::Interface;
use tokio::sync::{mpsc, watch};

use super::checker::SUSPENDED;
use super::cluster::{Cluster, NODE, TRIALS_MAX};
use super::host::Host;
use crate::enforce::translator::Translator;
use crate::enforce::trial_events::{LocalStore, TrialEvents};

/// How long a start waits for a leader. The real syncer waits longer, but many schedules should have a start without a leader.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
const INPUTS_MAX: usize = 16;

/// Runs the daemon. Dropping the future simulates a kill.
pub(super) async fn run(host: Host, store: watch::Receiver<Cluster>) {
    let (sender, inputs) = mpsc::channel(INPUTS_MAX);
    let names = (0..TRIALS_MAX).map(|number| format!("eth{number}")).chain(["other".to_owned()]);
    let interfaces = names.map(|name| (name, Interface { up: true, ..Interface::default() })).collect();
    let control_loop =
        reconciler::run_simulated(Options::new(NODE), inputs, host, interfaces, || SUSPENDED.get());
    tokio::join!(sync(store, sender), control_loop);
}

/// Sends the content of the store to the control loop, and then each change. After a snapshot, it sends the whole content again.
async fn sync(mut store: watch::Receiver<Cluster>, inputs: mpsc::Sender<Input>) {
    let (mut translator, mut events) = (Translator::default(), TrialEvents::new(store.clone()));
    if tokio::time::timeout(LEADER_TIMEOUT, store.clone().wait_until_current()).await.is_err() {
        events.on_start_without_leader();
    }

    let send = async |input| inputs.send(input).await.expect("the control loop runs");
    loop {
        let mut seen = store.borrow().applied;
        let updates = translator.on_list(store.borrow().list());
        send(Input::Updates { revision: seen as u64, updates, trials: events.on_list() }).await;
        send(Input::InSync { revision: seen as u64 }).await;
        loop {
            let (updates, trials) = tokio::select! {
                biased;
                trial = events.next_start() => (Vec::new(), vec![trial]),
                cluster = store.wait_for(move |cluster| cluster.applied > seen) => {
                    let cluster = cluster.expect("the cluster exists");
                    if cluster.compacted > seen {
                        break;
                    }
                    let batch = cluster.log[seen..cluster.applied].concat();
                    seen = cluster.applied;
                    (batch.iter().filter_map(|event| translator.on_event(event)).collect(), events.on_events(&batch))
                }
            };
            send(Input::Updates { revision: seen as u64, updates, trials }).await;
        }
    }
}
