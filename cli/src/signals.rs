//! Ends the running CLI command on SIGINT, SIGTERM or SIGHUP. Normally the command's future is dropped, which runs its cleanup.
//! A watchdog thread exits the process by force if the command is blocked, for example in a write to a full pipe.

use std::io;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::errors::{Exit, Failure, Result};
use crate::term::raw;

/// How long the watchdog waits after a signal, so that the command can restore the terminal and remove its temporary files.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

static COMMAND_HANDLES_SIGNALS: AtomicBool = AtomicBool::new(false);
static IS_PROMPTING: AtomicBool = AtomicBool::new(false);

/// Stops this module from reacting to signals, for a command that handles the signals itself.
pub(crate) fn disable_default_handling() {
    COMMAND_HANDLES_SIGNALS.store(true, Ordering::Relaxed);
}

/// Runs a blocking prompt. The command cannot react to a signal while the prompt blocks it, so the watchdog then ends the
/// program without the grace period.
pub(crate) fn run_prompt<T>(prompt: impl FnOnce() -> T) -> T {
    IS_PROMPTING.store(true, Ordering::Relaxed);
    let answer = prompt();
    IS_PROMPTING.store(false, Ordering::Relaxed);
    answer
}

/// Runs a command until it ends or a signal ends it.
pub(crate) async fn run_interruptibly(command: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    let mut signals = Signals::listen()
        .map_err(|error| Failure::new(Exit::Generic, "cannot listen for signals").cause(error.to_string()))?;
    // If the thread cannot be created, the command runs without a watchdog. That happens when runaway programs have filled the
    // process table, and the CLI must still work then so that the user can stop them with `stratavore kill`.
    std::thread::Builder::new().name("signals".into()).spawn(run_watchdog).ok();
    tokio::select! {
        result = command => result,
        code = signals.wait_for_exit_code() => Ok(code.into()),
    }
}

/// Waits for a signal, gives the command time to end by itself, and then exits the process.
fn run_watchdog() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let code = runtime.block_on(async { io::Result::Ok(Signals::listen()?.wait_for_exit_code().await) })?;
    if !IS_PROMPTING.load(Ordering::Relaxed) {
        std::thread::sleep(GRACE_PERIOD);
    }
    raw::restore_termios();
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

    /// Waits for a signal, and returns the exit code that a shell would report for it. Signals are ignored once the command has
    /// taken over their handling.
    async fn wait_for_exit_code(&mut self) -> u8 {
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
