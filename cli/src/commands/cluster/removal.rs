//! `member remove`: removes one host, a stolen host (`--stolen`), or all hosts that match names, labels or `--silent-for`.

use std::slice;

use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::members::{
    MemberChange, MemberName, REMOVED_AT_ONCE_MAX, Removal, Removed, RemovedHost,
};
use appliance_resources::Message;
use appliance_resources::compact::CollectMap;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use serde_json::json;

use super::args::MemberRemove;
use super::{cluster_error, cluster_status, post, print_message};
use crate::client::Client;
use crate::client::route::DryRunOnly;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::words::{duration, many};
use crate::output::table::Table;
use crate::views::cluster::members;
use crate::write::gate::{Checked, Consent, Untried};

pub(super) async fn run(args: &MemberRemove, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let has_only_names = args.labels.is_empty() && args.silent_for.is_none() && !args.purge && !args.dry_run;

    match &args.members[..] {
        [label, ..] if label.contains('=') => {
            Err(Message::from("a label needs a flag: ").ctl(format!("member remove --label {label}")).into())
        }
        [name] if args.stolen => remove_stolen(name, args.yes, env).await,
        _ if args.stolen => Err("--stolen takes one host, because each has its own report".into()),
        [name] if has_only_names => remove(name, args.yes, env).await,
        _ => remove_several(args, env).await,
    }
}

/// Lets the node select the hosts in a dry run, lists them, and removes them after a confirmation.
async fn remove_several(args: &MemberRemove, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let request = Removal {
        hosts: args.members.clone(),
        labels: args.labels.iter().cloned().collect_map(),
        silent_for_seconds: args.silent_for.map(|silence| silence.as_secs()),
        keeps_voters: args.members.is_empty(),
        purge: args.purge,
        dry_run: true,
    };
    let Removed { hosts, kept } = post(&client, &DryRunOnly, &request).await?;

    if !kept.is_empty() {
        let names = first_names(&kept, NAMED_MAX);
        env.console.warn(format!(
            "a host that votes, or the host that runs this command, is removed only by its name: {names}"
        ));
    }
    if hosts.is_empty() {
        env.console.say("No host matches all that you have given, so nothing is removed.\n");
        return Ok(ExitStatus::Success);
    }

    env.console.out(&table(&hosts, args.purge));
    env.console.note_json(|| json!({"selected": hosts}));
    let ids = hosts.iter().map(|host| host.member.id.clone()).collect();
    let untried =
        Untried::of_cluster(env, &client, AdminChange::Remove { hosts: ids, purge: args.purge }).await;
    if args.dry_run {
        env.console.out(&format!("{} would be removed.\n", many(hosts.len(), "host", "hosts")));
        return Ok(ExitStatus::Success);
    }
    let checked = untried.pass(env, Consent::always(args.yes, question(hosts.len(), args.purge)))?;

    let mut names = Vec::new();
    for batch in hosts.chunks(REMOVED_AT_ONCE_MAX) {
        names.extend(remove_batch(env, &client, &checked, &request, batch).await?);
    }

    env.console.note_json(|| json!({"removed": names}));
    if !args.purge && !names.is_empty() {
        let note = Message::from(
            "The labels, the protection and the rules of each are still stored. To delete them: ",
        );
        env.console.say(note.ctl(format!("member remove {} --purge", names.join(" "))).then("\n"));
    }
    Ok(ExitStatus::Success)
}

/// Removes hosts of the preview `request`, and returns the names of those that are gone. Each request has the conditions again, so a host
/// stays if it has returned since the question.
async fn remove_batch(
    env: &mut Environment,
    client: &Client,
    checked: &Checked,
    request: &Removal,
    batch: &[RemovedHost],
) -> Result<Vec<String>, CommandError> {
    let removal_of = |hosts: &[RemovedHost]| Removal {
        hosts: hosts.iter().map(|host| host.member.id.clone()).collect(),
        dry_run: false,
        ..request.clone()
    };

    // If the batch fails, its hosts are removed one by one, so that the error names its host. The node refuses an unknown host before it
    // removes any, but another error can come after some are gone.
    let together = if batch.len() > 1 { Some(client.write(checked, &removal_of(batch)).await) } else { None };
    let is_unknown = |error: &ClientError| matches!(error, ClientError::Api(error) if error.code == 404);
    let may_be_done_in_part = matches!(&together, Some(Err(error)) if !is_unknown(error));

    let mut names = Vec::new();
    for host in batch {
        let MemberName { id, name } = &host.member;
        let is_removed = match &together {
            Some(Ok(removed)) => removed.hosts.iter().any(|host| host.member.id == *id),
            _ => match client.write(checked, &removal_of(slice::from_ref(host))).await {
                Ok(removed) => !removed.hosts.is_empty(),
                Err(error) if may_be_done_in_part && is_unknown(&error) => true,
                Err(error) => return Err(cluster_error(error).context(format!("cannot remove {name}: "))),
            },
        };

        let result = if is_removed { "is removed" } else { "stays, because it does not match any more" };
        env.console.out(&format!("{name} {result}.\n"));
        names.extend(is_removed.then(|| name.clone()));
    }
    Ok(names)
}

fn table(hosts: &[RemovedHost], purges: bool) -> String {
    let row = |host: &RemovedHost| {
        let state = match host.silent_seconds {
            _ if host.was_removed => "removed earlier".to_owned(),
            Some(0) => "silent".to_owned(),
            Some(seconds) => format!("silent for {}", duration(seconds)),
            None => "connected".to_owned(),
        };
        let state = if host.is_voter { format!("voter, {state}") } else { state };

        let mut row = vec![host.member.name.clone(), state];
        if purges {
            row.push(host.own_rules.to_string());
        }
        row
    };

    let mut headings = vec!["NAME", "STATE"];
    if purges {
        headings.push("OWN RULES");
    }
    Table::new(&headings, hosts.iter().map(row).collect()).render()
}

fn question(count: usize, purges: bool) -> String {
    let hosts = many(count, "host", "hosts");
    let objects = if purges {
        " The cluster also deletes the labels, the protection and the own rules of each."
    } else {
        ""
    };

    format!(
        "{hosts} will be removed from the cluster permanently.{objects} A removed host keeps enforcing its last rules."
    )
}

async fn remove(name: &str, yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let status = cluster_status(&client).await?;
    let current = status.members.iter().map(|member| (&member.id, &member.name));
    let hosts = current.chain(status.not_returned.iter().map(|host| (&host.id, &host.name)));
    let hosts: Vec<_> = hosts.map(|(id, name)| MemberName { id: id.clone(), name: name.clone() }).collect();
    let Some(member) = hosts.iter().find(|host| host.id == name || host.name == name) else {
        let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
        return Err(format!("there is no member '{name}'; the members are {}", names.join(", ")).into());
    };
    let question = Message::from(format!(
        "{} ({}) will be removed from the cluster permanently. ",
        member.name, member.id
    ))
    .then("Its host keeps enforcing its last rules.");

    let change = AdminChange::Remove { hosts: vec![member.id.clone()], purge: false };
    let checked =
        Untried::of_cluster(env, &client, change).await.pass(env, Consent::always(yes, question))?;

    post(&client, &checked, &MemberChange::Remove(&member.id)).await?;

    let is_restricted = status.member(&member.id).is_some_and(|member| member.restricted);
    env.console.show(members::removed(env.console.screen(), &member.name, is_restricted));
    env.console.note_json(|| json!({"removed": [member.name]}));
    Ok(ExitStatus::Success)
}

async fn remove_stolen(name: &str, yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let request = MemberChange::RemoveStolen(name);

    let consent = if yes {
        Consent::Given
    } else {
        let preview = post(&client, &DryRunOnly, &request).await?;
        Consent::Always(preview.text())
    };
    let change = AdminChange::RemoveStolen { host: name.to_owned() };
    let checked = Untried::of_cluster(env, &client, change).await.pass(env, consent)?;

    print_message(env, &post(&client, &checked, &request).await?, format!("{name} is removed."));
    Ok(ExitStatus::Success)
}
