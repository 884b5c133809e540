//! Finds what the tests of a Python package need. Projects declare that in many places.

use serde_json::Value;

use crate::tree::{Dir, entries, texts};
use crate::unique;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) extras: Vec<String>,
    pub(super) groups: Vec<String>,
    /// Files of requirements.
    files: Vec<String>,
    pub(super) packages: Vec<String>,
}

/// The names that are for tests, or else those for development.
pub(super) fn test_names<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let names = unique(names);
    let with = |wanted: &[&str]| {
        let fits = |name: &&&str| {
            let words = Vec::from_iter(
                name.split(['-', '_', '/', '.']).filter(|word| !["requirements", "txt"].contains(word)),
            );
            !words.is_empty() && words.iter().all(|word| wanted.contains(word))
        };
        Vec::from_iter(names.iter().filter(fits).map(|name| (*name).to_owned()))
    };
    Some(with(&["test", "tests", "testing"]))
        .filter(|found| !found.is_empty())
        .unwrap_or_else(|| with(&["dev", "develop", "development"]))
}

impl Needs {
    /// The first place that says anything counts, since two lists often contradict each other.
    pub(super) fn of(dir: Dir<'_>, project: &Value) -> Self {
        let places: [&dyn Fn() -> Self; 3] =
            [&|| Self::of_tox(dir, project), &|| Self::by_name(dir, project), &|| Self::of_hatch(project)];
        let mut needs =
            places.iter().map(|read| read()).find(|found| *found != Self::default()).unwrap_or_default();
        needs.files.extend(dir.has("requirements.txt").then(|| "requirements.txt".into()));
        Self {
            extras: unique(needs.extras),
            groups: unique(needs.groups),
            files: unique(needs.files.into_iter().filter(|file| dir.uses(file))),
            packages: unique(needs.packages),
        }
    }

    fn by_name(dir: Dir<'_>, project: &Value) -> Self {
        let script = dir.text("setup.py");
        let in_script = script.split_once("extras_require").into_iter().flat_map(|(_, rest)| rest.split(':'));
        let in_script =
            in_script.filter_map(|before| before.strip_suffix(['"', '\''])?.rsplit(['"', '\'']).next());
        let settings = dir.text("setup.cfg");
        let in_settings = section(&settings, "[options.extras_require]")
            .filter_map(|line| Some(line.split_once('=')?.0.trim_end()));
        let extras = entries(&project["project"]["optional-dependencies"]).map(|(name, _)| name.as_str());
        Self {
            extras: test_names(extras.chain(in_script).chain(in_settings)),
            groups: test_names(entries(&project["dependency-groups"]).map(|(name, _)| name.as_str())),
            files: test_names(
                dir.files().filter(|path| path.contains("requirements") && path.ends_with(".txt")),
            ),
            packages: Vec::new(),
        }
    }

    fn of_tox(dir: Dir<'_>, project: &Value) -> Self {
        let tox = &project["tool"]["tox"];
        let ini = tox["legacy_tox_ini"].as_str().map_or_else(|| dir.text("tox.ini"), String::from);
        let own_file = dir.data("tox.toml");
        let values = |key: &str| {
            let in_toml = [tox, &own_file].into_iter().flat_map(|file| texts(&file["env_run_base"][key]));
            let all = ini_values(&ini, "[testenv]", key).into_iter().chain(in_toml);
            // The rest applies only to some of tox's environments.
            Vec::from_iter(
                all.map(|line| line.replace("{toxinidir}/", "")).filter(|line| !line.contains([':', '{'])),
            )
        };
        let names = |key: &str| {
            values(key)
                .join(",")
                .split(',')
                .map(str::trim)
                .filter(|name| !name.is_empty())
                .map(String::from)
                .collect()
        };
        let mut needs =
            Self { extras: names("extras"), groups: names("dependency_groups"), ..Self::default() };
        values("deps").iter().for_each(|line| needs.add(dir, line));
        if needs != Self::default() {
            dir.uses("tox.ini");
        }
        needs
    }

    fn of_hatch(project: &Value) -> Self {
        let environments = &project["tool"]["hatch"]["envs"];
        let found = ["hatch-test", "test", "default"].into_iter().find_map(|name| environments.get(name));
        let list = |key: &str| {
            Vec::from_iter(found.into_iter().flat_map(|found| texts(&found[key])).map(String::from))
        };
        Self {
            extras: list("features"),
            packages: [list("dependencies"), list("extra-dependencies")].concat(),
            ..Self::default()
        }
    }

    /// Takes an argument of `pip install`.
    fn add(&mut self, dir: Dir<'_>, argument: &str) {
        let argument = argument.trim_start_matches("-r").trim_start_matches("-e").trim();
        let path = argument.trim_start_matches("./");
        if let Some(extras) = argument.strip_prefix(".[").and_then(|rest| rest.strip_suffix(']')) {
            self.extras.extend(extras.split(',').map(|name| name.trim().to_owned()));
        } else if dir.has(path) && path.contains('.') {
            self.files.push(path.into());
        } else if argument.starts_with(char::is_alphabetic)
            && !argument.contains('/')
            && !argument.ends_with(".txt")
        {
            self.packages.push(argument.into());
        }
    }

    /// The arguments of `pip install` for what the package's own metadata does not have.
    pub(super) fn loose_arguments(&self) -> Vec<String> {
        self.files.iter().flat_map(|file| ["-r".into(), file.clone()]).chain(self.packages.clone()).collect()
    }

    /// A text in which the names of these packages occur, as far as they are known.
    pub(super) fn as_text(&self, dir: Dir<'_>, project: &Value) -> String {
        let extras =
            self.extras.iter().map(|name| project["project"]["optional-dependencies"][name].to_string());
        let groups = self.groups.iter().map(|name| project["dependency-groups"][name].to_string());
        let files = self.files.iter().map(|file| dir.text(file));
        Vec::from_iter(extras.chain(groups).chain(files).chain(self.packages.clone())).join("\n")
    }
}

fn section<'a>(ini: &'a str, heading: &'a str) -> impl Iterator<Item = &'a str> {
    ini.lines()
        .skip_while(move |line| line.trim() != heading)
        .skip(1)
        .take_while(|line| !line.starts_with('['))
}

/// A value continues on the indented lines below its key.
fn ini_values<'a>(ini: &'a str, heading: &'a str, key: &str) -> Vec<&'a str> {
    let mut lines = section(ini, heading);
    let first = lines.find_map(|line| line.strip_prefix(key)?.trim_start().strip_prefix('='));
    let rest = lines.take_while(|line| !line.starts_with(char::is_alphabetic));
    let all = first.into_iter().chain(rest).filter_map(|line| line.split('#').next());
    all.map(str::trim).filter(|line| !line.is_empty()).collect()
}
