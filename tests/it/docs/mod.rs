//! Tests of the manual that need real hosts. `tests/source/docs` has the others.
//!
//! `examples` runs the commands of the pages, `json_page` runs each command with `--json`, `limits` exceeds each documented limit, and
//! `demo` runs `make demo`.

mod demo;
mod examples;
mod json_page;
mod limits;
mod machine;
