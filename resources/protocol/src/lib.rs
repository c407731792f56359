//! The admin API below `/cluster/`, as nodes and `appliance ctl` share it: paths, headers and JSON bodies.
//! [`queries`] has responses below `/apis/appliance/`.
//!
//! Both sides can have different versions. In a response, a missing field has a default, and an unknown field or enum
//! value is no error. A node refuses a request with an unknown field, so a client omits a new field unless it is set.
//! Times are text in the format of RFC 3339.

pub mod ca;
pub mod credentials;
pub mod header;
pub mod kubeconfig;
pub mod members;
mod open_enum;
pub mod path;
pub mod queries;
pub mod snapshot;
pub mod status;
pub mod transaction;

pub use open_enum::OpenEnum;
