//! Receives the signals that ask a program to stop, for a program that must clean up first or pass them to a child.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::terminal::is_stdin_terminal;

/// Receives SIGINT, SIGTERM, SIGQUIT and SIGHUP. A signal that arrives before `recv` is called is kept.
pub(crate) struct StopSignals(Vec<(Signal, unix::Signal)>);

#[derive(Clone, Copy)]
pub(crate) struct StopSignal(pub(super) Signal);

impl StopSignals {
    /// Keeps these signals from ending the process, for the rest of its life. Call this within a runtime.
    pub fn listen() -> io::Result<Self> {
        let mut signals = vec![Signal::INT, Signal::TERM, Signal::QUIT];
        // A handler would undo the effect of `nohup`.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        if !is_ignored(&status, Signal::HUP) {
            signals.push(Signal::HUP);
        }
        let mut streams = Vec::new();
        for signal in signals {
            streams.push((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        }
        Ok(Self(streams))
    }

    pub async fn recv(&mut self) -> StopSignal {
        poll_fn(|cx| {
            for (signal, stream) in &mut self.0 {
                if stream.poll_recv(cx).is_ready() {
                    return Poll::Ready(StopSignal(*signal));
                }
            }
            Poll::Pending
        })
        .await
    }
}

impl StopSignal {
    /// Returns the exit code that a shell reports for a process that this signal has ended.
    pub fn exit_code(self) -> u8 {
        signal_exit_code(self.0.as_raw())
    }

    /// Returns whether the signal probably comes from a key such as Ctrl-C. The terminal has then sent it to every
    /// process of this process group. tokio does not report the sender of a signal.
    pub fn is_from_keyboard(self) -> bool {
        let has_key = [Signal::INT, Signal::QUIT].contains(&self.0);
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        has_key && is_stdin_terminal() && is_in_foreground(&stat)
    }
}

/// Returns the exit code that a shell reports for a process that the signal with this number has ended.
pub(super) fn signal_exit_code(number: i32) -> u8 {
    u8::try_from(128 + number).unwrap_or(u8::MAX)
}

/// Returns whether a process ignores `signal`, given the text of its `/proc/<pid>/status`.
fn is_ignored(status: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0);
    let bit = 1_u64 << (signal.as_raw() - 1);
    mask & bit != 0
}

/// Returns whether a process is in the foreground of its terminal, given the text of its `/proc/<pid>/stat`.
fn is_in_foreground(stat: &str) -> bool {
    // The name is in parentheses and may contain any character.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
    let [_state, _parent, group, _session, _terminal, foreground_group, ..] = fields[..] else { return false };
    group == foreground_group
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_which_signals_a_process_ignores() {
        let under_nohup = "SigBlk:\t0000000000000002\nSigIgn:\t0000000000001001\n";
        assert!(is_ignored(under_nohup, Signal::HUP));
        assert!(!is_ignored(under_nohup, Signal::INT));
        assert!(!is_ignored("", Signal::HUP));
    }

    #[test]
    fn reads_whether_a_process_is_in_the_foreground() {
        assert!(is_in_foreground("17 (a) b) S 9 17 9 34816 17 4194304"));
        assert!(!is_in_foreground("17 (a) b) S 9 17 9 34816 9 4194304"));
        assert!(!is_in_foreground(""));
    }
}
