//! Manages a policy with `kube`, the Rust client for Kubernetes, and expects the events and errors of the Kubernetes API.
//!
//! `tests/it/interop/clients.rs` starts it, and checks with real packets that each change is enforced.

use std::error::Error;
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::Status;
use kube::runtime::watcher::{self, Event};
use kube::{Client, Config};
use serde_json::json;

/// The time limit for all requests and events together.
const TIMEOUT: Duration = Duration::from_secs(120);

const NAME: &str = "kube-rs";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let kubeconfig = std::env::args().nth(1).ok_or("usage: kube-rs KUBECONFIG")?;
    let options = KubeConfigOptions::default();
    let config = Config::from_custom_kubeconfig(Kubeconfig::read_from(kubeconfig)?, &options).await?;
    let client = Client::try_from(config)?;
    tokio::time::timeout(TIMEOUT, manage_policy(&Api::all_with(client, &kind()))).await?
}

async fn manage_policy(policies: &Api<DynamicObject>) -> Result<(), Box<dyn Error>> {
    // A streaming list: the first objects arrive as events of the watch.
    let config = watcher::Config::default().labels("client=kube-rs").streaming_lists();
    let mut events: Events = Box::pin(watcher::watcher(policies.clone(), config));
    while !matches!(next(&mut events).await?, Event::InitDone) {}

    let created = policies.create(&PostParams::default(), &policy(8055)).await?;
    assert_eq!(applied(&mut events).await?, created);
    check_port("open", 8055);
    let again = refusal(policies.create(&PostParams::default(), &policy(8055)).await);
    assert!(again.is_already_exists(), "{again:?}");
    let missing = refusal(policies.get("missing").await);
    assert!(missing.is_not_found(), "{missing:?}");

    let change = Patch::Merge(json!({"spec": policy(8056).data["spec"]}));
    let changed = policies.patch(NAME, &PatchParams::default(), &change).await?;
    assert_eq!(applied(&mut events).await?, changed);
    check_port("closed", 8055);
    let stale = refusal(policies.replace(NAME, &PostParams::default(), &created).await);
    assert!(stale.is_conflict(), "{stale:?}");
    let text = Patch::Merge(json!({"spec": {"order": "high"}}));
    let invalid = refusal(policies.patch(NAME, &PatchParams::default(), &text).await);
    assert!(invalid.is_invalid(), "{invalid:?}");

    let (apply, wanted) = (PatchParams::apply("test"), Patch::Apply(policy(8057)));
    let conflict = refusal(policies.patch(NAME, &apply, &wanted).await);
    assert!(conflict.is_conflict(), "{conflict:?}");
    let forced = policies.patch(NAME, &apply.force(), &wanted).await?;
    assert_eq!(applied(&mut events).await?, forced);
    check_port("open", 8057);

    let list = policies.list(&ListParams::default().labels("client=kube-rs")).await?;
    assert_eq!(list.items, [forced]);
    policies.delete(NAME, &DeleteParams::default()).await?;
    assert!(matches!(next(&mut events).await?, Event::Delete(_)));
    check_port("closed", 8057);
    Ok(())
}

fn kind() -> ApiResource {
    let kind = GroupVersionKind::gvk("projectcalico.org", "v3", "GlobalNetworkPolicy");
    ApiResource::from_gvk_with_plural(&kind, "globalnetworkpolicies")
}

/// A policy that allows connections to one port.
fn policy(port: u16) -> DynamicObject {
    let rule = json!({"action": "Allow", "protocol": "TCP", "destination": {"ports": [port]}});
    let spec = json!({"spec": {"selector": "ep == 'h1'", "ingress": [rule]}});
    let mut policy = DynamicObject::new(NAME, &kind()).data(spec);
    policy.metadata.labels = Some([("client".to_owned(), NAME.to_owned())].into());
    policy
}

/// Asks the test whether the port is open or closed. The test answers with a line, or ends the input.
fn check_port(state: &str, port: u16) {
    println!("{state} {port}");
    let length = std::io::stdin().read_line(&mut String::new()).expect("read an answer");
    assert!(length > 0, "port {port} is not {state}");
}

fn refusal(result: kube::Result<DynamicObject>) -> Status {
    match result {
        Err(kube::Error::Api(status)) => *status,
        other => panic!("the API should refuse this: {other:?}"),
    }
}

type Events = BoxStream<'static, Result<Event<DynamicObject>, watcher::Error>>;

async fn next(events: &mut Events) -> Result<Event<DynamicObject>, Box<dyn Error>> {
    Ok(events.try_next().await?.ok_or("the watch has ended")?)
}

async fn applied(events: &mut Events) -> Result<DynamicObject, Box<dyn Error>> {
    match next(events).await? {
        Event::Apply(object) => Ok(object),
        other => Err(format!("expected a changed object, got {other:?}").into()),
    }
}
