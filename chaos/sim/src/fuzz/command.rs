//! `stratavore-sim fuzz`: runs targets, prints one line for each, and explains how to reproduce a failure.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Args;

use super::{ALL, Corpus, Effort, Failure, Target};

/// The time for each target when neither `--runs` nor `--seconds` is given.
const SECONDS_DEFAULT: u64 = 10;

/// The command-line arguments.
#[derive(Debug, Args)]
pub struct Arguments {
    /// The targets to run [default: all].
    #[arg(value_name = "TARGET", value_parser = names())]
    targets: Vec<String>,
    /// Inputs tried per target [default: as many as fit into --seconds].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    runs: Option<u64>,
    /// Time per target [default: 10, or no bound with --runs].
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Another seed makes other inputs.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Try only this file, with one target.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["runs", "seconds"])]
    input: Option<PathBuf>,
    /// List the targets and what must hold.
    #[arg(long, exclusive = true)]
    list: bool,
    /// Write the examples of the product's own encoders into the corpora.
    #[arg(long, conflicts_with_all = ["runs", "seconds", "input"])]
    write_examples: bool,
}

fn names() -> Vec<&'static str> {
    ALL.iter().map(|target| target.name).collect()
}

/// Runs the command and returns whether every target passed.
pub fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    if arguments.list {
        ALL.iter().for_each(|target| println!("{:<12} {}", target.name, target.about));
        return Ok(true);
    }
    let wanted = |target: &&Target| {
        arguments.targets.is_empty() || arguments.targets.iter().any(|name| name == target.name)
    };
    let targets: Vec<&Target> = ALL.iter().filter(wanted).collect();
    if arguments.write_examples {
        for target in targets {
            println!("{:<12} {} examples", target.name, Corpus::committed().write_examples(target)?);
        }
        return Ok(true);
    }
    if let Some(path) = &arguments.input {
        let [target] = targets[..] else { anyhow::bail!("--input needs the one target that it is for") };
        return replay(target, path);
    }
    let seconds = arguments.seconds.or_else(|| arguments.runs.is_none().then_some(SECONDS_DEFAULT));
    let effort = Effort {
        runs: arguments.runs.unwrap_or(u64::MAX),
        time: seconds.map_or(Duration::MAX, Duration::from_secs),
        seed: arguments.seed,
    };
    let mut passed = true;
    for target in targets {
        passed &= report(target, effort)?;
    }
    Ok(passed)
}

fn replay(target: &Target, path: &PathBuf) -> anyhow::Result<bool> {
    let bytes = std::fs::read(path).with_context(|| format!("{} cannot be read", path.display()))?;
    println!("{}: {} bytes", target.name, bytes.len());
    // A panic is not caught here, so it prints its location and, if enabled, a backtrace.
    (target.run)(&bytes);
    println!("everything held");
    Ok(true)
}

fn report(target: &'static Target, effort: Effort) -> anyhow::Result<bool> {
    let report = super::run(target, &Corpus::committed(), effort)?;
    let seconds = report.took.as_secs_f64();
    println!(
        "{:<12} {:>10} runs {:>8.1} s {:>9.0} runs/s {:>6} kinds of results   {}",
        target.name,
        report.runs,
        seconds,
        report.runs as f64 / seconds.max(0.001),
        report.kinds,
        if report.failure.is_none() { "held" } else { "FAILED" }
    );
    if let Some(Failure { why, input, path }) = &report.failure {
        println!("  {}", why.replace('\n', "\n  "));
        println!("  the input ({} bytes) is kept; mend it, and commit both: {}", input.len(), path.display());
        println!("  again: stratavore-sim fuzz {} --input {}", target.name, path.display());
    }
    Ok(report.failure.is_none())
}
