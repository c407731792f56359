//! Tests of the source tree. They start no node and need no root.

mod failures;
mod imports;
mod tidy;
