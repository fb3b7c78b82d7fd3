//! Switches the terminal to a full-screen mode in which single keys are read at once, and restores it.

use std::io::{self, Stdout, Write};
use std::sync::{Arc, MutexGuard};
use std::{panic, thread};

use ratatui::termion::event::Key;
use ratatui::termion::input::TermRead;
use ratatui::termion::raw::{IntoRawMode, RawTerminal};
use ratatui::termion::screen::{ToAlternateScreen, ToMainScreen};
use ratatui::termion::{clear, cursor, style};
use tokio::sync::mpsc;

use super::limits::MAX_LAB_QUEUED_INPUTS;
use crate::base::sync::Mutex;

/// The terminal in raw mode, or `None` once it has been restored.
#[derive(Clone)]
struct SharedTerminal(Arc<Mutex<Option<RawTerminal<Stdout>>>>);

impl SharedTerminal {
    fn lock(&self) -> MutexGuard<'_, Option<RawTerminal<Stdout>>> {
        self.0.lock()
    }

    fn restore(&self) {
        if let Some(mut terminal) = self.lock().take() {
            // Writing fails if the terminal has been closed. Dropping it ends the raw mode.
            let _ = write!(terminal, "{}{ToMainScreen}{}", style::Reset, cursor::Show).and_then(|()| terminal.flush());
        }
    }
}

/// A guard that keeps the terminal in full-screen mode until it is dropped, or until any thread panics.
pub(crate) struct FullScreen(SharedTerminal);

impl FullScreen {
    pub fn enter() -> io::Result<Self> {
        let mut raw = io::stdout().into_raw_mode()?;
        write!(raw, "{ToAlternateScreen}{}", clear::All)?;
        let terminal = SharedTerminal(Arc::new(Mutex::new(Some(raw))));
        // A message on the alternate screen would disappear, so the terminal is restored before a panic is printed.
        let hooked = terminal.clone();
        let print_panic = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            hooked.restore();
            print_panic(info);
        }));
        Ok(Self(terminal))
    }

    pub fn writer(&self) -> ScreenWriter {
        ScreenWriter { terminal: self.0.clone(), buffer: Vec::new() }
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        self.0.restore();
    }
}

/// Writes whole frames to the screen from any thread, and discards them once the terminal is restored or closed.
pub(crate) struct ScreenWriter {
    terminal: SharedTerminal,
    buffer: Vec<u8>,
}

impl Write for ScreenWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(terminal) = self.terminal.lock().as_mut() {
            // ratatui would print this error to the same closed terminal, and panic.
            let _ = terminal.write_all(&self.buffer).and_then(|()| terminal.flush());
        }
        self.buffer.clear();
        Ok(())
    }
}

/// Returns a channel of the pressed keys, which closes when the input ends. Its thread may block until the exit.
pub(crate) fn read_keys() -> io::Result<mpsc::Receiver<Key>> {
    let (sender, keys) = mpsc::channel(MAX_LAB_QUEUED_INPUTS);
    let read = move || io::stdin().keys().map_while(Result::ok).try_for_each(|key| sender.blocking_send(key));
    thread::Builder::new().name("keys".to_owned()).spawn(read)?;
    Ok(keys)
}
