//! Times what a person does with a task every day, through each interface, beside the same work with plain git. It does so in a
//! small and a large repository, after few and after many finished tasks. The coding agent and the check take no time.

mod interfaces;

use std::io::Write;
use std::time::{Duration, Instant};

use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::samples::median;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::TestForge;

use self::interfaces::{Action, CHECK, Clients, Interface};
use super::large_tree::TREE_VARIABLE;
use super::start::Bench;
use crate::bench::{Effort, Figure, runner_count, year};

/// The size of the large repository, if not the usual one.
const FILES_VARIABLE: &str = "STRATAVORE_BENCH_FILES";
/// A repository in place of the small generated one.
const SMALL_TREE_VARIABLE: &str = "STRATAVORE_BENCH_SMALL_TREE";
const FEW_FILES: u64 = 200;
const MANY_FILES: u64 = 50_000;
const FEW_TASKS: u32 = 20;
const MANY_TASKS: u32 = 20_000;
/// A session keeps its row for thirty days, and rows are what lists read.
const DAYS: u32 = 29;
const READS: usize = 7;

#[derive(PartialEq)]
enum Repository {
    Generated { files: u64 },
    Named(String),
}

/// Small files, 16 in a directory.
fn write_tree(to: &mut impl Write, files: u64) -> std::io::Result<()> {
    writeln!(to, "commit refs/heads/main\ncommitter Tester <tester@example.invalid> 1700000000 +0000")?;
    writeln!(to, "data 4\nall")?;
    for file in 0..files {
        writeln!(to, "M 100644 inline part{}/module{}/file{file}.c", file / 1600, file / 16)?;
        writeln!(to, "data 16\n{file:015}")?;
    }
    to.flush()
}

/// A node and a host that has run one task, and a clone of the project's repository on the laptop.
fn start_farm(repository: &Repository, tasks: u32) -> ForgeFarm {
    let bench = Bench { farm: SessionFarm::start(Plan::default(), 1) };
    match repository {
        Repository::Generated { files } => bench.import(|to| write_tree(to, *files)),
        Repository::Named(source) => {
            bench.seconds(&format!(
                "git clone -q '{source}' .; git switch -qC main; git remote remove origin"
            ));
        }
    }
    let mut farm = ForgeFarm::start(bench.farm, TestForge::github(), &[("README", "first\n")]);
    // Checks would get this key, so no check run could take their place.
    farm.line("secrets remove OPENAI_API_KEY");
    farm.line("secrets remove OPENAI_API_KEY --project web");
    farm.laptop(&format!(
        r"printf 'project: {{name: web}}\nchecks: {CHECK}\n' >.stratavore.yaml; git add -f .stratavore.yaml; git commit -qm settings
        git remote add origin {}; git push -qfu origin main; sleep 1; git status",
        farm.repo.git_url_as("writer")
    ));
    farm.cli(&["run", "--name", "first", "say: Nothing needs to change."]).ok();
    farm.await_session("first", "closed", |session| session["closed"] == true);
    year::age(&mut farm.farm, tasks, 0, DAYS);
    farm.await_host("host-0", "ready");
    farm
}

/// The milliseconds of each action that `interface` has, for one task.
fn work_on_task(clients: &mut Clients<'_>, interface: Interface, task: &str) -> Vec<(Action, f64)> {
    let mut times = Vec::new();
    for action in Action::ALL.into_iter().filter(|action| interface.has(*action)) {
        clients.prepare(interface, action, task);
        for _ in 0..if action.is_read() { READS } else { 1 } {
            times.push((action, milliseconds(|| clients.perform(interface, action, task))));
        }
        clients.settle(interface, action, task);
    }
    times
}

fn milliseconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().div_duration_f64(Duration::from_millis(1))
}

fn measure(size: &str, repository: &Repository, tasks: u32, effort: Effort) -> Vec<Figure> {
    let farm = start_farm(repository, tasks);
    let mut clients = Clients::connect(&farm);
    // The node builds its table of rows for the first page that opens.
    let first_list = milliseconds(|| clients.perform(Interface::Web, Action::List, ""));
    let prefix = format!("daily_{size}_{tasks}_tasks");
    let whole_list = milliseconds(|| clients.load_whole_list());
    let mut figures = vec![
        Figure::new(format!("{prefix}_first_list_web"), first_list, "ms", ""),
        Figure::new(format!("{prefix}_whole_list_web"), whole_list, "ms", ""),
    ];
    for interface in Interface::ALL {
        let times = Vec::from_iter((0..effort.seconds(1)).flat_map(|round| {
            work_on_task(&mut clients, interface, &format!("{}-{round}", interface.name()))
        }));
        for action in Action::ALL.into_iter().filter(|action| interface.has(*action)) {
            let time = median(times.iter().filter(|(timed, _)| *timed == action).map(|(_, time)| *time));
            let aim = if action.is_read() && interface != Interface::Git { "< 100 ms" } else { "" };
            figures.push(Figure::new(
                format!("{prefix}_{}_{}", action.name(), interface.name()),
                time,
                "ms",
                aim,
            ));
        }
    }
    figures
}

#[must_use]
pub fn run(effort: Effort) -> Vec<Figure> {
    let files =
        std::env::var(FILES_VARIABLE).map_or(MANY_FILES, |text| text.parse().expect("a number of files"));
    let large = std::env::var(TREE_VARIABLE).map_or(Repository::Generated { files }, Repository::Named);
    let small = std::env::var(SMALL_TREE_VARIABLE)
        .map_or(Repository::Generated { files: FEW_FILES }, Repository::Named);
    let mut repositories = vec![("small", small), ("large", large)];
    repositories.dedup_by(|(_, one), (_, other)| one == other);
    let mut counts = vec![FEW_TASKS, runner_count(MANY_TASKS)];
    counts.dedup();
    let mut figures = Vec::new();
    for (size, repository) in &repositories {
        for tasks in &counts {
            figures.extend(measure(size, repository, *tasks, effort));
        }
    }
    figures
}
