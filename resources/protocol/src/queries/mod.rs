//! The queries below `/apis/appliance/`. Each module declares the request, the flags and the response of its kinds.
//!
//! A client creates an object whose `spec` is the request. The node stores nothing, and returns the object with the response as its
//! `status`. A node refuses the fields that it does not know, so a request omits a field that the last release lacks, if it has its default
//! value.

pub mod exposure;
pub mod identity;
pub mod impact;
pub mod login_check;
pub mod plan;
pub mod rule_usage;
pub mod test_run;
pub mod trace;
pub mod traffic;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::request::{Encoded, Query, Request, status_of};

/// The `spec` of a kind that can only be created.
pub trait QueryKind: Serialize + DeserializeOwned {
    /// The name of the kind.
    const KIND: &str;
    /// The last segment of the path.
    const PLURAL: &str;
    /// The path without parameters.
    const PATH: &str;
    /// The usual response. A [`Returning`](crate::request::Returning) selects another one.
    type Status: DeserializeOwned;

    /// The path with the flags of this request.
    fn path(&self) -> String {
        Self::PATH.to_owned()
    }

    /// Takes the flags from the part of a URL after the `?`.
    fn read_flags(&mut self, _parameters: &str) {}
}

impl<Q: QueryKind> Request for Q {
    type Class = Query;
    type Response = Q::Status;

    fn encode(&self) -> Encoded {
        Encoded::create(self.path(), self)
    }

    fn decode<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
        status_of(body)
    }
}

/// Declares a query: `query!(kind, plural, request => status)`. If the request has a field `flags`, the type of that field follows.
macro_rules! query {
    ($kind:literal, $plural:literal, $request:ty => $status:ty $(, $flags:ty)?) => {
        impl crate::queries::QueryKind for $request {
            const KIND: &str = $kind;
            const PLURAL: &str = $plural;
            const PATH: &str = concat!("/apis/appliance/v1/", $plural);
            type Status = $status;

            $(
                fn path(&self) -> String {
                    self.flags.append_to(Self::PATH)
                }

                fn read_flags(&mut self, parameters: &str) {
                    self.flags = <$flags>::parse(parameters);
                }
            )?
        }
    };
}

use query;
