//! What the tables of sockets do not tell about the listeners of this host: its tunnels, IPsec and IPVS.
//!
//! None of this needs more than `CAP_NET_ADMIN`. A kernel can lack each of these interfaces, so each has its own result.

pub mod ipsec;
pub mod ipvs;
pub mod tunnels;
