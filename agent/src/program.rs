//! The entry point of `stratavore-agent`: parses the arguments, sets up logging and the runtime, runs the command and returns its exit
//! code.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use stratavore_settings::log::{self, LogFormat, LogOptions};
use stratavore_settings::{Sources, owner, threads, tilde};

use crate::args::{Arguments, Command, Run};
use crate::config::AgentConfig;
use crate::failure::{Code, Failure};
use crate::{join, run, stop, trust};

/// The number of runtime threads. An agent mostly waits; with two, one slow task does not delay the rest, and more would only cost
/// memory.
const WORKERS: usize = 2;

/// The most threads for blocking file I/O. The agent's own writes use one at a time, and few logs are read at once.
const BLOCKING_THREADS_MAX: usize = 16;

/// The fewest threads that the agent needs: the workers, one for logging and one for file I/O.
const THREADS_MIN: usize = WORKERS + 2;

/// When root runs a command on another user's data directory, `owner::keeping` gives the new files to the owner of this file.
const IDENTITY_FILE: &str = "agent.json";

/// Runs the program with the process's arguments. The internal `shim` command is handled before this: see [`crate::shim`].
#[must_use]
pub fn main() -> ExitCode {
    let arguments = match Arguments::try_parse_from(tilde::arguments()) {
        Ok(arguments) => arguments,
        Err(error) => {
            let _closed = error.print();
            return if error.use_stderr() { ExitCode::from(Code::Usage as u8) } else { ExitCode::SUCCESS };
        }
    };
    match execute(arguments) {
        Ok(output) => {
            if !output.is_empty() {
                let _closed = writeln!(std::io::stdout(), "{output}");
            }
            // `finish` writes its argument as the last text of the log, and flushes the log.
            log::finish("");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            log::finish(&format!("{failure}\n"));
            ExitCode::from(failure.code as u8)
        }
    }
}

/// Runs the command, and returns the text to print on stdout.
fn execute(arguments: Arguments) -> Result<String, Failure> {
    let format = arguments.log_format;
    match arguments.command {
        Command::Version => Ok(format!("stratavore-agent {}", env!("CARGO_PKG_VERSION"))),
        Command::Join(args) => {
            init_quiet_log(format)?;
            owner::keeping(&args.data_dir.clone(), IDENTITY_FILE, || block_on(join::join(args)))
        }
        Command::Stop(args) => {
            init_quiet_log(format)?;
            owner::keeping(&args.data_dir.clone(), IDENTITY_FILE, || block_on(stop::stop(args)))
        }
        Command::Trust(args) => {
            init_quiet_log(format)?;
            owner::keeping(&args.data_dir, IDENTITY_FILE, || trust::trust(&args))
        }
        Command::Run(args) => {
            let dir = join::data_dir(&args.data_dir)?;
            let config = configure(&args, format)?;
            block_on(run::run(dir, config)).map(|()| String::new())
        }
    }
}

/// Sets up logging for the interactive commands, which log only warnings and errors.
fn init_quiet_log(format: Option<LogFormat>) -> Result<(), Failure> {
    let options = LogOptions { format: format.unwrap_or_default(), level: "warn".into() };
    threads::check_room::<Code>(THREADS_MIN)?;
    log::init(&options).map_err(|error| Failure::of(Code::Usage, &error, ""))
}

/// Loads the configuration of the `run` command, and sets up logging from it.
fn configure(args: &Run, format: Option<LogFormat>) -> Result<AgentConfig, Failure> {
    let sources = Sources::new(args.config.clone()).flag("--log-format", "log.format", format);
    let loaded = stratavore_settings::load::<AgentConfig>(sources).map_err(|error| {
        Failure::new(
            Code::Usage,
            "the configuration is not valid",
            stratavore_settings::chain(&error),
            "correct it, or leave it out: defaults suffice",
        )
    })?;
    threads::check_room::<Code>(THREADS_MIN)?;
    log::init(&loaded.value.log).map_err(|error| Failure::of(Code::Usage, &error, "correct log.level"))?;
    loaded.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Ok(loaded.value)
}

fn block_on<T>(task: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .enable_all()
        .build()
        .map_err(|error| Failure::of(Code::Generic, &error, "raise the limit of threads and open files"))?;
    let result = runtime.block_on(task);
    // A blocking call into a hung disk must not keep the process from exiting.
    runtime.shutdown_background();
    result
}
