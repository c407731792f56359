//! Forwards the log output of raft-rs, which uses `slog`, to `tracing`, which the rest of the program uses.

use std::fmt::{Arguments, Write};

use slog::{Drain, KV, Level, Logger, Never, OwnedKVList, Record, Serializer, o};

/// A logger for raft. Raft logs every vote and message as `Info`, which becomes `debug` here.
pub(crate) fn logger() -> Logger {
    Logger::root(ToTracing, o!())
}

struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, context: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", line(record, context)),
            Level::Warning => tracing::warn!(target: "raft", "{}", line(record, context)),
            Level::Info => tracing::debug!(target: "raft", "{}", line(record, context)),
            Level::Debug | Level::Trace => tracing::trace!(target: "raft", "{}", line(record, context)),
        }
        Ok(())
    }
}

/// Formats a record as its message, followed by `key=value` pairs.
fn line(record: &Record<'_>, context: &OwnedKVList) -> String {
    let mut line = Line(record.msg().to_string());
    // Writing to a string cannot fail. A value that cannot be formatted is omitted.
    let _ = record.kv().serialize(record, &mut line);
    let _ = context.serialize(record, &mut line);
    line.0
}

struct Line(String);

impl Serializer for Line {
    fn emit_arguments(&mut self, key: slog::Key, value: &Arguments<'_>) -> slog::Result {
        write!(self.0, " {key}={value}").map_err(slog::Error::from)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<String>>>);

    impl Drain for Lines {
        type Ok = ();
        type Err = Never;

        fn log(&self, record: &Record<'_>, context: &OwnedKVList) -> Result<(), Never> {
            self.0.lock().unwrap().push(line(record, context));
            Ok(())
        }
    }

    #[test]
    fn record_becomes_one_line_with_its_values() {
        let lines = Lines::default();
        let logger = Logger::root(lines.clone(), o!("raft_id" => 7));

        slog::info!(logger, "elected"; "term" => 3);

        assert_eq!(*lines.0.lock().unwrap(), ["elected term=3 raft_id=7"]);
    }
}
