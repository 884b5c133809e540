//! `stratavore`, the command line of a Stratavore cluster.
//!
//! `main` parses the arguments, runs one command on a single-threaded runtime, and turns a failure into an exit code and three
//! lines on stderr (`error:`, `cause:`, `next:`). A command that needs no cluster reads no saved login and opens no connection.

mod app;
mod args;
mod check;
mod client;
mod cmd;
mod complete;
mod context;
mod errors;
mod keys;
mod line;
#[cfg(target_os = "linux")]
mod local;
mod manual;
mod program;
mod read;
mod readable;
mod session;
mod signals;
mod term;
mod token;
mod view;

use std::ffi::OsString;
use std::process::ExitCode;

use stratavore_cli::filter;

use crate::app::App;
use crate::errors::{Exit, Failure};

fn main() -> ExitCode {
    // If the shell has called this program for completions, this prints them and exits.
    clap_complete::CompleteEnv::with_factory(line::for_completion).complete();
    // These are the process's arguments, with `~` expanded in the paths of our own options.
    let arguments = stratavore_settings::tilde::arguments();
    // Commands that messages suggest repeat the program's path and the cluster options as the user typed them.
    program::record_invocation(&arguments);
    let invocation = match line::parse(arguments.clone()) {
        Ok(invocation) => invocation,
        Err(error) => return report_parse_error(&error, &arguments),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return report_failure(&Failure::new(Exit::Generic, "cannot start").cause(error.to_string()));
        }
    };
    let app = App::new(invocation.globals);
    let result = runtime.block_on(signals::interruptible(cmd::run(&app, invocation.action)));
    // Do not wait for a thread that is still blocked on reading stdin.
    runtime.shutdown_background();
    match result {
        Ok(code) => code,
        Err(failure) => report_failure(&failure),
    }
}

fn report_failure(failure: &Failure) -> ExitCode {
    failure.print();
    failure.exit().into()
}

/// Handles an error from clap. clap also reports `--help` and `--version` as errors; those are printed as they are.
fn report_parse_error(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    match line::usage::failure(error, arguments) {
        Some(failure) => report_failure(&failure),
        None => {
            // A print error is ignored, because it means that the reader has gone away.
            error.print().ok();
            if error.use_stderr() { Exit::Usage.into() } else { ExitCode::SUCCESS }
        }
    }
}
