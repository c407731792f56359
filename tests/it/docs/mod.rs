//! Tests of the manual that need real hosts. `tests/source/docs` has the others.
//!
//! `examples` runs the commands of the pages, `limits` exceeds each documented limit, and `demo` runs `make demo`.

mod demo;
mod examples;
mod limits;
mod machine;
