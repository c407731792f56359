//! `status --watch`: runs a view again and again until the user ends the command. A terminal is redrawn in place, as with watch(1).

use std::time::{Duration, Instant};

use time::OffsetDateTime;

use crate::environment::{Environment, terminal};
use crate::exit::{CommandError, ExitStatus};
use crate::views::screen::Tone;

const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The pause is at least this many times as long as the last round, so that a forgotten watch of a large fleet keeps no processor busy.
const PAUSE_PER_WORK: u32 = 4;

/// The lines below the view: an empty one, the time, and the one with the cursor.
const FOOTER_ROWS: usize = 3;

/// Calls `view` in a loop. An error before the first success ends the watch. A later error is shown in place of the view, because the node
/// may only be restarting.
pub(super) async fn run(
    env: &mut Environment,
    mut view: impl AsyncFnMut(&mut Environment) -> Result<ExitStatus, CommandError>,
) -> Result<ExitStatus, CommandError> {
    let mut is_first = true;

    while !env.console.is_closed() {
        // The user can resize the window between two rounds.
        let rows = terminal::rows().filter(|_| !env.console.screen().is_plain);
        if rows.is_some() {
            env.console.screens = terminal::screens(None);
            env.console.begin_frame();
        }

        env.now = OffsetDateTime::now_utc();
        let started = Instant::now();
        match view(env).await {
            Err(error) if is_first => {
                env.console.take_frame();
                return Err(error);
            }
            Err(error) => env.console.report(&error),
            Ok(_) => is_first = false,
        }

        match rows {
            Some(rows) => draw(env, rows),
            None if env.console.is_json() => env.console.flush_json(),
            None => env.console.out("\n"),
        }
        tokio::time::sleep(PAUSE_MIN.max(started.elapsed() * PAUSE_PER_WORK)).await;
    }
    Ok(ExitStatus::Success)
}

/// Draws the collected frame, cut to the height of the window. The time in the last line lets the user notice a stale picture.
fn draw(env: &mut Environment, rows: usize) {
    let frame = env.console.take_frame();
    let room = rows.saturating_sub(FOOTER_ROWS);

    let (hour, minute, second) = env.now.to_hms();
    let mut footer = format!("{hour:02}:{minute:02}:{second:02} UTC. Ctrl-C ends the watch.");
    if frame.lines().count() > room {
        footer += " The window is too small for all lines.";
    }

    let footer = env.console.screens.err.paint(&footer, Tone::Faint);
    env.console.redraw(frame.lines().take(room).chain(["", &footer]));
}
