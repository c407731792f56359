//! Sets up the log of `ctl` on standard error. `--log-level` takes the names of calicoctl's levels.

use tracing_subscriber::filter::LevelFilter;

/// calicoctl's levels.
const LEVELS: [&str; 6] = ["panic", "fatal", "error", "warn", "info", "debug"];

/// Whether calicoctl has this log level.
pub(crate) fn is_level(text: &str) -> bool {
    LEVELS.contains(&text)
}

/// Starts logging at one of calicoctl's levels. The default, `panic`, logs nothing.
pub(crate) fn start(level: &str) -> Result<(), String> {
    if !is_level(level) {
        return Err(format!("unknown log level: {level}, expected one of: {}", LEVELS.join(", ")));
    }
    // Nothing is logged at the levels `panic` and `fatal`.
    let Ok(filter) = level.parse::<LevelFilter>() else { return Ok(()) };
    // Fails if the process has a logger already, which then logs for this command too.
    tracing_subscriber::fmt().with_max_level(filter).with_writer(std::io::stderr).try_init().ok();
    Ok(())
}
