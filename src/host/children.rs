//! Starts and controls child processes, which are usually other nodes of the cluster.
//!
//! A child must not outlive its parent, so dropping its handle kills it. A parent that is killed runs no destructors,
//! so a child that knows its parent's pid also asks the kernel to kill it when the parent dies ([`die_with_parent`]).

use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::signals::{StopSignal, signal_exit_code};

/// A running child process.
pub(crate) struct Child(tokio::process::Child);

impl Child {
    /// Starts another instance of this program as a child and appends the child's output to `log`. The child gets its
    /// own process group, so that Ctrl-C reaches only the parent.
    ///
    /// The kernel sends the parent-death signal when the spawning *thread* exits. Call this only from a thread that
    /// lives as long as the program, such as inside `block_on` on the main thread.
    pub fn start(arguments: &[String], log: &Path) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(arguments).stdin(Stdio::piped());
        Self::spawn(command, log)
    }

    /// Runs a shell command as a child process. The child keeps running if this process is killed.
    pub fn shell(line: &str, log: &Path) -> io::Result<Self> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).stdin(Stdio::null());
        Self::spawn(command, log)
    }

    /// Runs a program with the standard streams and the process group of this process, so that it can use the terminal.
    /// `variables` changes its environment, where `None` removes a variable. It survives if this process is killed.
    pub fn attached(program: &str, arguments: &[String], variables: &[(&str, Option<&str>)]) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.args(arguments).kill_on_drop(true);
        for (name, value) in variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        Ok(Self(command.spawn()?))
    }

    fn spawn(mut command: Command, log: &Path) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        command.process_group(0).kill_on_drop(true);
        command.stdout(log.try_clone()?).stderr(log);
        Ok(Self(command.spawn()?))
    }

    /// Sends SIGKILL and waits for the child to exit.
    pub async fn kill(&mut self) -> io::Result<()> {
        self.0.kill().await
    }

    /// Sends SIGTERM and waits for the child to exit.
    pub async fn stop(&mut self) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        self.0.wait().await.map(drop)
    }

    /// Waits for the child to exit, and returns the exit code that a shell would report.
    pub async fn wait(&mut self) -> io::Result<u8> {
        let status = self.0.wait().await?;
        Ok(match status.signal() {
            Some(number) => signal_exit_code(number),
            None => status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX),
        })
    }

    /// Sends the child a signal that this process has received.
    pub fn forward(&self, signal: StopSignal) -> io::Result<()> {
        self.signal(signal.0)
    }

    /// Suspends the child with SIGSTOP until it is resumed. Its sockets stay open.
    pub fn pause(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    pub fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Writes a line to the standard input of a child that [`Self::start`] has started.
    pub async fn write_line(&mut self, line: &str) -> io::Result<()> {
        let input = self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(format!("{line}\n").as_bytes()).await
    }

    /// Sends a signal to the child, unless it has exited.
    fn signal(&self, signal: Signal) -> io::Result<()> {
        match self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            Some(id) => Ok(kill_process(id, signal)?),
            None => Ok(()),
        }
    }

    /// Returns the exit status, or `None` if the child is still running.
    pub fn try_wait(&mut self) -> io::Result<Option<ChildExit>> {
        let to_exit = |status: ExitStatus| ChildExit { success: status.success(), description: status.to_string() };
        Ok(self.0.try_wait()?.map(to_exit))
    }

    /// Returns the process id, or `None` once the child has been reaped.
    pub fn id(&self) -> Option<u32> {
        self.0.id()
    }
}

/// The exit status of a child process.
pub(crate) struct ChildExit {
    /// Whether the child exited successfully.
    pub success: bool,
    pub description: String,
}

/// Asks the kernel to kill this process when its parent dies. Fails if the current parent's pid is not `parent`.
pub(crate) fn die_with_parent(parent: u32) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // If the parent died before the call above, no signal will come. Detect that by the changed parent pid.
    if getppid().map(Pid::as_raw_pid) == i32::try_from(parent).ok() {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::NotFound, format!("process {parent} is not the parent of this process")))
    }
}
