//! The entry point of `stratavored`: it parses the arguments, runs one command and returns an exit code.
//!
//! This code is in the library instead of `main.rs` because the library is compiled on all cores, and the
//! binary on one.

pub mod args;
pub(crate) mod data_dir;
pub mod exit;
pub mod init;
pub mod join;
pub mod recover;
pub mod restore;
pub mod run;
pub(crate) mod storage;
pub(crate) mod survivors;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use rustix::process::{Resource, Rlimit, setrlimit};
use stratavore_settings::{Loaded, chain, log, owner, threads, tilde};

use crate::address::reachable::warn_of_loopback;
use crate::config::{Config, check_agent};
use crate::history::check;
use crate::program::args::{Args, Command, ConfigCommand, Shared};
use crate::program::exit::{Code, Failure};
use crate::server::Options;

/// Runs the process.
#[must_use]
pub fn main() -> ExitCode {
    refuse_core_dumps();
    // These are the arguments of the process, with `~` in paths expanded.
    let args = Args::parse_from(tilde::arguments());
    let runs_node = matches!(args.command, Some(Command::Run { .. }));
    let result = match &args.command {
        Some(Command::Run { data_dir, .. } | Command::Recover { data_dir, .. }) => {
            // If root runs the command, the files that it creates are given to the owner of `node.json` afterwards.
            owner::keeping(&data_dir.clone(), "node.json", || execute(args))
        }
        _ => execute(args),
    };
    match result {
        Ok(()) => {
            log::finish("");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            // Also report the failure as a log record, for programs that parse a node's log.
            if runs_node {
                tracing::error!(code = failure.code as u8, "{}", failure.message());
            }
            log::finish(&format!("{failure}\n"));
            ExitCode::from(failure.code as u8)
        }
    }
}

/// Disables core dumps, because a node holds the CA's private key in memory. The limit must be 1, not 0: only
/// that value stops the kernel from piping a dump to a handler program.
fn refuse_core_dumps() {
    setrlimit(Resource::Core, Rlimit { current: Some(1), maximum: Some(1) }).ok();
}

fn execute(args: Args) -> Result<(), Failure> {
    let Args { command, config_check, shared } = args;
    // `shared` holds the options that every command takes, such as the sources of the configuration.
    if config_check {
        let mut loaded = Config::load(shared.sources())?;
        loaded.warnings.extend(check_agent(shared.sources())?);
        let config = print_warnings(loaded).value;
        check_threads()?;
        // A report on the configured Postgres and RabbitMQ servers.
        let servers = runtime()?.block_on(check::servers(&config))?;
        return print(&format!("the configuration is valid\n{servers}"));
    }
    match command {
        None => Err(Failure::saying(Code::Usage, "no command was given", "see `stratavored --help`")),
        Some(Command::Version) => print(concat!("stratavored ", env!("CARGO_PKG_VERSION"), "\n")),
        Some(Command::Config { command: ConfigCommand::Show { source } }) => {
            print(&print_warnings(Config::load(shared.sources())?).show(source))
        }
        Some(Command::Init { data_dir, advertise }) => {
            let config = load_config(&shared)?;
            warn_of_loopback(&config, &advertise.host);
            let created = runtime()?.block_on(init::init(&data_dir, &advertise, &config))?;
            print(&format!(
                "cluster {} is ready\nrun: stratavored run --data-dir {}\nadmin context: {}\n",
                created.cluster_id,
                data_dir.display(),
                created.admin_file.display()
            ))
        }
        Some(Command::Join { data_dir, server, token_file, advertise }) => {
            let config = load_config(&shared)?;
            warn_of_loopback(&config, &advertise.host);
            let request = join::Request { servers: server, token: read_token(&token_file)?, advertise };
            let joined = runtime()?.block_on(join::join(&data_dir, request, &config))?;
            print(&format!(
                "joined cluster {} as node {}\nrun: stratavored run --data-dir {}\n",
                joined.cluster_id,
                joined.node_id,
                data_dir.display()
            ))
        }
        Some(Command::Run { data_dir, advertise, peers }) => {
            let config = load_config(&shared)?;
            runtime()?.block_on(run::run(Options { data_dir, config, advertise, peers }))
        }
        Some(Command::Recover { data_dir, lost_quorum, .. }) => {
            load_config(&shared)?;
            let recovered = runtime()?.block_on(recover::recover_accept_loss(&data_dir, lost_quorum))?;
            print(&recovered.to_string())
        }
        Some(Command::Restore { data_dir, from, advertise, removed_keys, incarnation }) => {
            let config = load_config(&shared)?;
            let request =
                restore::Request { file: from, advertise, removed_keys, incarnation_min: incarnation };
            let restored = runtime()?.block_on(restore::restore(&data_dir, request, &config))?;
            print(&restored.to_string())
        }
    }
}

/// Loads the configuration and sets up logging from it.
fn load_config(shared: &Shared) -> Result<Config, Failure> {
    let Loaded { value: config, warnings, .. } = Config::load(shared.sources())?;
    check_threads()?;
    log::init(&config.log.quieter(&QUIET)).map_err(|error| {
        Failure::saying(Code::Usage, error.to_string(), "correct log.level or log.format")
    })?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Ok(config)
}

/// Prints the configuration's warnings to stderr, for commands that do not set up logging.
fn print_warnings(loaded: Loaded<Config>) -> Loaded<Config> {
    for warning in &loaded.warnings {
        writeln!(std::io::stderr(), "warning: {warning}").ok();
    }
    loaded
}

/// Checks that the process may start enough threads: one per core for the runtime, and about sixteen for
/// logging, storage and search.
fn check_threads() -> Result<(), Failure> {
    threads::check_room(std::thread::available_parallelism().map_or(1, usize::from) + 16)
}

/// Log levels for libraries that warn about normal events, such as a single voter's election or a message that
/// RabbitMQ returns. Their real failures reach this program as errors, which it logs itself.
const QUIET: [(&str, &str); 3] = [("openraft", "error"), ("lapin", "off"), ("sqlx", "error")];

fn read_token(file: &std::path::Path) -> Result<stratavore_certs::JoinToken, Failure> {
    stratavore_certs::JoinToken::read(file).map_err(|error| {
        Failure::saying(
            Code::Usage,
            format!("cannot use the token in {}: {}", file.display(), chain(&error)),
            "make one with `stratavore token create --role node` and store it in a file, or pass `-` and type it",
        )
    })
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::generic("cannot start the runtime", &error))
}

fn print(text: &str) -> Result<(), Failure> {
    std::io::stdout().write_all(text.as_bytes()).map_err(|error| Failure::generic("cannot print", &error))
}
