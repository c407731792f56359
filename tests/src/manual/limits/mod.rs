//! The limits that users meet. One [`table`] gives the reference page, and the inputs just past each limit.

pub mod constants;
pub mod table;
