//! How a request is declared: its type implements [`Request`], which names the path, the response and the class.
//!
//! The *class* (`Query`, `Administration` or `Write`) decides which method of the client can send the request. So the compiler ensures that
//! a change of the rules cannot bypass the check for a lock-out.
//!
//! Only stored objects, such as Calico's policies, are sent as plain JSON, which keeps their unknown fields.

use std::marker::PhantomData;

use http::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::command::{self, CommandSpec, CommandStatus};

/// A request with a body.
pub trait Request: Sized {
    /// [`Query`], [`Administration`] or [`Write`].
    type Class;
    /// What the client gets.
    type Response: DeserializeOwned;

    /// The request as it is sent.
    fn encode(&self) -> Encoded;

    /// Finds the response in its body.
    fn decode<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
        serde_json::from_slice(body)
    }

    /// Leaves the response as JSON, for a client that passes on the fields of a newer node.
    fn with_json_response(self) -> Returning<Self, Value> {
        Returning::new(self)
    }
}

/// The class of the requests that store nothing.
pub enum Query {}

/// The class of the requests that change the cluster, but no rule of any host.
pub enum Administration {}

/// The class of the requests that can change the rules of a host.
pub enum Write {}

/// A request as it is sent. Only this crate can make one.
#[non_exhaustive]
pub struct Encoded {
    /// The HTTP method.
    pub method: Method,
    /// The path with its parameters.
    pub path: String,
    /// The JSON body.
    pub body: Value,
}

impl Encoded {
    pub(crate) fn post(path: impl Into<String>, body: Value) -> Encoded {
        Encoded { method: Method::POST, path: path.into(), body }
    }

    pub(crate) fn delete(path: String) -> Encoded {
        Encoded { method: Method::DELETE, path, body: json!({}) }
    }

    /// The creation of an object that is not stored. Its response is read with [`status_of`].
    pub(crate) fn create(path: impl Into<String>, spec: &impl Serialize) -> Encoded {
        // Only a time beyond the years of RFC 3339 has no JSON. The node then refuses the missing spec.
        let spec = serde_json::to_value(spec).unwrap_or_default();

        Encoded::post(path, Value::from_iter([("spec", spec)]))
    }
}

/// Reads the `status` of the object in a response.
pub(crate) fn status_of<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    #[derive(Deserialize)]
    struct Created<T> {
        status: T,
    }

    serde_json::from_slice(body).map(|Created { status }| status)
}

/// Declares a request whose type is the body of a POST: `post!(class, path, request => response)`.
macro_rules! post {
    ($class:ident, $path:expr, $request:ty => $response:ty) => {
        impl crate::request::Request for $request {
            type Class = crate::request::$class;
            type Response = $response;

            fn encode(&self) -> crate::request::Encoded {
                crate::request::Encoded::post($path, serde_json::json!(self))
            }
        }
    };
}

pub(crate) use post;

/// A request whose options select the response `T` in place of the usual one.
pub struct Returning<R, T>(R, PhantomData<fn() -> T>);

impl<R, T> Returning<R, T> {
    pub(crate) fn new(request: R) -> Returning<R, T> {
        Returning(request, PhantomData)
    }
}

impl<R: Request, T: DeserializeOwned> Request for Returning<R, T> {
    type Class = R::Class;
    type Response = T;

    fn encode(&self) -> Encoded {
        self.0.encode()
    }

    fn decode<U: DeserializeOwned>(body: &[u8]) -> serde_json::Result<U> {
        R::decode(body)
    }
}

impl Request for CommandSpec {
    type Class = Write;
    type Response = CommandStatus;

    fn encode(&self) -> Encoded {
        Encoded::create(command::PATH, self)
    }

    fn decode<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
        status_of(body)
    }
}

/// A query that the web page has built, and that `ctl` passes on unread. The response is the whole object.
pub struct PageQuery {
    /// The path with its parameters.
    pub path: &'static str,
    /// The object with the `spec`.
    pub body: Value,
}

impl Request for PageQuery {
    type Class = Query;
    type Response = Value;

    fn encode(&self) -> Encoded {
        Encoded::post(self.path, self.body.clone())
    }
}

/// The body of the request that deletes a stored object, if it has this version. It is Kubernetes' `DeleteOptions`.
pub fn delete_options(version: Option<&str>, is_dry_run: bool) -> Value {
    let mut options = json!({"kind": "DeleteOptions", "apiVersion": "v1"});
    if let Some(version) = version {
        options["preconditions"] = json!({"resourceVersion": version});
    }
    if is_dry_run {
        options["dryRun"] = json!(["All"]);
    }
    options
}
