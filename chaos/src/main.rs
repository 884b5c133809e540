//! The `stratavore-chaos` program. It runs benchmarks and trials on the executables in its own directory, records a
//! release for compatibility tests, provides helpers for demos, and forwards simulator commands to `stratavore-sim`.

pub mod bench;
pub mod etcd;
pub mod swarm;

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::processes::kill_descendants;
use stratavore_chaos::receivers::Telegram;
use stratavore_chaos::release::record::record;
use stratavore_chaos::services::{Consumer, Vhost};
use stratavore_chaos::spawned::lock_spawning;
use stratavore_chaos::trial;
use tokio::signal::unix::{SignalKind, signal};

use crate::bench::{ALL, Benchmark, Effort, Figure};

/// A fast allocator keeps the load generator cheap, since it shares the processors with the servers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit code that shells report for SIGINT.
const INTERRUPTED: i32 = 130;

#[derive(Debug, Parser)]
#[command(name = "stratavore-chaos", version, about = "Measures and breaks the real programs from outside")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure; one line `name value unit` per figure on stdout, with its aim on stderr.
    Bench {
        /// Only this benchmark (may be repeated).
        #[arg(long, value_name = "NAME", value_parser = names())]
        only: Vec<String>,
        /// Measure several times as long.
        #[arg(long)]
        long: bool,
    },
    /// Let scripted sessions work under seeded faults, and print what held: see docs/internals/chaos.md.
    Trial(trial::Options),
    /// `stratavore-sim`: run the cluster's decision logic in a simulation with random faults, one seed at a time.
    #[command(disable_help_flag = true)]
    Sim(ForwardedArguments),
    /// `stratavore-sim mutants`: inject known bugs and report which seed detects each.
    #[command(disable_help_flag = true)]
    Mutants(ForwardedArguments),
    /// `stratavore-sim fuzz`: feed malformed input to every parser of untrusted data.
    #[command(disable_help_flag = true)]
    Fuzz(ForwardedArguments),
    /// `stratavore-sim alter-row`: change the rows of a stopped node, so that they differ from the others'.
    #[command(disable_help_flag = true)]
    AlterRow(ForwardedArguments),
    /// Run a scenario with a release's programs and record its interface and data: see chaos/releases/README.md.
    Record {
        /// Where its three programs are.
        #[arg(long, value_name = "DIR")]
        programs: PathBuf,
        /// Its directory below chaos/releases.
        #[arg(value_name = "DIR")]
        into: PathBuf,
    },
    /// Print the body of every message from a local broker, one per line, until killed. For demo-history.
    Consume {
        /// The broker's port.
        #[arg(long, value_name = "PORT")]
        port: u16,
        /// The password of the broker's user stratavore.
        #[arg(long, value_name = "PASSWORD")]
        password: String,
    },
    /// Simulate Telegram and a person who presses a button twice. The first line is the URL and the bot's token. For
    /// demo-inbox.
    Telegram {
        /// Words of the message to wait for.
        #[arg(long, value_name = "WORDS")]
        question: String,
        /// The label of the button.
        #[arg(long, value_name = "LABEL")]
        press: String,
    },
    /// Take one issue on a private Gitea through CI, a review and a conflict to its merge. For demo-forge.
    Forge {
        /// Leave the forge running until Enter is pressed, to look at it in a browser.
        #[arg(long)]
        keep: bool,
    },
    /// Try the forge client on a scratch repository, with the token in FORGE_TOKEN. For check-forge.
    CheckForge { url: String },
}

/// Arguments that are passed unchanged to the simulator.
#[derive(Debug, Args)]
struct ForwardedArguments {
    #[arg(value_name = "ARGUMENTS", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

fn names() -> Vec<&'static str> {
    ALL.iter().map(|b| b.name).collect()
}

/// On SIGTERM or SIGINT, kills all processes that this one has started, and exits.
fn kill_children_on_signal() {
    std::thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let Ok(runtime) = runtime else { return };
        runtime.block_on(async {
            let Ok(mut terminated) = signal(SignalKind::terminate()) else {
                return std::future::pending().await;
            };
            tokio::select! {
                _ = terminated.recv() => {}
                _ = tokio::signal::ctrl_c() => {}
            }
        });
        // A benchmark continues until the exit, and would restart processes that it finds dead.
        let _spawn_lock = lock_spawning();
        kill_descendants();
        std::process::exit(INTERRUPTED);
    });
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Bench { only, long } => bench(&only, if long { Effort::Long } else { Effort::Short }),
        Command::Trial(options) => {
            kill_children_on_signal();
            trial::trial(&options)
        }
        Command::Sim(forwarded) => simulator(None, &forwarded),
        Command::Mutants(forwarded) => simulator(Some("mutants"), &forwarded),
        Command::Fuzz(forwarded) => simulator(Some("fuzz"), &forwarded),
        Command::AlterRow(forwarded) => simulator(Some("alter-row"), &forwarded),
        Command::Record { programs, into } => {
            record(&Binaries::of(&programs), &into);
            ExitCode::SUCCESS
        }
        Command::Consume { port, password } => consume(port, &password),
        Command::Telegram { question, press } => telegram(&question, &press),
        Command::CheckForge { url } => {
            let token = std::env::var("FORGE_TOKEN").unwrap_or_default();
            let mut target = stratavore_test_forge::conformance::Target::new(&url, &token);
            target.workflow_token =
                std::env::var("FORGE_WORKFLOW_TOKEN").ok().filter(|token| !token.is_empty());
            std::process::exit(i32::from(!target.check().differences.is_empty()))
        }
        Command::Forge { keep } => {
            kill_children_on_signal();
            demonstrate_forge(keep);
            ExitCode::SUCCESS
        }
    }
}

/// Replaces this process with the simulator. Returns only if that fails.
fn simulator(command: Option<&str>, forwarded: &ForwardedArguments) -> ExitCode {
    let program = Binaries::directory().join("stratavore-sim");
    let error = std::process::Command::new(&program).args(command).args(&forwarded.arguments).exec();
    eprintln!("error: {} cannot be run: {error}", program.display());
    eprintln!("next: cargo build --release -p stratavore-sim");
    ExitCode::FAILURE
}

/// The interval between checks for new messages.
const CONSUME_PERIOD: Duration = Duration::from_millis(100);

fn consume(port: u16, password: &str) -> ExitCode {
    let vhost = Vhost { port, name: "/".to_owned() };
    let consumer = Consumer::with_password(&vhost, password, "demo-history", "#");
    let mut printed = 0;
    loop {
        let seen = consumer.seen();
        let mut out = std::io::stdout().lock();
        for message in seen.iter().skip(printed) {
            if writeln!(out, "{}", message.body).and_then(|()| out.flush()).is_err() {
                return ExitCode::SUCCESS;
            }
        }
        printed = seen.len();
        drop(out);
        std::thread::sleep(CONSUME_PERIOD);
    }
}

fn telegram(question: &str, label: &str) -> ExitCode {
    let bot = Telegram::start();
    println!("{} {}", bot.url, Telegram::TOKEN);
    let message = bot.question(question);
    println!(
        "{}\n[{}]",
        message["text"].as_str().unwrap_or_default(),
        Telegram::labels(&message).join("] [")
    );
    for which in ["pressed", "again"] {
        println!("{which}: {}", bot.outcome(&bot.press(&message, label)));
    }
    ExitCode::SUCCESS
}

fn bench(only: &[String], effort: Effort) -> ExitCode {
    kill_children_on_signal();
    let wanted = |b: &&Benchmark| only.is_empty() || only.iter().any(|n| n == b.name);
    let mut code = ExitCode::SUCCESS;
    for benchmark in ALL.iter().filter(wanted) {
        let began = Instant::now();
        eprintln!("# {}", benchmark.name);
        // A failed benchmark has printed its panic and dropped its cluster, so the others can still run.
        let Ok(figures) = std::panic::catch_unwind(|| (benchmark.run)(effort)) else {
            eprintln!("  {} FAILED", benchmark.name);
            code = ExitCode::FAILURE;
            continue;
        };
        for figure in figures {
            if print(&figure).is_err() {
                // Stdout is closed, so there is no point in measuring further.
                return code;
            }
        }
        eprintln!("  took {:.0} s", began.elapsed().as_secs_f64());
    }
    code
}

fn print(figure: &Figure) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{} {:.3} {}", figure.name, figure.value, figure.unit)?;
    out.flush()?;
    if !figure.aim.is_empty() {
        eprintln!("  {:<28} {:>10.3} {:<6} aim {}", figure.name, figure.value, figure.unit, figure.aim);
    }
    Ok(())
}

fn demonstrate_forge(keep: bool) {
    use stratavore_chaos::forge::{bent_test, preview, regression, story};

    let farm = story::tell_with(preview::plan(), stratavore_test_forge::Kind::Gitea);
    bent_test::tell(&farm);
    regression::tell(&farm);
    let with_preview = preview::tell(&farm);
    if !keep {
        return;
    }
    let urls = Vec::from_iter(farm.repo.pulls().into_iter().map(|pull| pull.url));
    println!("\nSee the pull requests:\n  {}", urls.join("\n  "));
    loop {
        let login = stratavore_chaos::rest::device_link(&farm, &farm.admin_context());
        println!("\nTo open the preview in {with_preview}, sign in within five minutes at\n  {login}");
        println!("Press Enter to end the demo, or type `link` for a new sign-in link.");
        let mut answer = String::new();
        if std::io::stdin().read_line(&mut answer).is_err() || answer.trim() != "link" {
            return;
        }
    }
}
