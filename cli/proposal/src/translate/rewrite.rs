//! Adapts single commands to a sandbox, where the tree is reused and the whole suite runs on one machine.

use std::collections::BTreeMap;

use crate::pattern::{file_name, is_command, is_in};
use crate::script::WORKSPACE;
use crate::shell::{self, unquote};
use crate::stacks::node::Manager;
use crate::tree::{Dir, Tree, items, resolve_path, text_of};

pub(super) const ADD_NODE_PACKAGES: &str = "npm install --no-save";
const SHARD_OPTIONS: &str = "--shard --shard-id --num-shards --splits --splitting-algorithm --partition \
    --test-group --test-group-count";

/// Replaces the variables with which CI names its directories.
pub(super) fn runner_variables(script: &str) -> String {
    shell::expand(script, |name| match name {
        "GITHUB_WORKSPACE" | "CI_PROJECT_DIR" => Some(WORKSPACE.into()),
        "GITHUB_SHA" | "CI_COMMIT_SHA" | "CI_COMMIT_SHORT_SHA" => Some("HEAD".into()),
        "RUNNER_TEMP" => Some("/tmp".into()),
        "RUNNER_OS" => Some("Linux".into()),
        "GITHUB_STEP_SUMMARY" | "GITHUB_OUTPUT" => Some("/dev/null".into()),
        _ => None,
    })
}

/// The hooks of pre-commit come from GitHub and rewrite files, so the well-known linters among them run directly.
pub(super) fn pre_commit_hooks(top: Dir<'_>, versions: &mut BTreeMap<String, String>) -> Vec<&'static str> {
    let mut commands = Vec::new();
    for source in items(&top.data(".pre-commit-config.yaml")["repos"]) {
        for hook in items(&source["hooks"]) {
            let (program, command) = match hook["id"].as_str() {
                Some("ruff" | "ruff-check") => ("ruff", "ruff check --no-fix ."),
                Some("ruff-format") => ("ruff", "ruff format --check ."),
                Some("black") => ("black", "black --check ."),
                Some("flake8") => ("flake8", "flake8 --extend-exclude .venv"),
                _ => continue,
            };
            versions.insert(program.into(), text_of(&source["rev"]));
            commands.push(command);
        }
    }
    crate::unique(commands)
}

fn remove_options(words: &mut Vec<String>, names: &str) {
    while let Some(at) = words.iter().position(|word| is_in(word.split('=').next().unwrap_or(word), names)) {
        let end = if words[at].contains('=') { at + 1 } else { words.len().min(at + 2) };
        words.drain(at..end);
    }
}

/// `has_virtualenv` says whether the job has created one of its own.
pub(super) fn command(dir: Dir<'_>, text: &str, has_virtualenv: bool) -> String {
    // A copy of the output is of no use, and would hide the exit code.
    let text = text
        .rsplit_once(" | tee ")
        .filter(|(run, rest)| {
            !is_in(run, "echo* cat* printf*")
                && [run, rest].iter().all(|part| shell::simple_words(part).is_some())
        })
        .map_or(text, |(run, _)| run);
    let Some(words) = shell::simple_words(text.trim_end_matches(" 2>&1")) else { return text.into() };
    let mut words = Vec::from_iter(words.into_iter().map(String::from));
    if is_command(&words, "sudo apt*|apk|add-apt*|pip*|npm|gem|corepack|docker*|npx|python*") {
        words = crate::pattern::skip_options(&words[1..], "-u").into();
    }
    let variables = Vec::from_iter(
        words.drain(..words.iter().take_while(|word| shell::assignment(word).is_some()).count()),
    );
    if is_command(&words, "time")
        || is_command(&words, "corepack") && words.get(1).is_some_and(|word| is_in(word, "pnpm yarn npm"))
    {
        words.remove(0);
    }
    if is_command(&words, "* --splits*") {
        remove_options(&mut words, "--group");
    }
    remove_options(&mut words, SHARD_OPTIONS);
    if is_command(&words, "npm|pnpm|yarn|npx|turbo") {
        words.retain(|word| word != "--affected");
    }
    words.pop_if(|word| word == "--");
    python(dir, &mut words, has_virtualenv);
    cargo(&mut words);
    if is_command(&words, "mkdir !-p*") {
        words.insert(1, "-p".into());
    } else if is_command(&words, "ln -s !-f") {
        words.insert(1, "-fn".into());
    } else if is_command(&words, "mv")
        && words.get(1).is_some_and(|path| dir.has(path.trim_start_matches("./")))
    {
        words[0] = "cp".into();
    } else if is_command(&words, "poetry|uv add !self|source|run") {
        // `add` would change the manifest and the lock file.
        remove_options(&mut words, "--group -G");
        words.retain(|word| !is_in(word, "--dev -D"));
        let install = if words[0] == "uv" { "pip install" } else { "run pip install" };
        words.iter_mut().filter(|word| *word == "add").take(1).for_each(|word| *word = install.into());
    } else if is_command(&words, "golangci-lint run") {
        return "go vet ./...".into();
    } else if is_command(&words, "mvn|mvnw|gradle|gradlew test|verify|build|check|package|install") {
        words.retain(|word| !is_in(word, "--scan -Pnative *sonar* coveralls*"));
    } else if is_command(&words, "pnpm add|install|i -g|--global, yarn global add") {
        words.retain(|word| !is_in(word, "add install i global -*"));
        words.splice(..1, ["npm install -g".into()]);
    } else if is_command(&words, "npm install|i !run|-g|--global|--location*|--prefix|-w|--workspace")
        && words[2..].iter().any(|word| !word.starts_with('-'))
    {
        words.retain(|word| !is_in(word, "-D --save* --no-save"));
        words.splice(..2, [ADD_NODE_PACKAGES.into()]);
    } else if is_command(&words, "npm install|i") && words.len() == 2 {
        // A new or updated lock file would be part of every task's changes.
        words.push(
            if Manager::of(dir).install == "npm ci" { "--no-save" } else { "--no-package-lock" }.into(),
        );
    }
    [variables, words].concat().join(" ")
}

fn python(dir: Dir<'_>, words: &mut Vec<String>, has_virtualenv: bool) {
    if is_command(words, "pipx install|inject, python* pipx install, uv tool install") {
        remove_options(words, "--python -p");
        words.retain(|word| !is_in(word, "python python3 pipx uv tool install inject -*"));
        words.iter_mut().for_each(|word| *word = word.replace("@latest", "").replace('@', "=="));
        words.splice(..0, ["pip".into(), "install".into()]);
    }
    if !is_command(words, "pip|pip3 install, python*|uv pip install|sync") {
        return;
    }
    let is_for_host = words[0] == "uv" && (!has_virtualenv || is_command(words, "uv --system"));
    words.retain(|word| !is_in(word, "--user --system --break-system-packages"));
    for at in (2..words.len()).rev() {
        let word = unquote(&words[at]);
        let path = word.split('[').next().unwrap_or_default().trim_end_matches('/');
        let is_local = path == "."
            || word.contains('/')
                && ["setup.py", "pyproject.toml"]
                    .iter()
                    .any(|name| dir.has(&format!("{}/{name}", path.trim_start_matches("./"))));
        if is_in(path, "*dist/*.whl *dist/*.tar.gz") && !word.contains('$') {
            words[at] = format!("-e {}", shell::quote(&word.replacen(path, ".", 1)));
        } else if is_local && !is_in(&words[at - 1], "-e -Ue --editable -f --find-links -t --target") {
            words.insert(at, "-e".into());
        } else if word == "sync" && is_for_host {
            words[at] = "install -r".into();
        }
    }
    if is_for_host {
        remove_options(words, "--python -p");
        words.push("--python \"$(command -v python)\"".into());
    }
}

/// Coverage tools need downloads and a second build, and run the same tests.
fn cargo(words: &mut Vec<String>) {
    if is_command(words, "cargo") {
        words.retain(|word| word != "+stable");
    }
    if is_command(words, "cargo llvm-cov|tarpaulin !report|clean|install") {
        let for_tests = words.split_off(words.iter().position(|word| word == "--").unwrap_or(words.len()));
        let is_kept = |pair: &&[String]| {
            is_in(&pair[1], "--workspace --all --all-features --no-default-features --features* --locked -p")
                || is_in(&pair[0], "--features -p")
        };
        let options = words.windows(2).filter(is_kept).map(|pair| pair[1].clone());
        *words = ["cargo".into(), "test".into()].into_iter().chain(options).chain(for_tests).collect();
    } else if is_command(words, "cargo binstall") {
        words.retain(|word| !is_in(word, "-y --no-confirm"));
        words[1] = "install".into();
    }
}

/// A script without a `#!` line runs in the shell that calls it. That is bash in CI, and `sh` in a check.
pub(super) fn script_for_bash(tree: &Tree<'_>, dir: &str, text: &str) -> Option<String> {
    let program = shell::simple_words(text)?.into_iter().next()?;
    let path = resolve_path(dir, program).filter(|_| program.contains('/') && program.ends_with(".sh"))?;
    let script = tree.top().text(&path);
    (!script.is_empty() && !script.starts_with("#!")).then(|| format!("bash {text}"))
}

/// Without a choice, tox would try every Python version that the project supports.
pub(super) fn one_tox_environment(text: &str) -> Option<String> {
    let mut words = shell::simple_words(text)?;
    let at = words.iter().rposition(|word| file_name(word) == "tox")?;
    if is_command(&words, "* install|add|sync|--version") || is_command(&words[at..], "tox -e*|-f|-m|-ve") {
        return None;
    }
    words.insert(
        words.iter().rposition(|word| *word == "--").filter(|end| *end > at).unwrap_or(words.len()),
        "-e py",
    );
    Some(words.join(" "))
}
