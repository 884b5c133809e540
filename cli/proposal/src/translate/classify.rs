//! Judges a statement by its effects and by its place in the job.

use super::plan::Plan;
use crate::ci::{Job, Step};
use crate::effects::{Effect, Effects, Kind, kind_of_name, language};
use crate::pattern::{is_command, is_in, mentions, option_values};
use crate::tree::{Tree, resolve_path};
use crate::{Language, Reason, installers, shell};

/// Why no statement of this kind is taken.
pub(super) fn refusal(kind: Kind) -> Option<Reason> {
    Some(match kind {
        Kind::Publish => Reason::Publishes,
        Kind::Opaque => Reason::Recursive,
        Kind::Docker => Reason::Docker,
        Kind::Root => Reason::Root,
        Kind::Rewrite => Reason::Rewrites,
        Kind::GitState => Reason::GitState,
        Kind::Server => Reason::Server,
        Kind::Network => Reason::Network,
        Kind::Unrelated => Reason::NoCheck,
        _ => return None,
    })
}

/// The files that a command creates, changes or removes.
fn written_files(words: &[String]) -> Vec<&str> {
    let mut files = Vec::from_iter(option_values(words, "> >>"));
    files.extend(
        words.iter().filter_map(|word| word.strip_prefix('>')).map(|word| word.trim_start_matches('>')),
    );
    if is_command(words, "cp|ln|mv|tee|mkdir|rm, sed -i*") {
        files.extend(words.last().map(String::as_str));
    }
    files.extend(option_values(words, "-C").filter(|_| is_command(words, "tar")));
    files.retain(|file| !file.is_empty() && !is_in(file, "&* /dev/*"));
    files
}

/// The name of a step says what an unknown command does, but only if that is all of the step. No part of a setup step is a check.
pub(super) fn interpret_by_name(effects: &mut Effects, step: &Step, job: &Job) {
    let name = step.name.as_ref().unwrap_or(&job.name);
    let applies = match kind_of_name(name) {
        Some(Kind::Publish) => true,
        Some(Kind::Test) if !is_in(&name.to_lowercase(), "*tests* *test *suite") => false,
        _ => step.name.is_some() && shell::statements(&step.script).len() == 1,
    };
    if applies {
        effects.interpret(0, name);
    }
    if step.name.as_deref().is_some_and(only_sets_up) {
        let unknown = effects.all.iter_mut().filter(|effect| effect.kind == Kind::Unknown);
        unknown.for_each(|effect| effect.kind = Kind::Prepare);
    }
}

fn only_sets_up(step_name: &str) -> bool {
    let name = step_name.to_lowercase();
    ["install ", "setup ", "set up ", "configure "].iter().any(|verb| name.starts_with(verb))
        && !name.contains(['&', ','])
        && !mentions(&name, "and")
}

/// A program that an omitted step would have installed or built.
pub(super) fn missing_program(tree: &Tree<'_>, plan: &Plan<'_>, effects: &Effects) -> Option<String> {
    let is_missing = |(program, dir): &&(String, String)| {
        if program.starts_with("./") {
            return plan.actions.is_empty()
                && resolve_path(dir, program).is_some_and(|path| !tree.top().has(&path));
        }
        let is_provided = language(program).is_some()
            || installers::names().any(|name| name == program)
            || is_in(program, "make cmake git env test");
        !is_provided
            && plan.job.steps.iter().any(|step| match step {
                Ok(step) => {
                    step.script.lines().any(|line| mentions(line, "curl wget") && mentions(line, program))
                        && effects.all.iter().all(Effect::is_guess)
                }
                Err(reason) => matches!(reason, Reason::Unavailable(action) if mentions(action, program)),
            })
    };
    effects.programs.iter().find(is_missing).map(|(program, _)| program.clone())
}

/// Python's migrations and the clients of databases run no compiled code.
fn may_need_build(effects: &Effects) -> bool {
    let mut migrations = effects.all.iter().filter(|effect| effect.kind == Kind::Migrate);
    migrations.any(|effect| {
        effect.language != Some(Language::Python)
            && !is_command(&effect.words, "psql|mysql|createdb|createuser")
    })
}

/// Whether a statement reads from a directory that the repository lacks, and that no earlier statement names.
pub(super) fn uses_output(tree: &Tree<'_>, plan: &Plan<'_>, effects: &Effects) -> bool {
    let is_missing = |dir: &str, word: &str| {
        let is_path = word.contains('/')
            && !word.starts_with(['-', '/', '~', '>'])
            && !word.contains([':', '$', '@', '=', ' ']);
        let first =
            word.trim_start_matches("./").split('/').next().filter(|first| is_path && !first.contains('*'));
        let first =
            first.filter(|first| !is_in(first, "node_modules *venv vendor .*") && !first.contains('.'));
        first.is_some_and(|first| {
            resolve_path(dir, first).is_some_and(|path| tree.dir(&path).files().next().is_none())
                && !plan.actions.iter().any(|action| mentions(&action.script.run, first))
        })
    };
    effects.all.iter().any(|effect| {
        let inputs =
            effect.words.windows(2).filter(|pair| !is_in(&pair[0], "> >> -o --out*")).map(|pair| &pair[1]);
        inputs.chain(effect.words.first()).any(|word| is_missing(&effect.dir, word))
    })
}

/// Whether a statement runs in a directory that the repository lacks, and that an earlier check has created.
fn runs_in_output(tree: &Tree<'_>, plan: &Plan<'_>, effects: &Effects) -> bool {
    let is_created = |name: &str| {
        let mut checks = plan.actions.iter().filter(|action| action.purpose().is_some());
        checks.any(|action| action.script.run.split([' ', '/', '=']).any(|word| word == name))
    };
    effects
        .all
        .iter()
        .any(|effect| tree.dir(&effect.dir).files().next().is_none() && effect.dir.split('/').any(is_created))
}

/// What the statement does at this place in the job.
pub(super) fn kind(tree: &Tree<'_>, plan: &Plan<'_>, text: &str, effects: &Effects) -> Kind {
    let is_tracked = |effect: &Effect, file: &str| {
        resolve_path(&effect.dir, file).is_some_and(|path| tree.top().has(&path))
    };
    let written = Vec::from_iter(
        effects
            .all
            .iter()
            .flat_map(|effect| written_files(&effect.words).into_iter().map(move |file| (effect, file))),
    );
    let follows_build =
        plan.effects().any(|effect| effect.kind == Kind::Build && effect.language != Some(Language::Python));
    let copies_output = effects.all.iter().any(|effect| {
        is_command(&effect.words, "cp|mv|rm|ln|tar|chmod")
            && !effect.words.iter().any(|word| is_tracked(effect, word))
    });
    match effects.kind() {
        kind if text.ends_with('&') && kind != Kind::Silent => Kind::Server,
        Kind::Network if is_in(text, "*localhost* *127.0.0.1*") => Kind::Silent,
        Kind::Lint | Kind::Build | Kind::Install
            if mentions(text, "curl wget") && effects.has(Kind::Network) =>
        {
            Kind::Network
        }
        Kind::Build | Kind::Unrelated if mentions(text, "docs storybook") => Kind::Unrelated,
        Kind::Build
            if plan.needs_services()
                && mentions(text, "db database")
                && effects.all.iter().all(Effect::is_guess) =>
        {
            Kind::Migrate
        }
        Kind::Build if mentions(text, "typecheck types check") => Kind::Lint,
        Kind::Lint if effects.has(Kind::Build) && mentions(text, "build") => Kind::Build,
        Kind::Root if effects.runs("sudo apt*") && !effects.has(Kind::Install) => Kind::SystemPackages,
        Kind::Silent | Kind::Prepare
            if written.iter().any(|(_, file)| file.starts_with('/') && !file.starts_with("/tmp")) =>
        {
            Kind::Root
        }
        Kind::Silent | Kind::Prepare if written.iter().any(|(effect, file)| is_tracked(effect, file)) => {
            Kind::Rewrite
        }
        Kind::Silent | Kind::Prepare if text.contains(".git/") => Kind::Silent,
        Kind::Prepare if effects.runs("msgfmt --check*") => Kind::Lint,
        Kind::Silent if !written.is_empty() => Kind::Prepare,
        Kind::Prepare if copies_output && plan.actions.iter().any(|action| action.purpose().is_some()) => {
            Kind::Unknown
        }
        Kind::Unrelated | Kind::GitState if effects.has(Kind::Build) && !effects.needs_clean_tree() => {
            Kind::Build
        }
        Kind::GitState if effects.has(Kind::Install) => Kind::Install,
        // The setup and the refresh run before all checks, so what needs a build has to stay among those.
        Kind::Migrate if follows_build && may_need_build(effects) => Kind::Unknown,
        Kind::Install if plan.has(Kind::Build) && uses_output(tree, plan, effects) => Kind::Unknown,
        Kind::Install | Kind::Prepare | Kind::Migrate if runs_in_output(tree, plan, effects) => Kind::Unknown,
        // Formatting what a build has generated changes no source file.
        Kind::Rewrite if effects.has(Kind::Build) && mentions(text, "build") => Kind::Build,
        Kind::Test
            if effects.runs("vitest --browser*")
                || mentions(text, "e2e playwright selenium") && plan.has(Kind::BrowserInstall) =>
        {
            Kind::BrowserTest
        }
        kind => kind,
    }
}
