//! The requests with a body. Those that can change the rules of a host need a [`Permit`].

use appliance_resources::{Kind, ResourceKey};
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Client;
use super::api_path::{object_path, with_query};
use super::retry::Retry;
use super::route::{Admin, Permit, Query};
use crate::error::ClientError;

/// Whether a request whose outcome is unknown may be sent to another server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    Allowed,
    Never,
}

impl Client {
    /// Asks the node a question.
    pub(crate) async fn query(
        &self,
        query: Query,
        parameters: &str,
        body: &Value,
    ) -> Result<Value, ClientError> {
        self.query_as(query, parameters, body).await
    }

    /// The same for a long response, which is read much faster without a [`Value`].
    pub(crate) async fn query_as<T: DeserializeOwned>(
        &self,
        query: Query,
        parameters: &str,
        body: &Value,
    ) -> Result<T, ClientError> {
        self.request(Method::POST, &query.path(parameters), Some(body), Repeat::Allowed).await
    }

    /// Changes the cluster in a way that leaves the rules alone.
    pub(crate) async fn administer(&self, request: Admin<'_>, body: &Value) -> Result<Value, ClientError> {
        let (method, path) = request.method_and_path();
        self.change_cluster(method, &path, body).await
    }

    /// POSTs a new object, a command or a transaction, or a request below `/cluster/`.
    pub(crate) async fn create(
        &self,
        permit: &dyn Permit,
        path: &str,
        body: &Value,
    ) -> Result<Value, ClientError> {
        match (is_administration(path), permit.is_dry_run()) {
            (true, false) => self.change_cluster(Method::POST, path, body).await,
            (true, true) => self.change_cluster(Method::POST, path, &with_dry_run(body, true.into())).await,
            (false, _) => {
                self.request(Method::POST, &marked(path, permit), Some(body), Repeat::Allowed).await
            }
        }
    }

    /// PUTs an object in place of the stored one.
    pub(crate) async fn replace(
        &self,
        permit: &dyn Permit,
        path: &str,
        object: &Value,
    ) -> Result<Value, ClientError> {
        self.request(Method::PUT, &marked(path, permit), Some(object), Repeat::Allowed).await
    }

    /// DELETEs an object or a member. The options contain the preconditions.
    pub(crate) async fn delete(
        &self,
        permit: &dyn Permit,
        path: &str,
        options: &Value,
    ) -> Result<Value, ClientError> {
        match (is_administration(path), permit.is_dry_run()) {
            (true, false) => self.change_cluster(Method::DELETE, path, options).await,
            (true, true) => Err(ClientError::Local("this request has no dry run".into())),
            (false, false) => self.request(Method::DELETE, path, Some(options), Repeat::Allowed).await,
            (false, true) => {
                let options = with_dry_run(options, json!(["All"]));
                self.request(Method::DELETE, path, Some(&options), Repeat::Allowed).await
            }
        }
    }

    /// Confirms or aborts a trial. Its change has passed the gate when it began.
    pub(crate) async fn decide_trial(
        &self,
        name: &str,
        is_quiet: bool,
        patch: &Value,
        repeat: Repeat,
    ) -> Result<Value, ClientError> {
        let trial = object_path(&ResourceKey::global(Kind::Trial, name));
        let path = with_query(&trial, &[("quiet", is_quiet.then_some("true"))]);

        self.request(Method::PATCH, &path, Some(patch), repeat).await
    }

    /// The writes below `/cluster/` have no request id, no difference and no revision.
    async fn change_cluster(&self, method: Method, path: &str, body: &Value) -> Result<Value, ClientError> {
        let response = self.request(method, path, Some(body), Repeat::Never).await?;

        self.outcome.record().changed = true;
        Ok(response)
    }

    /// Sends a request, with the retries that are safe for it.
    pub(super) async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        repeat: Repeat,
    ) -> Result<T, ClientError> {
        let retry = Retry::new(self.transport.servers(), repeat == Repeat::Allowed);

        // This future is large, and would be a part of the future of every caller.
        Box::pin(self.attempt(method, path, body, retry)).await
    }
}

fn is_administration(path: &str) -> bool {
    !path.starts_with("/apis/")
}

/// The path, with the parameter for a dry run if the permit allows no more.
fn marked(path: &str, permit: &dyn Permit) -> String {
    match (permit.is_dry_run(), path.contains('?')) {
        (false, _) => path.to_owned(),
        (true, false) => format!("{path}?dryRun=All"),
        (true, true) => format!("{path}&dryRun=All"),
    }
}

fn with_dry_run(body: &Value, value: Value) -> Value {
    let mut body = body.clone();
    body["dryRun"] = value;
    body
}
