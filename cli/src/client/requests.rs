//! The methods of `Client` that send a body: the typed requests of `appliance_protocol`, and the writes of single objects.
//!
//! A request that can change the rules of a host needs a [`Permit`]. The generic methods only encode and decode, so that the code that
//! sends a request is compiled once.

use appliance_protocol::path::strict;
use appliance_protocol::request::{Administration, Encoded, Query, Request, Write, delete_options};
use appliance_protocol::trial::DecisionRequest;
use appliance_resources::ResourceKey;
use bytes::Bytes;
use http::Method;
use serde_json::Value;

use super::Client;
use super::api_path::{collection_of, object_path};
use super::retry::Retry;
use super::route::Permit;
use crate::error::ClientError;
use crate::response::{invalid, parse};

/// Whether a request whose outcome is unknown may be sent to another server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    Allowed,
    Never,
}

impl Client {
    /// Sends a query, which changes nothing.
    pub(crate) async fn query<R: Request<Class = Query>>(
        &self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        R::decode(&self.send(request.encode(), Repeat::Allowed).await?).map_err(invalid)
    }

    /// Sends an administrative request that cannot change the rules of a host, such as the creation of a join token.
    pub(crate) async fn administer<R: Request<Class = Administration>>(
        &self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        R::decode(&self.change_cluster(request.encode()).await?).map_err(invalid)
    }

    /// Sends a request that can change the rules, such as a Command, a transaction or the removal of a member.
    pub(crate) async fn write<R: Request<Class = Write>>(
        &self,
        permit: &dyn Permit,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        R::decode(&self.send_write(permit, request.encode()).await?).map_err(invalid)
    }

    /// Stores a new object.
    pub(crate) async fn create(
        &self,
        permit: &dyn Permit,
        key: &ResourceKey,
        object: &Value,
    ) -> Result<Value, ClientError> {
        let path = marked(&strict(&collection_of(key)), permit);
        parse(&self.request(Method::POST, &path, Some(object), Repeat::Allowed).await?)
    }

    /// Stores an object in place of the existing one.
    pub(crate) async fn replace(
        &self,
        permit: &dyn Permit,
        key: &ResourceKey,
        object: &Value,
    ) -> Result<Value, ClientError> {
        let path = marked(&strict(&object_path(key)), permit);
        parse(&self.request(Method::PUT, &path, Some(object), Repeat::Allowed).await?)
    }

    /// Deletes an object, if it has this version.
    pub(crate) async fn delete(
        &self,
        permit: &dyn Permit,
        key: &ResourceKey,
        version: Option<&str>,
    ) -> Result<Value, ClientError> {
        let options = delete_options(version, permit.is_dry_run());
        parse(&self.request(Method::DELETE, &object_path(key), Some(&options), Repeat::Allowed).await?)
    }

    /// Confirms or aborts a trial. This needs no permit, because the change has passed the gate when the trial began.
    pub(crate) async fn decide_trial(
        &self,
        request: &DecisionRequest<'_>,
        repeat: Repeat,
    ) -> Result<Value, ClientError> {
        parse(&self.send(request.encode(), repeat).await?)
    }

    /// Sends a write, as a dry run if the permit allows only that. The mark is a query parameter below `/apis/`, and a field of the body in
    /// the admin API.
    async fn send_write(&self, permit: &dyn Permit, mut request: Encoded) -> Result<Bytes, ClientError> {
        if !is_administration(&request.path) {
            request.path = marked(&request.path, permit);
            return self.send(request, Repeat::Allowed).await;
        }

        if permit.is_dry_run() {
            if request.method == Method::DELETE {
                return Err(ClientError::Local("this request has no dry run".into()));
            }
            request.body["dryRun"] = true.into();
        }
        self.change_cluster(request).await
    }

    /// Sends a write to the admin API below `/cluster/`. These writes have no request id, so they are not repeated after an unknown
    /// outcome. Their responses have no difference and no revision, so each counts as a change.
    async fn change_cluster(&self, request: Encoded) -> Result<Bytes, ClientError> {
        let response = self.send(request, Repeat::Never).await?;

        self.outcome.record().changed = true;
        Ok(response)
    }

    async fn send(&self, request: Encoded, repeat: Repeat) -> Result<Bytes, ClientError> {
        self.request(request.method, &request.path, Some(&request.body), repeat).await
    }

    /// Sends a request, with the retries that are safe for it. Returns the body of the response.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        repeat: Repeat,
    ) -> Result<Bytes, ClientError> {
        let retry = Retry::new(self.transport.servers(), repeat == Repeat::Allowed);

        // This future is large, and would be a part of the future of every caller.
        Box::pin(self.attempt(method, path, body, retry)).await
    }
}

fn is_administration(path: &str) -> bool {
    !path.starts_with("/apis/")
}

/// Appends `dryRun=All` to the path if the permit allows only a dry run.
fn marked(path: &str, permit: &dyn Permit) -> String {
    match (permit.is_dry_run(), path.contains('?')) {
        (false, _) => path.to_owned(),
        (true, false) => format!("{path}?dryRun=All"),
        (true, true) => format!("{path}&dryRun=All"),
    }
}
