//! What clients of Kubernetes expect besides our resources: [`discovery`], [`openapi`], [`reviews`], and the nodes and namespaces of [`core_v1`].

pub(crate) mod core_v1;
pub(crate) mod discovery;
pub(crate) mod document;
pub(crate) mod openapi;
pub(crate) mod reviews;
