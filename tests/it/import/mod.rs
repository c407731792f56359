//! `import` against the real firewalls. The same packets must pass before the import, and after the printed steps.

mod comments;
mod generate;
mod options;
mod probes;
mod router;
mod switches;
