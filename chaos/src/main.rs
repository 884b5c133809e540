//! `stratavore-chaos bench`: measures every figure on the programs next to this one. Commands that need the product's libraries are
//! forwarded to `stratavore-sim`.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use stratavore_chaos::bench::{ALL, Benchmark, Effort, Figure};
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::processes::kill_descendants;
use stratavore_chaos::receivers::Telegram;
use stratavore_chaos::release::record::record;
use stratavore_chaos::services::{Consumer, Vhost, shared};
use stratavore_chaos::spawned::no_more;
use tokio::signal::unix::{SignalKind, signal};

/// Whoever drives load must cost little beside the servers: they share the processors.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// As shells report an end by SIGINT.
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
    /// `stratavore-sim`: play the product's decisions in a virtual world that is against them, seed by seed.
    #[command(disable_help_flag = true)]
    Sim(Handed),
    /// `stratavore-sim mutants`: make mistakes on purpose and see which seed notices.
    #[command(disable_help_flag = true)]
    Mutants(Handed),
    /// `stratavore-sim fuzz`: give everything that reads bytes of others bytes that nobody would write.
    #[command(disable_help_flag = true)]
    Fuzz(Handed),
    /// `stratavore-sim alter-row`: change the rows of a stopped node, so that they differ from the others'.
    #[command(disable_help_flag = true)]
    AlterRow(Handed),
    /// Live with the programs of a release, and leave in its directory what it promised and stored: chaos/releases/README.md.
    Record {
        /// Where its three programs are.
        #[arg(long, value_name = "DIR")]
        programs: PathBuf,
        /// Its directory below chaos/releases.
        #[arg(value_name = "DIR")]
        into: PathBuf,
    },
    /// Print every message of a broker on this machine, a line of its body each, until it is told to end. For demo-history.
    Consume {
        /// The broker's port.
        #[arg(long, value_name = "PORT")]
        port: u16,
        /// Of user stratavore.
        #[arg(long, value_name = "PASSWORD")]
        password: String,
    },
    /// Play Telegram and a person who presses a button twice. The first line is the URL and the bot's token. For demo-inbox.
    Telegram {
        /// Words of the message to wait for.
        #[arg(long, value_name = "WORDS")]
        question: String,
        /// The label of the button.
        #[arg(long, value_name = "LABEL")]
        press: String,
    },
    /// Keep one broker for all tests that only want one, until none has used it for a while. They start it themselves.
    ShareBroker,
}

/// What the simulator is given as it is.
#[derive(Debug, Args)]
struct Handed {
    #[arg(value_name = "ARGUMENTS", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

fn names() -> Vec<&'static str> {
    ALL.iter().map(|b| b.name).collect()
}

/// Whoever is told to end takes its clusters along.
fn end_with_children() {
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
        let _no_more = no_more();
        kill_descendants();
        std::process::exit(INTERRUPTED);
    });
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Bench { only, long } => bench(&only, if long { Effort::Long } else { Effort::Short }),
        Command::Sim(handed) => simulator(None, &handed),
        Command::Mutants(handed) => simulator(Some("mutants"), &handed),
        Command::Fuzz(handed) => simulator(Some("fuzz"), &handed),
        Command::AlterRow(handed) => simulator(Some("alter-row"), &handed),
        Command::Record { programs, into } => {
            record(&Binaries::of(&programs), &into);
            ExitCode::SUCCESS
        }
        Command::Consume { port, password } => consume(port, &password),
        Command::Telegram { question, press } => telegram(&question, &press),
        Command::ShareBroker => {
            shared::serve();
            ExitCode::SUCCESS
        }
    }
}

/// Becomes the simulator; comes back only when there is none.
fn simulator(command: Option<&str>, handed: &Handed) -> ExitCode {
    let program = Binaries::directory().join("stratavore-sim");
    let error = std::process::Command::new(&program).args(command).args(&handed.arguments).exec();
    eprintln!("error: {} cannot be run: {error}", program.display());
    eprintln!("next: cargo build --release -p stratavore-sim");
    ExitCode::FAILURE
}

/// Between two looks at what has come.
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
    end_with_children();
    let wanted = |b: &&Benchmark| only.is_empty() || only.iter().any(|n| n == b.name);
    let mut code = ExitCode::SUCCESS;
    for benchmark in ALL.iter().filter(wanted) {
        let began = Instant::now();
        eprintln!("# {}", benchmark.name);
        // One that fails has said why, and its cluster has gone with it; the others still count.
        let Ok(figures) = std::panic::catch_unwind(|| (benchmark.run)(effort)) else {
            eprintln!("  {} FAILED", benchmark.name);
            code = ExitCode::FAILURE;
            continue;
        };
        for figure in figures {
            if print(&figure).is_err() {
                // The reader has gone, so there is no point in measuring further.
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
