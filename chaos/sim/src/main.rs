//! `stratavore-sim --seed N`: the simulation. Its subcommands are the other tools that need the product's libraries: deliberate bugs,
//! fuzzing, placement benchmarks, and a fault that no signal can cause.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use stratavore_checkpoint::{CheckpointRequest, LargeFiles, Vault};
use stratavore_raft::fault::{self, DigestHandling};
use stratavore_sim::{command, decisions, fuzz, hunt, million, pulls, spending, steady, store, workflows};

/// The same allocator as in the node, because the benchmarks measure the node's code.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(
    name = "stratavore-sim",
    version,
    about = "Runs the product's decision logic in a simulated cluster with random faults, seed by seed",
    args_conflicts_with_subcommands = true
)]
struct Program {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    play: command::Arguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Inject deliberate bugs and see which seed detects each; for builds with the feature `mutants`.
    Mutants(hunt::Arguments),
    /// Feed malformed input to every parser of external data.
    Fuzz(fuzz::command::Arguments),
    /// Two days of steady load, with every table within its bounds at the end.
    Steady(steady::Arguments),
    /// Budgets, grants and schedules while hosts, proxies and leaders fail, and over a year.
    Spending(spending::Arguments),
    /// Play one session on hosts that die and a store that fills, and check its messages and files.
    Sessions(stratavore_sim::sessions::Arguments),
    /// The session store's replication while disks fill, answers get lost and nodes die, are replaced and restored.
    Store(store::Arguments),
    /// Issues become merged pull requests while leaders die, the forge loses answers and the cluster is restored.
    Pulls(pulls::Arguments),
    /// Graphs of tasks and attempts while hosts fail, and a person pauses, kills, resumes, chooses and deletes.
    Workflows(workflows::Arguments),
    /// Measure how fast placement decides; one line `name value unit` per figure.
    Decisions,
    /// Measures the planner with a million waiting runners on ten thousand hosts.
    Million {
        /// A thousand groups instead of twenty.
        #[arg(long)]
        group_per_launch: bool,
    },
    /// Give a stopped cluster of one node the sessions and hosts of a past year, as copies of its one resting session.
    Age(stratavore_sim::age::Arguments),
    /// Take the first checkpoint of a work tree, for a benchmark to time.
    Checkpoint { tree: PathBuf, vault: PathBuf },
    /// Change the path of every project in the state database of a stopped node, so that it differs from the others'.
    AlterRow {
        /// Data directory of the node.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Make the stored digest fit: only a comparison with other nodes finds it then.
        #[arg(long)]
        fit_digest: bool,
    },
}

fn main() -> ExitCode {
    let program = Program::parse();
    let passed = match program.command {
        None => command::run(&program.play),
        Some(Command::Mutants(arguments)) => hunt::run(&arguments),
        Some(Command::Fuzz(arguments)) => fuzz::command::run(&arguments),
        Some(Command::Steady(arguments)) => steady::run(&arguments),
        Some(Command::Spending(arguments)) => spending::run(&arguments),
        Some(Command::Sessions(arguments)) => Ok(stratavore_sim::sessions::run(&arguments)),
        Some(Command::Store(arguments)) => Ok(store::run(&arguments)),
        Some(Command::Pulls(arguments)) => Ok(pulls::run(&arguments)),
        Some(Command::Workflows(arguments)) => Ok(workflows::run(&arguments)),
        Some(Command::Decisions) => {
            decisions::run();
            Ok(true)
        }
        Some(Command::Million { group_per_launch }) => {
            million::run(group_per_launch);
            Ok(true)
        }
        Some(Command::Age(arguments)) => stratavore_sim::age::run(&arguments).map(|()| true),
        Some(Command::Checkpoint { tree, vault }) => first_checkpoint(&tree, &vault).map(|()| true),
        Some(Command::AlterRow { data_dir, fit_digest }) => alter_row(&data_dir, fit_digest),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn first_checkpoint(tree: &Path, vault: &Path) -> anyhow::Result<()> {
    let request = CheckpointRequest {
        tree,
        agent_dir: None,
        agent_files: &[],
        base: None,
        last: None,
        baseline: None,
        base_rule: None,
        large_files: LargeFiles::Store,
        histories: &[],
        secrets: &[],
    };
    Vault::open(vault)?.take(&request, &drop)?;
    Ok(())
}

fn alter_row(data_dir: &Path, fit_digest: bool) -> anyhow::Result<bool> {
    let digest = if fit_digest { DigestHandling::Recomputed } else { DigestHandling::Kept };
    let altered = fault::alter_project_paths(data_dir, digest)?;
    anyhow::ensure!(
        !altered.projects.is_empty(),
        "{} has no project to alter; make one first (stratavore new)",
        data_dir.display()
    );
    println!("altered: {}", altered.projects.join(", "));
    Ok(true)
}
