//! `stratavore-agent try`, with which a coding agent tries the `.stratavore.yaml` that it repairs. It runs in the agent's own sandbox,
//! and proves nothing: the setup task tries the result again in a fresh one.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use serde::{Deserialize, Serialize};
use stratavore_settings::dirs::CURRENT_EXE;
use stratavore_settings::project::{Check, CheckSettings, NAME, PreviewSettings, ProjectFile, Settings};
use stratavore_test_report::{Invocation, Policy};

use super::checks;
use super::run_checks::DEFAULT_TIMEOUT;
use crate::isolation::sandbox::{AGENT_HOME, workspace};
use crate::isolation::setup::command::{Output, SetupFailure, describe, run_command};
use crate::isolation::setup::servers::{self, Servers};
use crate::isolation::setup::variables::{self, Places};
use crate::isolation::setup::{Recipe, compose_command, registries, tools};
use crate::isolation::{TRY, say};
use crate::sessions::core::check_runs::{self, CheckFacts};
use crate::sessions::core::feedback;
use crate::sessions::preview::application::Application;
use crate::sessions::preview::failure;
use crate::sessions::project_files::ProjectFiles;

const USAGE: &str =
    "usage: stratavore-agent try [--setup | --skip-setup] [--check TEXT] [--preview] [-- COMMAND]";
/// Set once the process has the variables of the file.
const RESTARTED: &str = "SANDBOX_TRIES_DRAFT";
/// In the coding agent's home. It has an [`Installed`].
const INSTALLED_FILE: &str = "tried-setup.json";
const OUTPUT_BYTES_MAX: usize = 12_000;
const CHANGED_VARIABLES: &str = "note: `workspace.env` has changed, so the proof will install everything again. Unless the setup needs \
    that change, undo it, and set the variable in the checks, the refresh and the servers that need it, as in `export NAME=VALUE; COMMAND`";

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{USAGE}")]
    Usage,
    #[error("this only works inside the sandbox of a session")]
    NoSandbox,
    #[error("{NAME} is invalid: {0}")]
    Invalid(String),
    #[error("{0}\n{output}", output = .0.output)]
    Setup(#[from] SetupFailure),
    #[error("{0}\n{log}", log = .0.log)]
    Server(#[from] servers::Failure),
    #[error("no check has `{0}` in its name or command")]
    NoSuchCheck(String),
    #[error("{0} of the checks failed")]
    Checks(usize),
    #[error(transparent)]
    Preview(#[from] failure::Failure),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Which steps of the setup are run.
#[derive(Debug, Default, Clone, Copy)]
enum Steps {
    /// From the first that has not succeeded here.
    #[default]
    New,
    All,
    None,
}

/// What the sandbox has of a setup.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Installed {
    /// With other languages, every step has to run again.
    tools: String,
    steps: Vec<String>,
    env: BTreeMap<String, String>,
}

impl Installed {
    fn of(settings: &Settings, count: usize) -> Self {
        let steps = settings.setup_commands().iter().take(count).cloned().collect();
        Self {
            tools: serde_json::to_string(&settings.tools).unwrap_or_default(),
            steps,
            env: settings.env.clone(),
        }
    }

    /// How many steps at the beginning of this setup have run.
    fn count_for(&self, settings: &Settings) -> usize {
        let wanted = Self::of(settings, usize::MAX);
        let same = self.steps.iter().zip(&wanted.steps).take_while(|(done, wanted)| done == wanted);
        if self.tools == wanted.tools { same.count() } else { 0 }
    }

    fn read() -> Self {
        let json = std::fs::read(Path::new(AGENT_HOME).join(INSTALLED_FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Without the record, a try only takes longer.
    fn save(&self) {
        std::fs::write(
            Path::new(AGENT_HOME).join(INSTALLED_FILE),
            serde_json::to_vec(self).unwrap_or_default(),
        )
        .ok();
    }
}

/// Records that a new tree has got what this setup installs.
pub(in crate::sessions) fn note_installed(settings: &Settings) {
    Installed::of(settings, usize::MAX).save();
}

#[derive(Debug, Default)]
struct Options {
    steps: Steps,
    /// Selects the checks.
    filter: Option<String>,
    /// Starts the preview instead of the checks.
    starts_preview: bool,
    /// Runs instead of the checks.
    command: Option<String>,
}

impl Options {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self, Error> {
        let mut options = Self::default();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--setup" => options.steps = Steps::All,
                "--skip-setup" => options.steps = Steps::None,
                "--check" => options.filter = Some(arguments.next().ok_or(Error::Usage)?),
                "--preview" => options.starts_preview = true,
                "--" => {
                    options.command = match &Vec::from_iter(arguments.by_ref())[..] {
                        [] => return Err(Error::Usage),
                        [script] => Some(script.clone()),
                        words => Some(
                            Vec::from_iter(words.iter().map(|word| stratavore_adapter::shell::quote(word)))
                                .join(" "),
                        ),
                    }
                }
                _ => return Err(Error::Usage),
            }
        }
        Ok(options)
    }
}

/// The entry point.
pub fn try_main() -> ExitCode {
    let result = Options::parse(std::env::args().skip(2)).and_then(|options| run(&options));
    result.map_or_else(
        |error| {
            writeln!(io::stderr(), "error: {}", error.to_string().trim_end()).ok();
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn run(options: &Options) -> Result<(), Error> {
    // Anywhere else, the servers' ports and the migrations could reach real databases.
    let project = std::env::var("STRATAVORE_PROJECT").ok().filter(|_| Path::new(AGENT_HOME).is_dir());
    let tree = workspace(&project.ok_or(Error::NoSandbox)?);
    std::env::set_current_dir(&tree)?;
    ProjectFile::read(&tree).map_err(Error::Invalid)?;
    let settings = Settings::read(&tree).map_err(|error| Error::Invalid(error.why))?;
    let settings = ProjectFiles { tree: &tree, commit: None }.read_versions(settings);
    let checks = CheckSettings::parse(&std::fs::read(NAME)?).map_err(Error::Invalid)?;
    let places = Places::in_sandbox(&tree);
    if std::env::var_os(RESTARTED).is_none() {
        let variables = variables::of(&settings, &places, &|name| std::env::var(name).ok());
        let mut again = Command::new(CURRENT_EXE);
        again.arg(TRY).args(std::env::args_os().skip(2)).envs(variables).env(RESTARTED, "1");
        return Err(again.exec().into());
    }
    let recipe = Recipe { settings, ..Recipe::default() };
    set_up(&recipe, &places, options)?;
    let mut servers = Servers::new(&recipe.settings.servers, &places);
    let result = use_servers(&mut servers, &recipe, &checks, options, &tree);
    servers.stop();
    result
}

fn step(command: &str, name: &str, recipe: &Recipe) -> Result<(), SetupFailure> {
    // Its output has been shown.
    run_command(command, recipe.timeout(), Output::Inherited)
        .map_err(|failure| SetupFailure::new(format!("{name} {failure}")))
}

fn set_up(recipe: &Recipe, places: &Places, options: &Options) -> Result<(), Error> {
    let settings = &recipe.settings;
    registries::configure(settings, places)?;
    let tools = tools::provide(&settings.tools, places, recipe.timeout(), &[])?;
    settings.version_files.values().flat_map(|file| &file.problem).for_each(|text| say(text));
    tools.warnings().for_each(|text| say(&text));
    let installed = servers::install(&settings.servers, places, recipe.timeout(), &[])?;
    installed.iter().filter_map(servers::Installed::warning).for_each(|text| say(&text));
    let commands = settings.setup_commands();
    let before = Installed::read();
    if !commands.is_empty() && before.count_for(settings) == commands.len() && before.env != settings.env {
        say(CHANGED_VARIABLES);
    }
    let done = match options.steps {
        Steps::New => before.count_for(settings),
        Steps::All => 0,
        Steps::None => return Ok(()),
    };
    if done > 0 {
        say(&format!(
            "{done} of the setup's {} steps have run here already; --setup runs them again",
            commands.len()
        ));
    }
    for (at, command) in commands.iter().enumerate().skip(done) {
        Installed::of(settings, at).save();
        step(command, &describe(command, settings), recipe)?;
        Installed::of(settings, at + 1).save();
    }
    Ok(())
}

/// `command` runs while the preview's servers do.
fn try_preview(command: Option<&str>, recipe: &Recipe) -> Result<(), Error> {
    let settings =
        PreviewSettings::parse(&std::fs::read(NAME)?).map_err(|error| Error::Invalid(error.to_string()))?;
    let settings = settings.ok_or_else(|| Error::Invalid("it has no `preview` section".into()))?;
    let mut application = Application::new(&settings);
    application.prepare()?;
    let answers = application.start()?;
    for answer in &answers {
        say(&format!("http://{}:{}/ answers with the status {}", answer.host, answer.port, answer.status));
    }
    command.map_or(Ok(()), |command| step(command, "the command", recipe))?;
    application.check_servers()?;
    Ok(crate::sessions::preview::application::check_answers(&answers)?)
}

fn use_servers(
    servers: &mut Servers,
    recipe: &Recipe,
    checks: &CheckSettings,
    options: &Options,
    tree: &Path,
) -> Result<(), Error> {
    if let Some(services) = &recipe.settings.services {
        step(&compose_command(services, "up --wait --quiet-pull"), "Docker Compose", recipe)?;
    }
    servers.start()?.iter().for_each(|text| say(text));
    recipe.settings.refresh.iter().try_for_each(|command| step(command, "`workspace.refresh`", recipe))?;
    if options.starts_preview {
        return try_preview(options.command.as_deref(), recipe);
    }
    if let Some(command) = &options.command {
        return Ok(step(command, "the command", recipe)?);
    }
    let mut failed = 0;
    let removed = Vec::from_iter((checks.port == Some(false)).then(|| "PORT".to_owned()));
    let variables = checks::Variables { removed, ..Default::default() };
    let is_selected = |check: &Check| {
        let has = |text: &String| {
            check.command().contains(text) || check.name.iter().any(|name| name.contains(text))
        };
        options.filter.as_ref().is_none_or(has)
    };
    let selected = Vec::from_iter(checks.checks().filter(is_selected));
    if let Some(text) = options.filter.clone().filter(|_| selected.is_empty()) {
        return Err(Error::NoSuchCheck(text));
    }
    let policy = Policy { known_failures: checks.known_failures.clone(), ..Policy::default() };
    for check in selected {
        say(&format!("checking: {}", check.command()));
        let dir = tree.join(check.dir.as_deref().unwrap_or_default());
        let invocation = Invocation { command: &check.run, top: tree, dir: &dir, junit: &check.junit };
        let (mut found, _) =
            checks::run_tests(invocation, &variables, checks.timeout.unwrap_or(DEFAULT_TIMEOUT), &[]);
        found.check = Some(CheckFacts::default());
        let found = check_runs::judge(&found, &[], &[], &policy);
        if found.counts() {
            failed += 1;
            writeln!(
                io::stderr(),
                "{}",
                feedback::quote(&found, OUTPUT_BYTES_MAX).unwrap_or_default().trim()
            )?;
        }
        super::run_checks::say_outcome(&found);
        if let Some(counts) = found.report.map(|report| report.counts) {
            say(&format!(
                "tests: {} passed, {} failed, {} skipped",
                counts.passed, counts.failed, counts.skipped
            ));
        }
        servers.find_dead().map_or(Ok(()), Err)?;
    }
    if failed == 0 { Ok(()) } else { Err(Error::Checks(failed)) }
}
