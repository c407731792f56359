//! `sever` and `--sever`: make all nodes end the open connections that the stored policy denies. Without this, a new rule applies only to
//! new connections.

use appliance_protocol::queries::impact::{
    Connections, Example, NodeConnections, SeverRequest, SeverStatus, UnknownNode,
};
use appliance_resources::text::printable;
use serde_json::json;

use crate::args::Sever;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) async fn run(args: &Sever, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let SeverStatus { connections, .. } = client.query(&SeverRequest { dry_run: args.dry_run }).await?;

    let title = if args.dry_run { "Open connections that the rules deny" } else { "Ended connections" };
    env.console.say(describe(title, &connections));
    env.console.note_json(|| json!({"connections": connections}));

    if !connections.unknown.is_empty() {
        return Err("some nodes have no complete result".into());
    }
    Ok(ExitStatus::Success)
}

/// The number of connections, one line for each client and server, and the nodes without an answer.
fn describe(title: &str, Connections { nodes, unknown, .. }: &Connections) -> String {
    let mut rows = Vec::new();
    for NodeConnections { node, count, examples } in nodes {
        for Example { from, to, count, yours } in examples {
            let mark = if *yours { " (YOU, not ended)" } else { "" };
            rows.push(format!("{node}: {count} from {from} to {to}{mark}"));
        }
        let others = count.saturating_sub(examples.iter().map(|example| example.count).sum());
        if others > 0 {
            rows.push(format!("{node}: {others}{}", if examples.is_empty() { "" } else { " others" }));
        }
    }
    rows.extend(unknown.iter().map(|UnknownNode { node, reason }| format!("{node} {reason}")));

    let at_least = if unknown.is_empty() { "" } else { "at least " };
    let total: usize = nodes.iter().map(|node| node.count).sum();
    let rows = String::from_iter(rows.iter().map(|row| format!("  {}\n", printable(row))));
    format!("{title}: {at_least}{total}\n{rows}")
}
