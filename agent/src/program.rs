//! The program: arguments, log, runtime, exit code.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use stratavore_settings::log::{self, LogFormat, LogOptions};
use stratavore_settings::{Sources, owner, threads, tilde};

use crate::args::{Arguments, Command, Run};
use crate::config::AgentConfig;
use crate::failure::{Code, Failure};
use crate::{join, run, stop, trust};

/// An agent mostly waits; two threads keep a slow one from delaying the other, and more would only cost memory.
const WORKERS: usize = 2;

/// Threads for files: batches are serial, adoption and logs are few.
const BLOCKING_THREADS_MAX: usize = 16;

/// The workers, one for the log and one for files.
const THREADS_MIN: usize = WORKERS + 2;

/// The owner of this file owns the data directory.
const IDENTITY: &str = "agent.json";

/// Runs the program with the process's arguments. `shim` is not among its commands: see [`crate::shim`].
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
        Ok(said) => {
            if !said.is_empty() {
                let _closed = writeln!(std::io::stdout(), "{said}");
            }
            log::finish("");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            log::finish(&format!("{failure}\n"));
            ExitCode::from(failure.code as u8)
        }
    }
}

fn execute(arguments: Arguments) -> Result<String, Failure> {
    let format = arguments.log_format;
    match arguments.command {
        Command::Version => Ok(format!("stratavore-agent {}", env!("CARGO_PKG_VERSION"))),
        Command::Join(args) => {
            log_briefly(format)?;
            owner::keeping(&args.data_dir.clone(), IDENTITY, || block_on(join::join(args)))
        }
        Command::Stop(args) => {
            log_briefly(format)?;
            owner::keeping(&args.data_dir.clone(), IDENTITY, || block_on(stop::stop(args)))
        }
        Command::Trust(args) => {
            log_briefly(format)?;
            owner::keeping(&args.data_dir, IDENTITY, || trust::trust(&args))
        }
        Command::Run(args) => {
            let dir = join::data_dir(&args.data_dir)?;
            let config = configure(&args, format)?;
            block_on(run::run(dir, config)).map(|()| String::new())
        }
    }
}

/// Interactive commands log only errors.
fn log_briefly(format: Option<LogFormat>) -> Result<(), Failure> {
    let options = LogOptions { format: format.unwrap_or_default(), level: "warn".into() };
    threads::check_room::<Code>(THREADS_MIN)?;
    log::init(&options).map_err(|error| Failure::of(Code::Usage, &error, ""))
}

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
