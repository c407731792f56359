//! Tests of the source tree and of the manual. They start no node and need no root.

mod advice;
mod breaks;
mod docs;
mod failures;
mod imports;
mod json_fields;
mod requests;
mod tidy;
mod units;
