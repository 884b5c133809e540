//! Makes SIGINT, SIGTERM and SIGHUP end every command. Normally the command's future is dropped, which runs its cleanup. A
//! watchdog thread exits the process by force if the command is blocked, for example in a write to a full pipe.

use std::io;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::errors::{Exit, Failure, Result};
use crate::term::raw;

/// Time for the command to restore the terminal and remove its temporary files.
const GRACE: Duration = Duration::from_secs(2);

static COMMAND_HANDLES_SIGNALS: AtomicBool = AtomicBool::new(false);
static IS_PROMPTING: AtomicBool = AtomicBool::new(false);

/// Stops this module from reacting to signals, for a command that handles the signals itself.
pub(crate) fn leave_to_command() {
    COMMAND_HANDLES_SIGNALS.store(true, Ordering::Relaxed);
}

/// Runs a blocking prompt. While it runs, a signal ends the program without the grace period.
pub(crate) fn during_prompt<T>(ask: impl FnOnce() -> T) -> T {
    IS_PROMPTING.store(true, Ordering::Relaxed);
    let answer = ask();
    IS_PROMPTING.store(false, Ordering::Relaxed);
    answer
}

/// Runs a command until it ends or a signal ends it.
pub(crate) async fn interruptible(command: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    let mut signals = Signals::listen()
        .map_err(|error| Failure::new(Exit::Generic, "cannot listen for signals").cause(error.to_string()))?;
    // A failure to create the thread is ignored, because `stratavore kill` must still work when the process table is full.
    std::thread::Builder::new().name("signals".into()).spawn(run_watchdog).ok();
    tokio::select! {
        result = command => result,
        code = signals.next() => Ok(code.into()),
    }
}

/// Waits for a signal, gives the command time to end by itself, and then exits the process.
fn run_watchdog() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let code = runtime.block_on(async { io::Result::Ok(Signals::listen()?.next().await) })?;
    if !IS_PROMPTING.load(Ordering::Relaxed) {
        std::thread::sleep(GRACE);
    }
    raw::restore_line_mode();
    std::process::exit(code.into())
}

/// The listeners for SIGINT, SIGTERM and SIGHUP, in that order.
struct Signals([Signal; 3]);

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    /// Waits for a signal that the command does not handle itself, and returns the exit code that a shell would report for it.
    async fn next(&mut self) -> u8 {
        let [interrupt, terminate, hangup] = &mut self.0;
        loop {
            let signal_number = tokio::select! {
                _ = interrupt.recv() => 2,
                _ = terminate.recv() => 15,
                _ = hangup.recv() => 1,
            };
            if !COMMAND_HANDLES_SIGNALS.load(Ordering::Relaxed) {
                return 128 + signal_number;
            }
        }
    }
}
