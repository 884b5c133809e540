//! The entry point of `stratavored`, the program that runs a cluster node. It parses the arguments, runs one command and returns
//! an exit code.
//!
//! This code is in the library instead of `main.rs` to shorten builds: the compiler uses all CPU cores for the library, but only
//! one core for the binary.

pub mod args;
mod backup;
mod env_file;
mod fetch;
mod find_revocations;
pub mod init;
pub mod join;
pub mod logins;
pub(crate) mod lost_quorum_check;
mod read_back;
pub mod recover;
pub mod restore;
pub mod restored;
mod restored_sessions;
pub mod run;
mod sign_on_check;
mod web_check;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use rustix::process::{Resource, Rlimit, setrlimit};
use stratavore_settings::{Loaded, format_error_chain, log, owner, threads, tilde};

use crate::address::reachable::warn_if_loopback;
use crate::config::{Config, check_host_agent_config};
use crate::exit::{Code, Failure};
use crate::history::check;
use crate::program::args::{Args, Command, CommonOptions, ConfigCommand};
use crate::server::Options;

/// Runs the process.
pub fn main() -> ExitCode {
    disable_core_dumps();
    // These are the arguments of the process, with `~` in paths expanded.
    let args = Args::parse_from(tilde::expanded_arguments());
    let runs_node = matches!(args.command, Some(Command::Run { .. }));
    match prepare_process(&args).and_then(|()| execute(args)) {
        Ok(()) => {
            // Flush the log. The argument is a final message to print, and there is none on success.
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

/// What has to happen before any thread is started.
fn prepare_process(args: &Args) -> Result<(), Failure> {
    env_file::apply(&args.shared.sources())?;
    match &args.command {
        Some(Command::Run { data_dir, .. } | Command::Recover { data_dir, .. }) => {
            keep_file_owner(data_dir, "node.json")
        }
        // systemd changes no owners in a directory that the service has already, such as one that was emptied.
        Some(
            Command::Init { data_dir, .. }
            | Command::Join { data_dir, .. }
            | Command::Restore { data_dir, .. },
        ) => keep_file_owner(data_dir, "."),
        _ => {}
    }
    Ok(())
}

/// Root may run a command in the data directory of the node's service. The service's Unix user must be able to use the new files.
/// That user is the owner of `entry` in the directory.
fn keep_file_owner(data_dir: &Path, entry: &str) {
    if let Err(error) = owner::create_files_as_owner_of(&data_dir.join(entry)) {
        let dir = data_dir.display();
        let warning = format!("new files in {dir} will belong to root ({error}); change them with chown -R");
        writeln!(std::io::stderr(), "warning: {warning}").ok();
    }
}

/// Disables core dumps, because a node holds the CA's private key in memory. The size limit is set to 1 byte instead of 0,
/// because only a limit of 1 also stops the kernel from piping a dump to a handler program.
fn disable_core_dumps() {
    setrlimit(Resource::Core, Rlimit { current: Some(1), maximum: Some(1) }).ok();
}

fn execute(args: Args) -> Result<(), Failure> {
    // `shared` holds the options that every command takes, such as the sources of the configuration.
    let Args { command, config_check, shared } = args;
    if config_check {
        return check_config(&shared);
    }
    match command {
        None => Err(Failure::from_message(
            Code::Usage,
            "no command was given",
            "run `stratavore up` for a cluster on this machine, or see `stratavored --help`",
        )),
        Some(Command::Version) => print(concat!("stratavored ", env!("CARGO_PKG_VERSION"), "\n")),
        Some(Command::Config { command: ConfigCommand::Show { source } }) => {
            print(&print_warnings(Config::load(shared.sources())?).show(source))
        }
        // In all commands, `advertise` is the address at which others reach this node.
        Some(Command::Init { data_dir, advertise }) => {
            let config = load_config(&shared)?;
            warn_if_loopback(&config, &advertise.host);
            let created = build_runtime()?.block_on(init::init(&data_dir, &advertise, &config))?;
            print(&format!(
                "cluster {} is ready\nrun: {}\nadmin context: {}\nthat file has the admin's private key, and the data directory has all secrets\n",
                created.cluster_id,
                stratavore_settings::dirs::start_command("stratavored", &data_dir),
                created.admin_file.display()
            ))
        }
        Some(Command::Join { data_dir, server, token_file, advertise }) => {
            let config = load_config(&shared)?;
            warn_if_loopback(&config, &advertise.host);
            let request = join::Request { servers: server, token: read_join_token(&token_file)?, advertise };
            let joined = build_runtime()?.block_on(join::join(&data_dir, request, &config))?;
            print(&format!(
                "joined cluster {} as node {}\nrun: {}\n",
                joined.cluster_id,
                joined.node_id,
                stratavore_settings::dirs::start_command("stratavored", &data_dir)
            ))
        }
        Some(Command::Run { data_dir, advertise, peers }) => {
            let config = load_config(&shared)?;
            let runtime = build_runtime()?;
            let outcome = runtime.block_on(run::run(Options { data_dir, config, advertise, peers }));
            runtime.shutdown_timeout(EXIT_TIMEOUT);
            outcome
        }
        Some(Command::Recover { data_dir, lost_quorum, .. }) => {
            // This command needs the configuration only to set up logging.
            load_config(&shared)?;
            // Recovery lets the node continue, although acknowledged changes may be lost. The user accepts that with
            // `--accept-loss`. `lost_quorum` is true if most voters are permanently gone and this node must continue alone.
            let recovered =
                build_runtime()?.block_on(recover::recover_accepting_data_loss(&data_dir, lost_quorum))?;
            print(&recovered.to_string())
        }
        Some(Command::Restore {
            data_dir,
            from,
            password_file,
            advertise,
            removed_keys,
            keep_logins,
            revoke,
            incarnation,
            trial,
            accept_loss,
        }) => {
            let config = backup::with_password(load_config(&shared)?, password_file.as_deref())?;
            let purpose = if trial { restore::Purpose::Trial } else { restore::Purpose::Replacement };
            let request = restore::Request {
                file: from,
                advertise,
                removed_keys,
                logins: logins::Choices { keep: keep_logins, revoke },
                incarnation_min: incarnation,
                purpose,
                accept_loss,
                segments: None,
            };
            print(&backup::restore(&data_dir, request, &config)?)
        }
        Some(Command::Backup { command }) => print(&backup::run(command, load_config(&shared)?)?),
    }
}

fn check_config(shared: &CommonOptions) -> Result<(), Failure> {
    let mut loaded = Config::load(shared.sources())?;
    // The configuration also has sections for the host agent.
    loaded.warnings.extend(check_host_agent_config(shared.sources())?);
    loaded.warnings.extend(web_check::warnings(&loaded.value.web));
    let config = print_warnings(loaded).value;
    check_thread_limit()?;
    let runtime = build_runtime()?;
    let provider_report = runtime.block_on(sign_on_check::check_provider(&config))?.unwrap_or_default();
    // Also check the configured Postgres and RabbitMQ servers.
    let servers_report = runtime.block_on(check::check_servers(&config))?;
    print(&format!("the configuration is valid\n{servers_report}{provider_report}"))
}

/// Loads the configuration and sets up logging from it.
fn load_config(shared: &CommonOptions) -> Result<Config, Failure> {
    let Loaded { value: config, warnings, .. } = Config::load(shared.sources())?;
    check_thread_limit()?;
    log::init(&config.log.with_library_levels(&LIBRARY_LOG_LEVELS)).map_err(|error| {
        Failure::from_message(Code::Usage, error.to_string(), "correct log.level or log.format")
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
fn check_thread_limit() -> Result<(), Failure> {
    threads::check_can_spawn(std::thread::available_parallelism().map_or(1, usize::from) + 16)
}

/// Stricter log levels for libraries that warn about normal events, such as an election in a cluster with one voter, a call
/// that arrives while Raft stops, or RabbitMQ
/// returning a message to its sender. When these libraries really fail, they return an error, and this program logs it.
const LIBRARY_LOG_LEVELS: [(&str, &str); 4] =
    [("openraft", "error"), ("openraft::raft::raft_inner", "off"), ("lapin", "off"), ("sqlx", "error")];

/// How long a stopped node waits for blocking calls. The lookup of a peer's name cannot be cancelled, and can take a minute.
const EXIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

fn read_join_token(file: &Path) -> Result<stratavore_certs::JoinToken, Failure> {
    stratavore_certs::JoinToken::read(file).map_err(|error| {
        Failure::from_message(
            Code::Usage,
            format!("cannot use the token in {}: {}", file.display(), format_error_chain(&error)),
            "run `stratavore token create --role node` and store the token in a file, or pass `-` as the file and type the token",
        )
    })
}

fn build_runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::generic("cannot start the runtime", &error))
}

fn print(text: &str) -> Result<(), Failure> {
    std::io::stdout().write_all(text.as_bytes()).map_err(|error| Failure::generic("cannot print", &error))
}
