//! The entry point of `stratavore-agent`. This module parses the arguments, sets up logging and the runtime, runs the subcommand
//! and returns its exit code.

pub(crate) mod args;
pub(crate) mod control;
pub(crate) mod failure;
pub(crate) mod join;
pub(crate) mod run;
pub(crate) mod stop;
pub(crate) mod systemd;
pub(crate) mod trust;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use stratavore_settings::log::{self, LogFormat, LogOptions};
use stratavore_settings::{Sources, owner, threads, tilde};

use crate::config::AgentConfig;
use crate::link::route::Routes;
use crate::program::args::{Arguments, Command, Run};
use crate::program::failure::{Code, Failure};

/// The number of tokio worker threads. Two threads keep one slow task from delaying the other tasks. More would only cost memory,
/// because the agent mostly waits.
const WORKER_THREADS: usize = 2;

/// The limit on threads for blocking file I/O. It is low, because the agent's own writes use only one thread at a time, and the
/// output logs of only a few commands are read at once.
const BLOCKING_THREADS_MAX: usize = 16;

/// The fewest threads that the agent needs: the worker threads, one thread for logging and one for file I/O.
const THREADS_MIN: usize = WORKER_THREADS + 2;

/// The name of the file that holds the host's identity, in the data directory. If root runs a subcommand on another user's data
/// directory, the new files belong to root. `owner::with_ownership_preserved` then gives them to the user who owns this file.
const IDENTITY_FILE: &str = "agent.json";

/// Runs the program with the process's arguments. The same binary also runs helper processes, such as [`crate::shim`], which
/// supervises one command. Their subcommands never get here, because `main.rs` dispatches them first.
pub fn main() -> ExitCode {
    let arguments = match Arguments::try_parse_from(tilde::expanded_arguments()) {
        Ok(arguments) => arguments,
        Err(error) => {
            let _ignored_write_error = error.print();
            return if error.use_stderr() { ExitCode::from(Code::Usage as u8) } else { ExitCode::SUCCESS };
        }
    };
    match execute(arguments) {
        Ok(output) => {
            if !output.is_empty() {
                let _ignored_write_error = writeln!(std::io::stdout(), "{output}");
            }
            // Flush the log output. The argument is a final message to write, and there is none on success.
            log::finish("");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            log::finish(&format!("{failure}\n"));
            ExitCode::from(failure.code as u8)
        }
    }
}

/// Runs the subcommand, and returns the text to print on stdout.
fn execute(arguments: Arguments) -> Result<String, Failure> {
    let format = arguments.log_format;
    match arguments.command {
        Command::Version => Ok(format!("stratavore-agent {}", env!("CARGO_PKG_VERSION"))),
        Command::Join(args) => {
            init_quiet_log(format)?;
            let routes = routes(&config_for_join())?;
            owner::with_ownership_preserved(&args.data_dir.clone(), IDENTITY_FILE, || {
                block_on(join::join(args, routes))
            })
        }
        Command::Stop(args) => {
            init_quiet_log(format)?;
            owner::with_ownership_preserved(&args.data_dir.clone(), IDENTITY_FILE, || {
                block_on(stop::stop(args))
            })
        }
        Command::Trust(args) => {
            init_quiet_log(format)?;
            owner::with_ownership_preserved(&args.data_dir, IDENTITY_FILE, || trust::trust(&args))
        }
        Command::Run(args) => {
            let dir = join::resolve_data_dir(&args.data_dir)?;
            let config = configure(&args, format)?;
            let routes = routes(&config)?;
            block_on(run::run(dir, config, routes)).map(|()| String::new())
        }
    }
}

/// Sets up logging for the interactive subcommands, which log only warnings and errors.
fn init_quiet_log(format: Option<LogFormat>) -> Result<(), Failure> {
    let options = LogOptions { format: format.unwrap_or_default(), level: "warn".into() };
    threads::check_can_spawn::<Code>(THREADS_MIN)?;
    log::init(&options).map_err(|error| Failure::from_error(Code::Usage, &error, ""))
}

/// Loads the configuration of the `run` subcommand, and sets up logging from it.
fn configure(args: &Run, format: Option<LogFormat>) -> Result<AgentConfig, Failure> {
    let sources = Sources::new(args.config.clone()).flag("--log-format", "log.format", format);
    let loaded = stratavore_settings::load::<AgentConfig>(sources).map_err(|error| {
        Failure::new(
            Code::Usage,
            "the configuration is not valid",
            stratavore_settings::format_error_chain(&error),
            "correct the setting, or remove it to use the default",
        )
    })?;
    threads::check_can_spawn::<Code>(THREADS_MIN)?;
    log::init(&loaded.value.log)
        .map_err(|error| Failure::from_error(Code::Usage, &error, "correct log.level"))?;
    loaded.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Ok(loaded.value)
}

/// `join` needs only the proxy from the configuration, so a fault in that does not stop it.
fn config_for_join() -> AgentConfig {
    match stratavore_settings::load::<AgentConfig>(Sources::new(None)) {
        Ok(loaded) => loaded.value,
        Err(error) => {
            let error = stratavore_settings::format_error_chain(&error);
            tracing::warn!(error, "the configuration is not valid, so the join ignores agent.http_proxy");
            AgentConfig::default()
        }
    }
}

fn routes(config: &AgentConfig) -> Result<Routes, Failure> {
    Routes::from_setting(&config.agent.http_proxy.0).map_err(|error| {
        let next_step = "set it to a URL such as http://proxy.example:3128, or to `none`";
        Failure::new(Code::Usage, "agent.http_proxy is not valid", error.to_string(), next_step)
    })
}

fn block_on<T>(task: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .enable_all()
        .build()
        .map_err(|error| {
            Failure::from_error(Code::Generic, &error, "raise the limit of threads and open files")
        })?;
    let result = runtime.block_on(task);
    // A blocking call into a hung disk must not keep the process from exiting.
    runtime.shutdown_background();
    result
}
