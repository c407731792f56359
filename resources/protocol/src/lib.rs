//! What nodes and `appliance ctl` exchange: paths, headers and JSON bodies. Each request and each response has one type for both sides.
//!
//! [`request`] explains how a request is declared. [`command`], [`transaction`], [`trial`] and [`queries`] are below `/apis/appliance/`.
//! The other modules are the admin API below `/cluster/`. Some responses contain results of the evaluator, and a Command is declared with
//! its schema in `appliance-resources`. `tests/source/json_fields/fields.txt` lists all fields, so that none changes by accident.
//!
//! Both sides can have different versions. In a response, a field that some release lacks has a default, and an unknown field or enum
//! value is no error. A node refuses a request with an unknown field, so a client omits a new field unless it is set.
//! Times are text in the format of RFC 3339.

pub mod admin_plan;
pub mod ca;
pub mod credentials;
pub mod enforcement;
pub mod flags;
pub mod header;
pub mod kubeconfig;
pub mod members;
mod open_enum;
pub mod path;
pub mod problem;
pub mod queries;
pub mod request;
pub mod snapshot;
pub mod status;
pub mod transaction;
pub mod trial;
pub mod version;

pub use appliance_resources::command;
pub use open_enum::OpenEnum;
