//! `stratavore`: the command line of a Stratavore cluster.
//!
//! `main` parses, runs one command on a single-threaded runtime, and turns its failure into three lines on stderr and an exit code.
//! Everything is lazy: a command that needs no cluster reads no context and opens no connection.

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
    clap_complete::CompleteEnv::with_factory(line::for_completion).complete();
    let line = stratavore_settings::tilde::arguments();
    program::set(&line);
    let invocation = match line::parse(line.clone()) {
        Ok(invocation) => invocation,
        Err(error) => return refused(&error, &line),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&Failure::new(Exit::Generic, "cannot start").cause(error.to_string())),
    };
    let app = App::new(invocation.globals);
    let result = runtime.block_on(signals::interruptible(cmd::run(&app, invocation.action)));
    // A thread that still reads stdin must not hold up the end.
    runtime.shutdown_background();
    match result {
        Ok(code) => code,
        Err(failure) => failed(&failure),
    }
}

fn failed(failure: &Failure) -> ExitCode {
    failure.print();
    failure.exit().into()
}

/// Help and version are answers; everything else clap says is a wrong command line.
fn refused(error: &clap::Error, line: &[OsString]) -> ExitCode {
    match line::usage::failure(error, line) {
        Some(failure) => failed(&failure),
        None => {
            // If the reader of the help is gone, there is nowhere to report that.
            error.print().ok();
            if error.use_stderr() { Exit::Usage.into() } else { ExitCode::SUCCESS }
        }
    }
}
