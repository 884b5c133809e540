//! Provides the language versions of `workspace.tools`. This runs where the setup runs, with the same rights.
//!
//! A session's `PATH` has fixed directories below [`Places::own`]. They get links to an installed version, or to a new one.

mod find;
mod install;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_settings::project::{Engine, Requirement, Tool, Version};
use stratavore_settings::remove::force_remove_dir;

use self::find::Installed;
pub(in crate::isolation) use self::install::INSTALLERS;
pub(crate) use self::install::has_micromamba;
pub(super) use self::install::{InstallError, Store, week};
use super::variables::Places;

const RECORD_FILE: &str = "tools.json";

/// What a tree got for one tool.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Choice {
    wanted: Requirement,
    version: Option<String>,
    /// Why the wanted version is not used.
    problem: Option<InstallError>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Choices(BTreeMap<Tool, Choice>);

impl Choices {
    /// The versions that are as wanted, such as "Node.js 22.14.0".
    pub(crate) fn as_wanted(&self) -> impl Iterator<Item = String> {
        let good = self.0.iter().filter(|(_, choice)| choice.problem.is_none());
        good.filter_map(|(tool, choice)| Some(format!("{tool} {}", choice.version.as_ref()?)))
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(|(tool, Choice { wanted, version, problem })| {
            let instead = version.as_ref().map(|version| format!(", so {tool} {version} is used instead"));
            Some(format!(
                "{tool} {wanted} is unavailable{}: {}",
                instead.unwrap_or_default(),
                problem.as_ref()?
            ))
        })
    }

    /// Whether the installation is worth another try soon. A mirror can report an outage as a missing version, so another series counts too.
    pub(super) fn is_provisional(&self) -> bool {
        let has_other_series = |(tool, choice): (&Tool, &Choice)| {
            let used = choice.version.as_ref().and_then(|version| version.parse().ok());
            let [used, wanted] =
                [used, choice.wanted.to_install(*tool)].map(|version| Some(tool.series(&version?)));
            matches!(choice.problem, Some(InstallError::Failed { .. })) && used != wanted
        };
        self.download_error().is_some() || self.0.iter().any(has_other_series)
    }

    /// An installer's error that a later attempt may not have.
    pub(super) fn download_error(&self) -> Option<&str> {
        self.0.values().find_map(|choice| match &choice.problem {
            Some(InstallError::Download { line, .. }) => Some(line.as_str()),
            _ => None,
        })
    }
}

/// Makes the next [`provide`] start from nothing.
pub(crate) fn forget(places: &Places) {
    force_remove_dir(&places.own).ok();
}

/// Removes the downloaded versions that this tree does not use. Only a sandbox has its store to itself.
pub(super) fn remove_unused(places: &Places) -> io::Result<()> {
    let all = Tool::ALL.into_iter().flat_map(|tool| links(tool, &places.own)).map(|(_, link)| link);
    let all = all.chain(Engine::ALL.map(|engine| super::servers::home(engine, places)));
    let used = Vec::from_iter(all.chain([places.own.join(Tool::Java.key())]).flat_map(fs::canonicalize));
    let dirs = places.store.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    dirs.filter(|dir| !used.iter().any(|path| path.starts_with(dir)))
        .try_for_each(|dir| force_remove_dir(&dir))
}

/// Does nothing for a tool that the tree already has. `secrets` are hidden in an installer's error.
pub(crate) fn provide(
    wanted: &BTreeMap<Tool, Requirement>,
    places: &Places,
    timeout: Duration,
    secrets: &[String],
) -> io::Result<Choices> {
    let record = places.own.join(RECORD_FILE);
    let earlier = fs::read(&record).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let Choices(mut choices) = earlier.unwrap_or_default();
    for (tool, _) in choices.extract_if(.., |tool, choice| wanted.get(tool) != Some(&choice.wanted)) {
        unlink(tool, &places.own);
        fs::remove_file(&record).ok();
    }
    let store = Store::new(places, timeout, secrets);
    for (&tool, wanted) in wanted {
        if choices.contains_key(&tool) {
            continue;
        }
        unlink(tool, &places.own);
        let (found, problem) = choose(
            tool,
            wanted,
            |wanted| find::installed(tool, wanted, &store),
            |version| store.install(tool, version),
        );
        found.iter().try_for_each(|found| link(tool, &found.program, &places.own))?;
        let version = found.map(|found| found.version.to_string());
        choices.insert(tool, Choice { wanted: wanted.clone(), version, problem });
    }
    if !choices.is_empty() {
        fs::create_dir_all(&places.own)?;
        fs::write(record, serde_json::to_vec(&choices)?)?;
    }
    Ok(Choices(choices))
}

/// Takes the wanted version, or else another of its series, or else any. An installed version comes before a download.
fn choose(
    tool: Tool,
    wanted: &Requirement,
    find: impl Fn(Option<&Requirement>) -> Option<Installed>,
    install: impl Fn(Option<&Version>) -> Result<(), InstallError>,
) -> (Option<Installed>, Option<InstallError>) {
    let get = |wanted: &Requirement| match find(Some(wanted)) {
        Some(found) => Ok(found),
        None => install(wanted.to_install(tool).as_ref())
            .and_then(|()| find(Some(wanted)).ok_or(InstallError::NoMatch)),
    };
    let problem = match get(wanted) {
        Ok(found) => return (Some(found), None),
        Err(problem) => problem,
    };
    let substitute = wanted.to_install(tool).and_then(|tried| match tool.series(&tried) {
        series if series == tried => find(Some(&series.into())),
        series => get(&series.into()).ok(),
    });
    (substitute.or_else(|| find(None)), Some(problem))
}

/// Only these are linked, because an installation has other programs too, such as an old copy of a coding agent.
fn links(tool: Tool, own: &Path) -> impl Iterator<Item = (&'static str, PathBuf)> {
    let names = match tool {
        Tool::Node => "node npm npx corepack",
        Tool::Go => "go gofmt",
        Tool::Ruby => "ruby gem bundle bundler erb irb rake",
        Tool::Rust => "rustc rustdoc cargo rustfmt cargo-fmt cargo-clippy clippy-driver",
        // The virtual environment comes first on `PATH`, but uv skips it and needs the interpreter itself.
        Tool::Python => "python3",
        Tool::Java => "",
    };
    names.split_whitespace().map(move |name| (name, own.join("bin").join(name)))
}

fn unlink(tool: Tool, own: &Path) {
    for path in links(tool, own).map(|(_, link)| link).chain([own.join(tool.key())]) {
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).ok();
    }
}

fn link(tool: Tool, program: &Path, own: &Path) -> io::Result<()> {
    fs::create_dir_all(own.join("bin"))?;
    for (name, link) in links(tool, own) {
        // The `python3` beside `python3.13` can be another version.
        let target = if tool == Tool::Python { program.into() } else { program.with_file_name(name) };
        if target.exists() {
            symlink(target, link)?;
        }
    }
    let home = own.join(tool.key());
    match tool {
        // This is npm's global prefix, and `npx` fails without its `lib`.
        Tool::Node => fs::create_dir_all(home.join("lib")),
        Tool::Java => symlink(program.ancestors().nth(2).unwrap_or(program), home),
        // As on a CI runner, `pip install` then works without root.
        Tool::Python => {
            let output =
                Command::new(program).args(["-I", "-m", "venv"]).arg(home).current_dir("/").output()?;
            let error = || {
                format!("`python -m venv` failed: {:.300}", String::from_utf8_lossy(&output.stderr).trim())
            };
            if output.status.success() { Ok(()) } else { Err(io::Error::other(error())) }
        }
        Tool::Go | Tool::Ruby | Tool::Rust => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn the_nearest_version_is_chosen_with_the_fewest_downloads() {
        let available: [Version; 2] = ["22.20.0", "22.14.0"].map(|text| text.parse().unwrap());
        for (wanted, on_host, used, asked, is_substitute) in [
            (">=18", "20.1.0", Some("20.1.0"), "", false),
            ("22", "20.1.0 22.1.0", Some("22.1.0"), "", false),
            ("22.14.0", "22.1.0", Some("22.14.0"), "22.14.0", false),
            ("22.21.0", "20.1.0", Some("22.20.0"), "22.21.0 22", true),
            ("22.21.0", "20.1.0 22.1.0", Some("22.1.0"), "22.21.0", true),
            ("^22.21", "20.1.0", Some("22.20.0"), "22", true),
            ("99", "20.1.0", Some("20.1.0"), "99", true),
            ("99", "", None, "99", true),
        ] {
            let installed = RefCell::new(Vec::<Version>::from_iter(on_host.split(' ').flat_map(str::parse)));
            let requests = RefCell::new(Vec::new());
            let find = |wanted: Option<&Requirement>| {
                let version = installed
                    .borrow()
                    .iter()
                    .find(|version| wanted.is_none_or(|wanted| wanted.matches(version)))?
                    .clone();
                Some(Installed { version, program: PathBuf::new() })
            };
            let install = |version: Option<&Version>| {
                let wanted = Requirement::from(version.unwrap().clone());
                requests.borrow_mut().push(wanted.to_string());
                let found = available.iter().find(|version| wanted.matches(version));
                found.map(|version| installed.borrow_mut().push(version.clone())).ok_or(InstallError::NoMatch)
            };
            let (found, problem) = choose(Tool::Node, &wanted.parse().unwrap(), find, install);
            assert_eq!(found.map(|found| found.version.to_string()).as_deref(), used, "{wanted}");
            assert_eq!(
                (requests.take().join(" "), problem.is_some()),
                (asked.into(), is_substitute),
                "{wanted}"
            );
        }
    }
}
