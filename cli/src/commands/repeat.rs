//! `--watch` of a view: shows it again and again, until the user ends the command.

use std::time::{Duration, Instant};

use time::OffsetDateTime;

use crate::environment::{Environment, terminal};
use crate::exit::{CommandError, ExitStatus};
use crate::views::screen::Tone;

const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The pause is also this many times as long as the last round, so that a forgotten watch of a large fleet keeps no processor busy.
const PAUSE_PER_WORK: u32 = 4;

/// The lines below the view: an empty one, the time, and the one with the cursor.
const FOOTER_ROWS: usize = 3;

/// Only an error of the first round ends the watch. A later one takes the place of the view, because the node may only be restarting.
pub(super) async fn run(
    env: &mut Environment,
    mut view: impl AsyncFnMut(&mut Environment) -> Result<ExitStatus, CommandError>,
) -> Result<ExitStatus, CommandError> {
    let mut is_first = true;

    while !env.console.is_closed() {
        // The user can resize the window between two rounds.
        let rows = env.console.screen().and(terminal::rows());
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
            None => env.console.out("\n"),
        }
        tokio::time::sleep(PAUSE_MIN.max(started.elapsed() * PAUSE_PER_WORK)).await;
    }
    Ok(ExitStatus::Success)
}

/// The time in the last line shows the user when the picture has become old.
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
