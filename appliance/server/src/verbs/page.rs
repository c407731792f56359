//! Reads the objects of a collection: all of them, or one page.
//!
//! All pages show the collection at the revision of the first one, so no change appears only in part. This state is read from
//! the history, until that is compacted.

use appliance_registry::error::{ApiError, expired};
use appliance_registry::history::ListError;
use appliance_registry::options::Freshness;
use appliance_registry::registry::Registry;
use appliance_registry::selection::Selection;
use appliance_resources::{Kind, ResourceKey, Status};
use appliance_storage::{Fatal, Key, Record, Revision, WatchClosed};

use crate::request::Scope;
use crate::request::continue_token::ContinueToken;
use crate::request::options::ListOptions;
use crate::response::representation::ListMetadata;

/// Up to this number of GlobalNetworkSets, each page reads them all.
const SETS_READ_MAX: usize = 5_000;

/// The objects of a response, and its metadata.
pub(crate) struct Page {
    pub(crate) metadata: ListMetadata,
    pub(crate) records: Vec<Record>,
}

/// Reads the page that a client asks for.
pub(crate) async fn read(
    registry: &Registry,
    scope: &Scope,
    options: &ListOptions,
) -> Result<Page, ApiError> {
    if let Some(page) = of_many_sets(registry, scope, options).await? {
        return Ok(page);
    }

    let (revision, mut records) = match (&options.next, options.freshness) {
        (Some(token), _) => {
            let revision = Revision(token.revision);
            let records = records_at(registry, scope, options, revision).await?.ok_or_else(too_old)?;
            (revision, records)
        }
        (None, Freshness::Exact(wanted)) => {
            let revision = Revision(wanted);
            let records = records_at(registry, scope, options, revision).await?;
            let oldest = oldest(registry, scope.kind)?;
            (revision, records.ok_or_else(|| expired(wanted, oldest.0))?)
        }
        (None, freshness) => select(registry, scope, &options.selection, freshness).await?,
    };

    if let Some(ContinueToken { after, .. }) = &options.next {
        records.retain(|record| suffix(scope.kind, &record.key) > after.as_str());
    }
    let limit = options.limit.unwrap_or(usize::MAX);
    let remaining = records.len().saturating_sub(limit);
    records.truncate(limit);

    let last = records.last().filter(|_| remaining > 0);
    let next = last.map(|last| token(scope.kind, revision, &last.key));
    // As in Kubernetes, the number is only known without selectors.
    let remaining = Some(remaining).filter(|count| *count > 0 && options.selection.is_everything());
    let metadata = ListMetadata { revision, next, remaining };
    Ok(Page { metadata, records })
}

/// The fast path for a page of GlobalNetworkSets when there are very many, as with bans. It reads only the records of this page. The page
/// has no count of the rest, and can be shorter than its limit. Returns `None` for other requests, and if the sets are few.
async fn of_many_sets(
    registry: &Registry,
    scope: &Scope,
    options: &ListOptions,
) -> Result<Option<Page>, ApiError> {
    let Some(limit) = options.limit else { return Ok(None) };
    let is_exact = matches!(options.freshness, Freshness::Exact(_));
    if scope.kind != Kind::GlobalNetworkSet || !options.selection.is_everything() || is_exact {
        return Ok(None);
    }
    let prefix = prefix(scope, &options.selection);
    let keys = registry.reader().keys(&prefix);
    if keys.len() <= SETS_READ_MAX {
        return Ok(None);
    }

    let (revision, after) = if let Some(token) = &options.next {
        registry.wait_until_fresh(Freshness::Exact(token.revision)).await?;
        (Revision(token.revision), token.after.clone())
    } else {
        registry.wait_until_fresh(options.freshness).await?;
        (registry.reader().revision(), String::new())
    };

    let after = Key::from(ResourceKey::global(scope.kind, after).path());

    // The current keys decide where the page ends. Its records are then read as they were at the revision.
    let mut last = keys.into_iter().filter(|key| *key > after).nth(limit.saturating_sub(1));
    let end = last.clone();
    let is_wanted = move |key: &Key| *key > after && end.as_ref().is_none_or(|end| key <= end);
    let mut records = match registry.history().list_at(prefix, is_wanted, revision).await {
        Err(ListError::TooOld { .. } | ListError::Removed { .. }) => return Err(too_old()),
        listed => listed.map_err(Status::internal)?,
    };

    // Sets that were deleted since the first page make this one longer.
    if records.len() > limit {
        records.truncate(limit);
        last = records.last().map(|record| record.key.clone());
    }
    let next = last.map(|last| token(scope.kind, revision, &last));
    Ok(Some(Page { metadata: ListMetadata { revision, next, remaining: None }, records }))
}

fn token(kind: Kind, revision: Revision, last: &Key) -> String {
    let after = suffix(kind, last).to_owned();
    ContinueToken { revision: revision.0, after, version: Default::default() }.to_string()
}

/// The selected records at an earlier revision; `None` if it was compacted.
async fn records_at(
    registry: &Registry,
    scope: &Scope,
    options: &ListOptions,
    revision: Revision,
) -> Result<Option<Vec<Record>>, ApiError> {
    registry.wait_until_fresh(Freshness::Exact(revision.0)).await?;
    let prefix = prefix(scope, &options.selection);
    let mut records = if Kind::POLICY.contains(&scope.kind) {
        // Read only the requested name, because the history may lack the old versions of other objects.
        let ending = options.selection.required_name().map(|name| format!("/{name}"));
        let is_wanted =
            move |key: &Key| ending.as_ref().is_none_or(|ending| key.as_bytes().ends_with(ending.as_bytes()));
        match registry.history().list_at(prefix, is_wanted, revision).await {
            Err(ListError::TooOld { .. }) => return Ok(None),
            Err(error @ ListError::Removed { oldest, .. }) => {
                let message = format!("{}: {error}", expired(revision.0, oldest.0).message);
                return Err(Status::expired(message).into());
            }
            listed => listed.map_err(Status::internal)?,
        }
    } else {
        match registry.reader().list_at(&prefix, revision).await {
            Err(WatchClosed::Compacted { .. }) => return Ok(None),
            listed => listed.map_err(Status::internal)?,
        }
    };
    records.retain(|record| options.selection.selects(record));
    Ok(Some(records))
}

/// The oldest revision of a kind that can be read. Policy is kept longer.
fn oldest(registry: &Registry, kind: Kind) -> Result<Revision, Fatal> {
    if Kind::POLICY.contains(&kind) { registry.history().oldest() } else { Ok(registry.reader().compacted()) }
}

/// The selected records in key order, and the revision of the list.
pub(crate) async fn select(
    registry: &Registry,
    scope: &Scope,
    selection: &Selection,
    freshness: Freshness,
) -> Result<(Revision, Vec<Record>), ApiError> {
    registry.wait_until_fresh(freshness).await?;
    let (revision, mut records) = registry.reader().list(&prefix(scope, selection))?;
    if !selection.is_everything() {
        records.retain(|record| selection.selects(record));
    }
    Ok((revision, records))
}

/// The prefix of all keys that can match. It is one key if the selector requires a name.
pub(crate) fn prefix(scope: &Scope, selection: &Selection) -> Key {
    let required = selection.required_namespace().filter(|name| scope.kind.namespaced() && !name.is_empty());
    let namespace = scope.namespace.as_deref().or(required);
    // For a kind with namespaces, a name identifies an object only together with its namespace.
    let name_is_unique = scope.kind.namespaced() == namespace.is_some();
    match selection.required_name() {
        Some(name) if name_is_unique => {
            let (namespace, name) = (namespace.map(str::to_owned), name.to_owned());
            Key::from(ResourceKey { kind: scope.kind, namespace, name }.path())
        }
        _ => Key::from(ResourceKey::prefix(scope.kind, namespace)),
    }
}

/// The key without the prefix of its kind: the name, after the namespace if there is one.
fn suffix(kind: Kind, key: &Key) -> &str {
    let key = key.as_str().unwrap_or_default();
    key.strip_prefix(&ResourceKey::prefix(kind, None)).unwrap_or(key)
}

/// The error for a token whose revision was compacted. Clients list again without a token.
fn too_old() -> ApiError {
    let message = "The provided continue parameter is too old to display a consistent list result. Start a new list without \
                   the continue parameter.";
    Status::expired(message.to_owned()).into()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::harness::{Harness, Reply, endpoint};

    fn names(page: &Value) -> Vec<&str> {
        let items = page["items"].as_array().expect("items").iter();
        items.map(|item| item["metadata"]["name"].as_str().expect("a name")).collect()
    }

    async fn next(api: &Harness, query: &str, page: &Value) -> Reply {
        let token = page["metadata"]["continue"].as_str().expect("a token");
        api.get(&format!("hostendpoints?{query}&continue={token}")).await
    }

    async fn five_endpoints() -> Harness {
        let api = Harness::start().await;
        for name in ["a", "b", "b.c", "d", "e"] {
            assert_eq!(api.post("hostendpoints", endpoint(name)).await.code, 201);
        }
        api
    }

    #[tokio::test]
    async fn pages_show_the_state_of_the_first_one() {
        let api = five_endpoints().await;
        for query in ["limit=2", "limit=2&resourceVersion=0&resourceVersionMatch=NotOlderThan"] {
            let first = api.get(&format!("hostendpoints?{query}")).await.value();
            assert_eq!(
                (names(&first), &first["metadata"]["remainingItemCount"]),
                (vec!["a", "b"], &json!(3))
            );

            let before = api.get("hostendpoints/d").await.value();
            api.delete("hostendpoints/d", json!({})).await;
            api.post("hostendpoints", endpoint("c")).await;
            api.merge("hostendpoints/e", json!({"metadata": {"labels": {"new": query.len().to_string()}}}))
                .await;

            let second = next(&api, "limit=2", &first).await.value();
            assert_eq!(names(&second), ["b.c", "d"]);
            assert_eq!(second["items"][1], before);
            assert_eq!(second["metadata"]["resourceVersion"], first["metadata"]["resourceVersion"]);
            let last = next(&api, "limit=2", &second).await.value();
            assert_eq!((names(&last), last["metadata"].get("continue")), (vec!["e"], None));
            assert_eq!(last["items"][0]["metadata"]["labels"], json!({"app": "web"}), "the old labels");

            api.delete("hostendpoints/c", json!({})).await;
            api.delete("hostendpoints/e", json!({})).await;
            api.post("hostendpoints", endpoint("d")).await;
            api.post("hostendpoints", endpoint("e")).await;
        }
    }

    #[tokio::test]
    async fn pages_support_selectors_and_tables() {
        let api = five_endpoints().await;
        api.merge("hostendpoints/b", json!({"metadata": {"labels": {"app": "db"}}})).await;
        let first = api.get("hostendpoints?limit=2&labelSelector=app%3Dweb").await.value();
        assert_eq!((names(&first), first["metadata"].get("remainingItemCount")), (vec!["a", "b.c"], None));
        let second = next(&api, "labelSelector=app%3Dweb", &first).await.value();
        assert_eq!(names(&second), ["d", "e"]);

        let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
        let table = api.send("GET", "hostendpoints?limit=4", &accept, "").await.value();
        assert_eq!(
            (table["rows"].as_array().map(Vec::len), &table["metadata"]["remainingItemCount"]),
            (Some(4), &json!(1))
        );
        assert!(table["metadata"]["continue"].is_string());
    }

    #[tokio::test]
    async fn token_is_checked() {
        let api = five_endpoints().await;
        for token in ["x", "e30", "%FF", "eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6LTEsInN0YXJ0IjoiYSJ9"] {
            let refused = api.get(&format!("hostendpoints?continue={token}")).await.summary();
            assert!(refused.starts_with("400 BadRequest: continue key is not valid"), "{token}: {refused}");
        }
        let first = api.get("hostendpoints?limit=2").await.value();
        let refused = next(&api, "resourceVersion=5", &first).await.summary();
        assert!(
            refused.starts_with("400 BadRequest: specifying resource version is not allowed"),
            "{refused}"
        );

        api.post("hostendpoints", endpoint("f")).await;
        api.post("hostendpoints", endpoint("g")).await;
        let compact = appliance_storage::Command::Compact { before: api.registry.reader().revision() };
        api.raft.propose(compact.encode()).await.expect("compacts");
        let refused = next(&api, "", &first).await;
        assert_eq!((refused.code, &refused.value()["reason"]), (410, &json!("Expired")));
        assert!(refused.summary().contains("Start a new list without"), "{}", refused.summary());
    }
}
