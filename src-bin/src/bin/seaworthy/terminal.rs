//! The user's terminal, while a program of `service exec --tty` controls it.

use cli::context::Terminal;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, stdin};

/// Restores these settings when it is dropped.
struct Restore(Termios);

impl Drop for Restore {
    fn drop(&mut self) {
        tcsetattr(stdin(), OptionalActions::Now, &self.0).ok(); // The terminal may be gone.
    }
}

/// Makes the terminal pass each key on as it is, also ^C.
pub(crate) fn raw() -> io::Result<Terminal> {
    let mut settings = tcgetattr(stdin())?;
    let restore = Box::new(Restore(settings.clone()));
    settings.make_raw();
    tcsetattr(stdin(), OptionalActions::Now, &settings)?;
    Ok(Terminal { size, restore })
}

fn size() -> Option<(u16, u16)> {
    let size = tcgetwinsize(stdin()).ok()?;
    Some((size.ws_row, size.ws_col))
}
