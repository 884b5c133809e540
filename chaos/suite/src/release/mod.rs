//! What `make release-check` runs. Each part's result is recorded when the part ends, so an interrupted check goes on from there.

mod parts;
mod results;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};

use self::parts::Part;
use self::results::{Profile, Recorded, Source, Verdict};
use crate::areas::Areas;
use crate::record::SKIPPED_FILE;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Where the result and the output of each part are kept.
    #[arg(long)]
    records: PathBuf,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Run the named parts, or else those that have not passed at this commit.
    Check {
        #[arg(long, value_enum)]
        profile: Profile,
        #[arg(value_delimiter = ',')]
        parts: Vec<String>,
    },
    /// Print the recorded results.
    Status,
    /// Print the names of the parts as a JSON array.
    Parts,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let areas = Areas::read(Path::new(crate::AREAS_FILE))?;
    let makefile = fs::read_to_string("Makefile").context("cannot read the Makefile")?;
    let all = parts::all(areas.iter_names(), &makefile);
    let records = Records(&options.records);
    let judged = match &options.action {
        Action::Parts => {
            println!("{}", serde_json::to_string(&Vec::from_iter(all.iter().map(Part::name)))?);
            return Ok(ExitCode::SUCCESS);
        }
        Action::Status => Vec::from_iter(&all),
        Action::Check { profile, parts } if parts.is_empty() => {
            records.run_all(&records.pending(&all, *profile)?, *profile)?;
            Vec::from_iter(&all)
        }
        Action::Check { profile, parts } => {
            let chosen = parts::named(&all, parts)?;
            records.run_all(&chosen, *profile)?;
            chosen
        }
    };
    let source = current_source()?;
    let rows = all.iter().map(|part| Ok((part.name(), records.read(part)?))).collect::<Result<Vec<_>>>()?;
    print!("\n{}", results::table(&rows, &source)?);
    println!("\nThe output of each part is in {}.", options.records.display());
    let has_passed = rows
        .iter()
        .filter(|(name, _)| judged.iter().any(|part| part.name() == *name))
        .all(|(_, recorded)| Verdict::of(recorded.as_ref(), &source) == Verdict::Passed);
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

struct Records<'a>(&'a Path);

impl Records<'_> {
    fn path(&self, part: &Part, extension: &str) -> PathBuf {
        self.0.join(part.name()).with_extension(extension)
    }

    fn read(&self, part: &Part) -> Result<Option<Recorded>> {
        let path = self.path(part, "json");
        let parse = |text: String| serde_json::from_str(&text).map_err(anyhow::Error::from);
        read_if_present(&path)?
            .map(parse)
            .transpose()
            .with_context(|| format!("cannot read {}", path.display()))
    }

    /// Parts without a result come first, and outdated ones last.
    fn pending<'a>(&self, all: &'a [Part], profile: Profile) -> Result<Vec<&'a Part>> {
        let source = current_source()?;
        let judge = |part| Ok((Verdict::of(self.read(part)?.as_ref(), &source), part));
        let mut judged = all.iter().map(judge).collect::<Result<Vec<_>>>()?;
        judged.retain(|(verdict, _)| verdict.needs_run(profile));
        judged.sort_by_key(|(verdict, _)| *verdict);
        Ok(judged.into_iter().map(|(_, part)| part).collect())
    }

    fn run_all(&self, parts: &[&Part], profile: Profile) -> Result<()> {
        fs::create_dir_all(self.0).with_context(|| format!("cannot create {}", self.0.display()))?;
        for (part, number) in parts.iter().zip(1_usize..) {
            let log = self.path(part, "log");
            eprintln!("{number} of {}: {}, with its output in {}", parts.len(), part.name(), log.display());
            let recorded = self.run(part, profile).with_context(|| format!("cannot run {}", part.name()))?;
            eprintln!("  {} after {} s", if recorded.passed { "passed" } else { "FAILED" }, recorded.seconds);
            let temporary = self.path(part, "new");
            fs::write(&temporary, serde_json::to_vec(&recorded)?)
                .and_then(|()| fs::rename(&temporary, self.path(part, "json")))
                .with_context(|| format!("cannot record the result of {}", part.name()))?;
        }
        Ok(())
    }

    fn run(&self, part: &Part, profile: Profile) -> Result<Recorded> {
        let tests = crate::empty_directory(&self.path(part, "tests"))?;
        let log = File::create(self.path(part, "log"))?;
        let mut source = current_source()?;
        let began = Instant::now();
        let status = Command::new("make")
            .args(part.make_arguments())
            .arg(format!("RECORDS={}", tests.display()))
            // The variables of the outer `make`, such as PART, mean something else to the inner one.
            .env_remove("MAKEFLAGS")
            .env_remove("PART")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .status()?;
        ensure!(status.code().is_some(), "it was interrupted\nnext: run the same command to go on");
        source.has_uncommitted_changes |= current_source()? != source;
        let skipped = read_if_present(&tests.join(SKIPPED_FILE))?.unwrap_or_default();
        Ok(Recorded {
            source,
            profile,
            passed: status.success(),
            seconds: began.elapsed().as_secs(),
            skipped: skipped.lines().map(String::from).collect(),
        })
    }
}

fn read_if_present(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn current_source() -> Result<Source> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").args(arguments).output().context("cannot run git")?;
        ensure!(output.status.success(), "git failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    Ok(Source {
        commit: git(&["rev-parse", "HEAD"])?,
        has_uncommitted_changes: !git(&["status", "--porcelain"])?.is_empty(),
    })
}
