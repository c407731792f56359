//! Finds the parts of the kernel that receive packets, but that the socket tables do not show or explain: tunnels, IPsec and IPVS.
//!
//! None of this needs more than `CAP_NET_ADMIN`. A kernel can lack any of the three, so each is read separately.

pub mod ipsec;
pub mod ipvs;
pub mod tunnels;
