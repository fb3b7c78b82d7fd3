//! Reads lines from standard input. A single line is read on the calling thread, and a stream of lines on a new thread.

use std::io::{self, BufRead, BufReader};
use std::thread;

use tokio::sync::mpsc;

const BUFFER_BYTES: usize = 512 * 1024;

/// Blocks until a line arrives on standard input. Returns an empty string at the end of the input.
pub(crate) fn read_stdin_line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line)
}

/// Returns a channel of the lines on standard input, without their `\n`. Each message has up to `max_lines` lines that
/// were available at once. The reader thread may block until the program exits.
pub(crate) fn stdin_line_batches(max_lines: usize) -> io::Result<mpsc::Receiver<io::Result<Vec<Vec<u8>>>>> {
    let (sender, batches) = mpsc::channel(1);
    spawn_reader(max_lines, move |batch| sender.blocking_send(batch).is_ok())?;
    Ok(batches)
}

/// Calls `on_line` on a new thread for each line on standard input, until the input ends or fails.
pub(crate) fn for_each_stdin_line(on_line: impl Fn(&str) + Send + 'static) -> io::Result<()> {
    spawn_reader(1, move |batch| {
        let Ok(lines) = batch else { return false };
        for line in lines {
            on_line(&String::from_utf8_lossy(&line));
        }
        true
    })
}

/// Starts a thread that passes batches of lines to `deliver`, until the input ends or `deliver` returns false.
fn spawn_reader(
    max_lines: usize,
    deliver: impl Fn(io::Result<Vec<Vec<u8>>>) -> bool + Send + 'static,
) -> io::Result<()> {
    let read = move || {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, io::stdin().lock());
        while let Some(batch) = read_batch(&mut input, max_lines).transpose() {
            if !deliver(batch) {
                return;
            }
        }
    };
    thread::Builder::new().name("stdin".to_owned()).spawn(read).map(drop)
}

/// Waits for one line, and adds the lines that are already buffered. Returns `None` at the end of the input.
fn read_batch(input: &mut BufReader<impl io::Read>, max_lines: usize) -> io::Result<Option<Vec<Vec<u8>>>> {
    let mut lines = Vec::new();
    while lines.is_empty() || (lines.len() < max_lines && input.buffer().contains(&b'\n')) {
        let mut line = Vec::new();
        if input.read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        line.pop_if(|last| *last == b'\n');
        lines.push(line);
    }
    Ok(Some(lines))
}
