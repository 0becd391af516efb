//! Shows a changing page of text on the whole terminal.
//!
//! Pages and keys come from threads of their own, so `q` also works while the master does not answer.

use crate::error::CliError;
use crate::signals::StopSignals;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, BufReader, Read, Write};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Switches to the alternate screen, hides the cursor, and turns line wrapping off.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const CURSOR_HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[2K";
const FOOTER: &str = "\x1b[7m q \x1b[m quit  \x1b[7m j k \x1b[m scroll";
const CTRL_C: u8 = 3;
/// The last bytes of the sequences of arrow keys.
const UP: u8 = b'A';
const DOWN: u8 = b'B';
/// Rows and columns of a terminal that does not tell them.
const SIZE_DEFAULT: (usize, usize) = (24, 80);

/// Shows `page`, and then each of `pages` as it arrives, until the user quits.
pub(super) fn show(mut page: String, pages: impl Iterator<Item = String> + Send + 'static) -> Result<(), CliError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut stop = StopSignals::listen()?;
        let mut resize = signal(SignalKind::window_change())?;
        let mut screen = FullScreen::enter()?;
        let mut pages = in_background(pages);
        let mut keys = in_background(BufReader::new(io::stdin()).bytes().map_while(Result::ok));
        loop {
            screen.draw(&page)?;
            tokio::select! {
                Some(next) = pages.recv() => page = next,
                key = keys.recv() => match key {
                    None | Some(b'q' | CTRL_C) => return Ok(()),
                    Some(b'j' | DOWN) => screen.first_line += 1,
                    Some(b'k' | UP) => screen.first_line = screen.first_line.saturating_sub(1),
                    Some(_) => {}
                },
                _ = resize.recv() => {}
                () = stop.next() => return Err(CliError::interrupted()),
            }
        }
    })
}

/// Runs a blocking iterator on a thread, which ends with the process.
fn in_background<T: Send + 'static>(mut items: impl Iterator<Item = T> + Send + 'static) -> mpsc::Receiver<T> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || items.try_for_each(|item| sender.blocking_send(item)));
    receiver
}

/// Restores the terminal when it is dropped.
struct FullScreen {
    original: Termios,
    first_line: usize,
}

impl FullScreen {
    fn enter() -> io::Result<Self> {
        let screen = Self { original: tcgetattr(io::stdin())?, first_line: 0 };
        let mut modes = screen.original.clone();
        modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG);
        tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;
        send(ENTER)?;
        Ok(screen)
    }

    fn draw(&mut self, page: &str) -> io::Result<()> {
        let size = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_row > 0 && size.ws_col > 0);
        let (rows, columns) = size.map_or(SIZE_DEFAULT, |size| (size.ws_row.into(), size.ws_col.into()));
        let lines: Vec<_> = page.lines().flat_map(|line| wrap(line, columns)).collect();
        let visible = rows - 1;
        self.first_line = self.first_line.min(lines.len().saturating_sub(visible));
        let padded = lines.into_iter().skip(self.first_line).chain(std::iter::repeat(String::new()));
        let body = padded.take(visible).fold(String::new(), |body, line| body + ERASE_LINE + &line + "\n");
        send(&[CURSOR_HOME, &body, ERASE_LINE, FOOTER].concat())
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = send(LEAVE);
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.original);
    }
}

/// The rows of a line: at least one.
fn wrap(line: &str, columns: usize) -> Vec<String> {
    let characters: Vec<_> = line.chars().collect();
    if characters.is_empty() {
        vec![String::new()]
    } else {
        characters.chunks(columns).map(String::from_iter).collect()
    }
}

fn send(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
