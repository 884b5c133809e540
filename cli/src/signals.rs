//! Ctrl-C, TERM and HUP end every command: gracefully when it is waiting in the runtime, by force when it is blocked, as in a write that
//! has no reader.

use std::io;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::errors::{Exit, Failure, Result};
use crate::term::raw;

/// Time for the command to restore the terminal and remove its temporary files.
const GRACE: Duration = Duration::from_secs(2);

static LEFT_TO_COMMAND: AtomicBool = AtomicBool::new(false);
static ASKING: AtomicBool = AtomicBool::new(false);

/// From now on the command handles the signals itself.
pub(crate) fn leave_to_command() {
    LEFT_TO_COMMAND.store(true, Ordering::Relaxed);
}

/// During a prompt, a signal ends the program immediately.
pub(crate) fn asking<T>(ask: impl FnOnce() -> T) -> T {
    ASKING.store(true, Ordering::Relaxed);
    let answer = ask();
    ASKING.store(false, Ordering::Relaxed);
    answer
}

/// Runs a command until it ends or a signal ends it.
pub(crate) async fn interruptible(command: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    let mut signals = Signals::listen()
        .map_err(|error| Failure::new(Exit::Generic, "cannot listen for signals").cause(error.to_string()))?;
    // With a full process table `kill` must still work.
    std::thread::Builder::new().name("signals".into()).spawn(watch).ok();
    tokio::select! {
        result = command => result,
        code = signals.next() => Ok(code.into()),
    }
}

fn watch() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let code = runtime.block_on(async { io::Result::Ok(Signals::listen()?.next().await) })?;
    if !ASKING.load(Ordering::Relaxed) {
        std::thread::sleep(GRACE);
    }
    raw::restore_line_mode();
    std::process::exit(code.into())
}

struct Signals([Signal; 3]);

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    /// The exit code that a shell would report for it.
    async fn next(&mut self) -> u8 {
        let [interrupt, terminate, hangup] = &mut self.0;
        loop {
            let number = tokio::select! {
                _ = interrupt.recv() => 2,
                _ = terminate.recv() => 15,
                _ = hangup.recv() => 1,
            };
            if !LEFT_TO_COMMAND.load(Ordering::Relaxed) {
                return 128 + number;
            }
        }
    }
}
