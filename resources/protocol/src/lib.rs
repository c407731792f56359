//! What nodes and `appliance ctl` must agree on.

pub mod kubeconfig;
