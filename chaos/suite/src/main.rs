//! What `make test` runs. cargo-nextest schedules the tests. This program selects them by `areas.yaml`, builds what they need,
//! measures each one, repeats those that may be flaky, and reports.

mod areas;
mod build;
mod measure;
mod nextest;
mod record;
mod release;
mod report;
mod targets;

use std::ffi::OsString;
use std::fs;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser};

use crate::areas::Areas;
use crate::build::Scope;
use crate::nextest::{Nextest, Test};
use crate::record::Record;
use crate::report::{Entry, Report, Strictness};

const AREAS_FILE: &str = "chaos/suite/areas.yaml";
const PROGRESS_INTERVAL: Duration = Duration::from_mins(1);
const NO_MATCH: &str = "no test matches\nnext: correct AREA or ONLY";

#[derive(Debug, Parser)]
enum Command {
    /// Run the gate, or the chosen tests.
    Run(Options),
    /// Run everything that a release must pass.
    Release(release::Options),
    /// Run one test and record it. cargo-nextest calls this.
    Measure {
        program: OsString,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

#[derive(Debug, Args)]
struct Options {
    /// Run everything of these areas, or of `all`.
    #[arg(long, value_delimiter = ',')]
    area: Vec<String>,
    /// Run the tests that match this name or filter of cargo-nextest, whatever their tier.
    #[arg(long)]
    only: Option<String>,
    /// Where the output and the times of each test are kept.
    #[arg(long)]
    records: PathBuf,
    #[arg(long, value_enum)]
    strictness: Strictness,
    /// Run only this partition, as cargo-nextest names it.
    #[arg(long)]
    partition: Option<String>,
    /// The profile in `.config/nextest.toml`.
    #[arg(long)]
    profile: Option<String>,
    /// Further options for every build, such as `--config`.
    #[arg(last = true)]
    build: Vec<String>,
}

fn main() -> ExitCode {
    let ended = match Command::parse() {
        Command::Run(options) => run(&options),
        Command::Release(options) => release::run(&options),
        Command::Measure { program, arguments } => measure::run(&program, &arguments),
    };
    ended.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

fn run(options: &Options) -> Result<ExitCode> {
    let areas = Areas::read(Path::new(AREAS_FILE))?;
    let only = options.only.as_deref().map(nextest::only_filter);
    let mut selection = vec!["-E".to_owned(), areas.filter(&options.area, only.as_deref())?];
    selection.extend(options.partition.iter().map(|part| format!("--partition={part}")));
    let first = empty_directory(&options.records.join("first"))?;
    let again = empty_directory(&options.records.join("again"))?;

    let scope = scope(options, &areas)?;
    let mut nextest_options = [scope.cargo_options(), options.build.clone()].concat();
    nextest_options.extend(options.profile.iter().map(|profile| format!("--profile={profile}")));
    let nextest = Nextest::new(&nextest_options);
    let selected = nextest.list(&selection)?;
    ensure!(!selected.is_empty(), NO_MATCH);
    let left_out = match scope {
        Scope::Workspace => {
            let all = nextest.list(&["--cargo-quiet".to_owned()])?;
            fs::write(first.join(record::LIST_FILE), serde_json::to_vec(&all)?)?;
            Some(all.len() - selected.len())
        }
        Scope::Targets(_) => None,
    };
    build::programs(&selected, &options.build)?;
    with_progress(&selected, &first, || nextest.run(&selection, &first))?;

    let entries =
        selected.into_iter().map(|test| Entry { first: Record::read(&first, &test), again: None, test });
    let mut report =
        Report { areas: &areas, entries: entries.collect(), left_out, strictness: options.strictness };
    for entry in report.repeatable() {
        eprintln!("\nrunning {} once more, alone", entry.test);
        nextest.run(&["-E".to_owned(), entry.test.filter()], &again)?;
        entry.again = Some(Record::read(&again, &entry.test));
    }
    fs::write(options.records.join("times.tsv"), report.times())?;
    fs::write(options.records.join(record::SKIPPED_FILE), report.skipped())?;
    print!("\nThe output and the times of each test are in {}.\n{report}", options.records.display());
    Ok(if report.is_green() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Chooses the test binaries that can contain a selected test.
fn scope(options: &Options, areas: &Areas) -> Result<Scope> {
    let mut targets = targets::read()?;
    if let Some(only) = &options.only {
        targets.retain(|target| target.can_match(only));
    }
    if !options.area.is_empty() {
        let prefixes = areas.prefixes(&options.area);
        targets.retain(|target| prefixes.iter().any(|prefix| target.can_match(prefix)));
    }
    ensure!(!targets.is_empty(), NO_MATCH);
    Ok(Scope::of(targets))
}

/// cargo-nextest shows its progress only on a terminal, and a silent log looks like a hang.
fn with_progress(tests: &[Test], records: &Path, run: impl FnOnce() -> Result<()>) -> Result<()> {
    if std::io::stderr().is_terminal() {
        return run();
    }
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::sync_channel::<()>(0);
        scope.spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let count = tests.iter().filter(|test| record::end_path(records, test).exists()).count();
                eprintln!("{count} of {} tests have ended", tests.len());
            }
        });
        run()
    })
}

fn empty_directory(path: &Path) -> Result<PathBuf> {
    let made = if path.exists() { fs::remove_dir_all(path) } else { Ok(()) };
    made.and_then(|()| fs::create_dir_all(path))
        .and_then(|()| path.canonicalize())
        .with_context(|| format!("cannot make the empty directory {}", path.display()))
}
