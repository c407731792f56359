//! Tests of the manual that need no node.
//!
//! `reference` compares the generated pages with the schema and the command line. `links` follows the links, and `marks` checks the
//! comments that say what may vary in an example.

mod ctl_page;
mod kind_page;
mod limits_page;
mod links;
mod marks;
mod reference;
mod stages_page;
