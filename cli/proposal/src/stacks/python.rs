//! uv, Poetry, PDM, Pipenv and pip.

use serde_json::Value;

use super::python_needs::{Needs, test_names};
use super::{Stack, first_used};
use crate::Check;
use crate::shell::{join, quote};
use crate::tree::{Dir, entries};

const SETTINGS: [&str; 5] = ["pyproject.toml", "setup.cfg", "tox.ini", "pytest.ini", "Pipfile"];
/// How many test files are read to learn their framework.
const SAMPLES: usize = 20;

struct Manager {
    setup: Vec<String>,
    /// What stands before an installed program's name.
    run: String,
}

/// `root` is the top of its workspace, or else its own directory.
pub(super) fn detect(dir: Dir<'_>, root: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(
        dir,
        &["pyproject.toml", "setup.py", "requirements.txt", "requirements-dev.txt", "Pipfile"],
    )?;
    let project = dir.data("pyproject.toml");
    let settings = SETTINGS.map(|name| dir.text(name)).join("\n");
    let mut needs = Needs::of(dir, &project);
    let declared = needs.as_text(dir, &project);
    let test = test_command(dir, settings.contains("pytest") || declared.contains("pytest"));
    if test.as_ref().is_some_and(|command| command.contains("pytest")) {
        let wanted = ["pytest"].into_iter().chain(settings.contains("--cov").then_some("pytest-cov"));
        needs.packages.extend(wanted.filter(|name| !declared.contains(name)).map(String::from));
    }
    let manager =
        own_manager(root, &root.data("pyproject.toml"), &needs).unwrap_or_else(|| pip(dir, &project, &needs));
    let checks = Vec::from_iter(test.map(|test| Check::test(format!("{}{test}", manager.run))));
    Some(Stack { manifest, setup: manager.setup, checks })
}

fn options(name: &str, values: &[String]) -> String {
    values.iter().map(|value| format!(" {name} {}", quote(value))).collect()
}

fn own_manager(dir: Dir<'_>, project: &Value, needs: &Needs) -> Option<Manager> {
    let tool = &project["tool"];
    let manager = |program: &str, setup: String, run: &str| Manager {
        setup: vec![setup],
        run: format!("{program} run{run} "),
    };
    if dir.uses("uv.lock") || tool["uv"].is_object() {
        let frozen = if dir.has("uv.lock") { " --frozen" } else { "" };
        let setup = format!(
            "uv sync{frozen}{}{}{}",
            if tool["uv"]["workspace"].is_object() { " --all-packages" } else { "" },
            options("--extra", &needs.extras),
            options("--group", &needs.groups)
        );
        let mut uv = manager("uv", setup, frozen);
        let installed = dir.text("uv.lock") + &project["dependency-groups"].to_string();
        if !installed.contains("pytest") && !needs.loose_arguments().is_empty() {
            uv.setup.push(format!("uv pip install {}", join(&needs.loose_arguments())));
        }
        Some(uv)
    } else if dir.uses("poetry.lock") || tool["poetry"].is_object() {
        let groups = entries(&tool["poetry"]["group"]).filter(|(_, group)| group.get("optional").is_some());
        let groups = test_names(groups.map(|(name, _)| name.as_str()));
        let setup =
            format!("poetry install{}{}", options("--with", &groups), options("--extras", &needs.extras));
        Some(manager("poetry", setup, ""))
    } else if dir.uses("pdm.lock") {
        Some(manager("pdm", "pdm sync".into(), ""))
    } else {
        dir.uses("Pipfile.lock").then(|| manager("pipenv", "pipenv sync --dev".into(), ""))
    }
}

fn pip(dir: Dir<'_>, project: &Value, needs: &Needs) -> Manager {
    let ignore = if dir.ignores(".venv/pyvenv.cfg") { "" } else { " && echo '*' >.venv/.gitignore" };
    let mut setup = vec![format!("python3 -m venv .venv{ignore}")];
    let mut arguments = Vec::new();
    if dir.uses("setup.py") || project["project"].is_object() || project["build-system"].is_object() {
        let extras = needs.extras.join(",");
        arguments.extend(["-e".into(), if extras.is_empty() { ".".into() } else { format!(".[{extras}]") }]);
    }
    if !needs.groups.is_empty() {
        setup.push(".venv/bin/pip install 'pip>=25.1'".into());
        arguments.extend(needs.groups.iter().flat_map(|group| ["--group".into(), group.clone()]));
    }
    arguments.extend(needs.loose_arguments());
    if !arguments.is_empty() {
        setup.push(format!(".venv/bin/pip install {}", join(&arguments)));
    }
    // Tests of a package's own programs look for them on PATH.
    let has_programs = project["project"]["scripts"].is_object()
        || ["setup.py", "setup.cfg"].iter().any(|name| dir.text(name).contains("console_scripts"));
    let run = if has_programs { ". .venv/bin/activate && " } else { ".venv/bin/" };
    Manager { setup, run: run.into() }
}

/// `unittest` succeeds when it finds no test, so it is chosen only where it is sure to find all.
fn test_command(dir: Dir<'_>, names_pytest: bool) -> Option<String> {
    let name_of = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let is_usual = |path: &&str| name_of(path).starts_with("test_") || path.ends_with("_test.py");
    let is_test = |path: &&str| is_usual(path) || ["test.py", "tests.py"].contains(&name_of(path).as_str());
    let is_own = |path: &&str| {
        !path
            .match_indices('/')
            .any(|(at, _)| !path.starts_with("test") && dir.has(&format!("{}/pyproject.toml", &path[..at])))
    };
    let files =
        Vec::from_iter(dir.files().filter(|path| path.ends_with(".py")).filter(is_test).filter(is_own));
    let folder_of = |path: &str| path.rsplit_once('/').map(|(folder, _)| folder.to_owned());
    let folder = folder_of(files.first()?);
    if dir.has("manage.py") && !names_pytest {
        return Some("python manage.py test".into());
    }
    if let Some(folder) = dir
        .files()
        .filter_map(|path| path.strip_suffix("/manage.py"))
        .find(|folder| !names_pytest && files.iter().all(|path| crate::tree::is_within(path, folder)))
    {
        return Some(format!("python {0}/manage.py test {0}", quote(folder)));
    }
    let is_plain =
        |text: String| text.contains("TestCase") && !text.contains("pytest") && !text.contains("\ndef test");
    let suits_unittest = !names_pytest
        && files.iter().all(|path| folder_of(path) == folder && name_of(path).starts_with("test"))
        && files.iter().take(SAMPLES).map(|path| dir.text(path)).all(is_plain);
    Some(match folder {
        None if suits_unittest => "python -m unittest".into(),
        Some(folder) if suits_unittest && !folder.contains('/') => {
            let top = if dir.has(&format!("{folder}/__init__.py")) { " -t ." } else { "" };
            format!("python -m unittest discover -s {}{top}", quote(&folder))
        }
        _ if files.iter().any(is_usual) || files.len() > SAMPLES => "python -m pytest".into(),
        _ => format!("python -m pytest {}", join(&files)),
    })
}
