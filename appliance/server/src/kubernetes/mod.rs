//! What clients of Kubernetes expect besides our resources: [`discovery`], [`openapi`], [`reviews`], and the nodes and namespaces of [`core_v1`].

pub mod core_v1;
pub mod discovery;
pub mod document;
pub mod openapi;
pub mod reviews;
