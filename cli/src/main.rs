//! `stratavore`, the command-line client of a Stratavore cluster.
//!
//! `main` parses the arguments, runs one command on a single-threaded runtime, and turns a failure into an exit code and three
//! lines on stderr: what failed (`error:`), why (`cause:`), and what to do (`next:`). A command that needs no cluster reads no
//! saved credentials and opens no connection.

mod app;
mod args;
mod browser;
mod check;
mod client;
mod cluster_reads;
mod cmd;
mod command_line;
mod complete;
mod context;
mod endpoints;
mod errors;
mod fd_readiness;
mod keys;
#[cfg(target_os = "linux")]
mod local;
mod machines;
mod manual;
mod remedy;
mod session;
mod signals;
mod suggested_commands;
mod term;
mod test_session;
mod token;
mod view;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use stratavore_cli::filter;

use crate::app::App;
use crate::errors::{Exit, Failure};

fn main() -> ExitCode {
    // If the shell has called this program for tab completion, this call prints the candidates and exits.
    clap_complete::CompleteEnv::with_factory(command_line::clap_command_with_completers).complete();
    // These are the process's arguments, with `~` expanded in options that take a path.
    let arguments = stratavore_settings::tilde::expanded_arguments();
    // Some messages suggest a command to run next. Remember the program's path and the options that select the cluster, so that
    // such a suggestion can repeat them as the user typed them.
    suggested_commands::record_invocation(&arguments);
    let invocation = match command_line::parse(arguments.clone()) {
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
    let result = runtime.block_on(signals::run_interruptibly(cmd::run(&app, invocation.action)));
    // Do not wait for a thread that is still blocked on reading stdin.
    runtime.shutdown_background();
    match result {
        Ok(code) => code,
        Err(failure) => report_failure(&failure),
    }
}

fn report_failure(failure: &Failure) -> ExitCode {
    failure.print();
    failure.exit_status().into()
}

/// Handles an error from clap. The texts for `--help` and `--version` also arrive as errors.
fn report_parse_error(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    match command_line::usage::failure_from_clap(error, arguments) {
        Some(failure) => report_failure(&failure),
        None => {
            // A print error is ignored, because it means that the output pipe was closed.
            match command_line::usage::requested_help(error, arguments) {
                Some(help) if error.use_stderr() => write!(anstream::stderr(), "{}", help.ansi()).ok(),
                Some(help) => write!(anstream::stdout(), "{}", help.ansi()).ok(),
                None => error.print().ok(),
            };
            if error.use_stderr() { Exit::Usage.into() } else { ExitCode::SUCCESS }
        }
    }
}
