//! `label`: sets or removes labels of hosts, or of objects of one kind. All labels of one object change in one write.

use appliance_resources::protection::{check_label, endpoint_key, is_own_endpoint};
use appliance_resources::{HostEndpoint, Kind, Message};
use serde_json::{Value, json};

use crate::args::{DryRun, Label};
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::commands::batch::dry_run_suffix;
use crate::commands::kind;
use crate::commands::trial::{automatic, start};
use crate::enforcement::wait;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::fleet;
use crate::object::NamespaceFlags;
use crate::output::summary::Effect;
use crate::response::decode;
use crate::views::plan::PlanView;
use crate::write::change::Change;
use crate::write::gate::{self, Checked, Objects};
use crate::write::plan::PlanRequest;
use crate::write::writer::{WriteError, Writer};

/// The change of one label.
#[derive(Clone, Copy, Debug)]
enum LabelChange<'a> {
    Set { value: &'a str, overwrite: bool },
    Remove,
}

/// What the words of the command name.
struct Request<'a> {
    kind: Kind,
    /// The kind as it was typed. `None` if the command begins with a host.
    kind_word: Option<&'a str>,
    names: Vec<String>,
    labels: Vec<(&'a str, LabelChange<'a>)>,
}

/// One object, as it is stored and with the new labels.
struct Labelled {
    /// The name of the object in messages, such as `node web1`.
    what: String,
    name: String,
    stored: Value,
    change: Change,
}

pub(crate) async fn run(args: &Label, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let request = Request::parse(args, env).await?;
    let client = env.client()?;

    // An unknown name must stop the command before it changes any object.
    let mut objects = Vec::new();
    for name in &request.names {
        objects.push(request.read(&client, args, name, args.trial.confirm.is_some()).await?);
    }
    let changes = |objects: &[Labelled]| Vec::from_iter(objects.iter().map(|object| object.change.clone()));
    let plan_request = PlanRequest::of(changes(&objects));
    let is_offline = args.write.dry_run == Some(DryRun::Client);
    // With a kind, this is the command of calicoctl, which gives a script no plan and does not wait for the hosts.
    let is_calicoctl = request.kind_word.is_some() && env.console.screen().is_plain;
    env.console.outcome().record().waits_for_hosts = !is_calicoctl;
    if !args.impact
        && !is_offline
        && !is_calicoctl
        && let Some(planned) = plan_request.for_view(env, &client).await
        && !planned.plan.is_empty()
    {
        planned.show_as_paragraph(env, PlanView::default());
    }

    if let Some(duration) = args.trial.confirm {
        return start::run_yaml(env, &args.trial, duration, &changes(&objects)).await;
    }

    if args.impact {
        env.console.omits_plan_warnings = true;
        gate::examine(env, &client, Objects::Updates(&changes(&objects))).await?;
        client.outcome().record().changed =
            objects.iter().any(|object| object.change.object != object.stored);
        return plan_request.print_impact(env, &client).await.map(|()| ExitStatus::Success);
    }

    // Pass the gate. A client dry run needs no permit, because it writes nothing.
    let mut checked = None;
    if !is_offline {
        let examined = gate::examine(env, &client, Objects::Updates(&changes(&objects))).await?;
        checked = examined.direct(args.write.dry_run.is_some());
        if checked.is_none() {
            // The gate demands a trial, which can need other objects than a direct write.
            let is_trial = true;
            for object in &mut objects {
                *object = request.read(&client, args, &object.name, is_trial).await?;
            }
            return automatic::run(env, &examined, &changes(&objects)).await;
        }
    }

    let mut revision = 0;
    for object in &objects {
        if let Some(checked) = &checked {
            revision = revision.max(request.write(&client, checked, object).await?);
        }
        request.print(env, args, object);
    }

    let targets = Vec::from_iter(objects.into_iter().map(|object| object.change.target));
    wait::until_enforced(&client, &args.write, revision, &targets).await?;
    Ok(ExitStatus::Success)
}

impl<'a> Request<'a> {
    /// Reads either form: `KIND NAME… LABEL…` as in calicoctl, or `HOST… LABEL…`.
    async fn parse(args: &'a Label, env: &mut Environment) -> Result<Request<'a>, CommandError> {
        let words = &args.words[..];
        let too_few = || {
            Message::from(format!("requires at least 3 arg(s), only received {}. For a host: ", words.len()))
                .ctl("label HOST KEY=VALUE")
        };
        let [first, second, rest @ ..] = words else { return Err(too_few().into()) };

        // `node web1 web2 role=web`: the first word after the kind is always a name, and the last word always a label.
        if let Some(kind) = Kind::from_alias(first)
            && !rest.is_empty()
        {
            let is_name = |word: &&String| !args.remove && !word.contains('=');
            let further_names = rest[..rest.len() - 1].iter().take_while(is_name).count();
            let (names, labels) = words[1..].split_at(1 + further_names);

            let labels = labels.iter().map(|label| LabelChange::parse(label, args.remove, args.overwrite));
            return Ok(Request {
                kind,
                kind_word: Some(first),
                names: names.to_vec(),
                labels: labels.collect::<Result<_, _>>()?,
            });
        }

        // `web1,web2 role=web`: the names end at the first word that is no host.
        let hosts = fleet::hosts(&env.client()?).await?;
        let is_host = |word: &&String| word.split(',').all(|name| hosts.contains_key(&name.to_lowercase()));
        let (names, labels) = words.split_at(words[..words.len() - 1].iter().take_while(is_host).count());

        let is_meant_as_host =
            |word: &&String| names.is_empty() || (!args.remove && labels.len() > 1 && !word.contains('='));
        if let Some(unknown) = labels.first().filter(is_meant_as_host) {
            let looks_like_kind_and_name =
                names.is_empty() && !rest.is_empty() && !second.contains('=') && !is_host(&second);
            return Err(match kind(first) {
                Ok(_) => too_few(),
                Err(error) if looks_like_kind_and_name => {
                    Message::from(format!("failed to get {first} {second}, error ")).then(error)
                }
                Err(_) => Message::from(format!("nothing was changed, because there is no host {unknown}; "))
                    .mention("status --all")
                    .then(" lists them"),
            }
            .into());
        }

        let overwrite = true;
        let labels = labels
            .iter()
            .flat_map(|word| word.split(','))
            .map(|label| LabelChange::parse(label, args.remove, overwrite));
        let names = names.iter().flat_map(|word| word.split(',')).map(str::to_lowercase).collect();
        Ok(Request { kind: Kind::Node, kind_word: None, names, labels: labels.collect::<Result<_, _>>()? })
    }

    /// Reads one object and applies the labels to a copy. A trial cannot change a Node, so with `is_trial` this labels the endpoint of the
    /// host instead, whose labels the Node follows.
    async fn read(
        &self,
        client: &Client,
        args: &Label,
        name: &str,
        is_trial: bool,
    ) -> Result<Labelled, CommandError> {
        let mut target =
            NamespaceFlags::without_all(args.namespace.as_deref()).target_of_name(self.kind, name)?;
        if self.kind == Kind::Node && is_trial && client.get(&object_path(&endpoint_key(name))).await.is_ok()
        {
            target = endpoint_key(name);
        }

        let what = format!("{} {name}", self.kind_word.unwrap_or("node"));
        let stored = match client.get(&object_path(&target)).await {
            Err(error) if error.is_not_found(&target) => return Err(format!("{what} not found").into()),
            result => result?,
        };
        let change = Change::new("replace", target, self.apply(&what, &stored)?);
        Ok(Labelled { what, name: name.to_owned(), stored, change })
    }

    fn apply(&self, what: &str, stored: &Value) -> Result<Value, String> {
        self.labels
            .iter()
            .try_fold(stored.clone(), |object, (key, change)| change_label(what, key, *change, &object))
    }

    /// Returns the revision.
    async fn write(
        &self,
        client: &Client,
        checked: &Checked,
        object: &Labelled,
    ) -> Result<u64, CommandError> {
        let what = &object.what;
        let change = |stored: &Value| self.apply(what, stored);

        let result = Writer::new(client, checked).change("update", &object.change.target, &change).await;
        let cannot_label = Message::from(format!("Cannot label {}: ", object.name));
        let written = result.map_err(|error| match error {
            // calicoctl hides this cause.
            _ if self.kind_word.is_some() => {
                error.into_command_error(format!("failed to update {what}, label not changed: "))
            }
            WriteError::Refused(refusal) if !refusal.why.is_empty() => cannot_label.then(refusal.why).into(),
            _ => error.into_command_error(cannot_label),
        })?;

        let mut revision = written.revision;
        if self.kind == Kind::Node && written.effect == Effect::Unchanged {
            for (key, _) in &self.labels {
                revision =
                    revision.max(label_protection(client, checked, &object.name, key, &object.stored).await?);
            }
        }
        Ok(revision)
    }

    fn print(&self, env: &mut Environment, args: &Label, object: &Labelled) {
        let is_dry_run = args.write.dry_run.is_some();

        for (key, change) in &self.labels {
            let done = format!(
                "{}{}\n",
                success_message(&object.what, key, *change, &object.stored),
                dry_run_suffix(args.write.dry_run)
            );
            let text = match (change, is_dry_run) {
                // A command that names the kind is one of calicoctl.
                _ if self.kind_word.is_some() => done,
                (LabelChange::Set { value, .. }, false) => format!("Set {key}={value} on {}\n", object.name),
                (LabelChange::Set { value, .. }, true) => {
                    format!("Would set {key}={value} on {}\n", object.name)
                }
                (LabelChange::Remove, false) => format!("Removed the label {key} from {}\n", object.name),
                (LabelChange::Remove, true) => format!("Would remove the label {key} from {}\n", object.name),
            };
            env.console.say(text);
        }
    }
}

impl LabelChange<'_> {
    /// The key and its change.
    fn parse(label: &str, removes: bool, overwrite: bool) -> Result<(&str, LabelChange<'_>), String> {
        match label.split_once('=') {
            _ if removes => Ok((label.split('=').next().unwrap_or_default(), LabelChange::Remove)),
            Some((key, value)) => Ok((key, LabelChange::Set { value, overwrite })),
            None => Err(format!("invalid label {label}; write KEY=VALUE, such as role=web")),
        }
    }
}

/// Copies a label that a Node already has to the HostEndpoint that `protect` has created, where an operator may have changed it. Returns
/// the revision, or 0 if there is no such endpoint or the label does not fit it.
async fn label_protection(
    client: &Client,
    checked: &Checked,
    host: &str,
    key: &str,
    node: &Value,
) -> Result<u64, CommandError> {
    let (target, value) = (endpoint_key(host), node["metadata"]["labels"][key].as_str().unwrap_or_default());
    let endpoint: HostEndpoint = match client.get(&object_path(&target)).await {
        Err(error) if error.is_not_found(&target) => return Ok(0),
        stored => decode(&stored?)?,
    };
    if !is_own_endpoint(&endpoint) || check_label(key, value).is_err() {
        return Ok(0);
    }
    let change =
        |stored: &Value| change_label(host, key, LabelChange::Set { value, overwrite: true }, stored);
    let written = Writer::new(client, checked).change("update", &target, &change).await;
    Ok(written.map_err(|error| error.into_command_error(format!("failed to update {target}: ")))?.revision)
}

/// Changes the label of an object, or returns calicoctl's error.
fn change_label(what: &str, key: &str, change: LabelChange, stored: &Value) -> Result<Value, String> {
    let mut object = stored.clone();
    let metadata =
        object.get_mut("metadata").and_then(Value::as_object_mut).ok_or("the object has no metadata")?;
    let labels = metadata.entry("labels").or_insert_with(|| json!({}));
    let labels = labels.as_object_mut().ok_or("the object's labels are not a map")?;
    match (change, labels.get(key).and_then(Value::as_str)) {
        (LabelChange::Remove, None) => {
            return Err(format!("cannot remove label of {what}, key {key} does not exist"));
        }
        (LabelChange::Remove, Some(_)) => {
            labels.shift_remove(key);
        }
        (LabelChange::Set { value, overwrite: false }, Some(present)) if present != value => {
            let advice = "please use '--overwrite' to set a new value";
            return Err(format!("failed to update label of {what}, key {key} is already present. {advice}"));
        }
        (LabelChange::Set { value, .. }, _) => {
            labels.insert(key.to_string(), json!(value));
        }
    }
    Ok(object)
}

/// The message after the change.
fn success_message(what: &str, key: &str, change: LabelChange, stored: &Value) -> String {
    let present = stored.pointer("/metadata/labels").and_then(|labels| labels.get(key)).is_some();
    match (change, present) {
        (LabelChange::Remove, _) => format!("Successfully removed label {key} from {what}"),
        (LabelChange::Set { .. }, false) => format!("Successfully set label {key} on {what}"),
        (LabelChange::Set { .. }, true) => format!("Successfully updated label {key} on {what}"),
    }
}
