//! Adds commands from manifests for the packages that no translated job tests.

use std::collections::BTreeSet;

use crate::effects::{Effects, Kind};
use crate::stacks::{self, Stack};
use crate::translate::{Installed, browsers, coverage};
use crate::tree::Tree;
use crate::{
    Check, Language, Omission, Origin, Package, Proposal, Purpose, Reason, Role, Script, add_step, containers,
};

fn has_tests(stack: &Stack) -> bool {
    stack.checks.iter().any(Check::is_required)
}

pub(crate) fn add_untested(proposal: &mut Proposal, tree: &Tree<'_>, installed: &mut Installed) {
    let layout = proposal.layout.clone();
    let found =
        Vec::from_iter(layout.iter().filter_map(|package| Some((package, stacks::detect(tree, package)?))));
    let has_ci_checks = !proposal.checks.is_empty();
    let has_ci_tests = proposal.checks.iter().any(Check::is_required);
    let tested_dirs = BTreeSet::from_iter(
        found.iter().filter(|(_, stack)| has_tests(stack)).map(|(package, _)| package.dir.as_str()),
    );
    for (package, mut stack) in found {
        let is_covered = proposal.checks.iter().any(|check| check.covers.contains(package));
        if let Some(check) = proposal.checks.iter().find(|check| check.tests(package)) {
            // A script at the top may run the tests of a package that nothing installs.
            if !has_ci_tests && package.language == Language::Node && !installed.has(package) {
                let origin = check.origin.clone();
                install(proposal, tree, installed, package, &stack, &origin);
            }
            continue;
        }
        if only_forwards(proposal, tree, package, &stack) {
            continue;
        }
        // A front end can share its directory with the back end.
        let is_front_end = package.language == Language::Node
            && !is_covered
            && package.workspace.is_none()
            && tested_dirs.contains(package.dir.as_str())
            && stack.checks.iter().any(|check| check.purpose == Purpose::Build);
        if !has_tests(&stack) && !is_front_end {
            // A manifest without tests beside one with tests is mostly for a formatter or the documentation.
            if tested_dirs.contains(package.dir.as_str()) && !installed.has(package) && !is_covered {
                tree.note(format!(
                    "{} is not installed, since it has no tests",
                    tree.dir(&package.dir).join(stack.manifest)
                ));
            }
            let is_secondary = has_ci_tests || tested_dirs.contains("") || package.dir.contains('/');
            let is_idle = stack.checks.is_empty() || package.dir.is_empty();
            if is_covered
                || package.workspace.is_some()
                || tested_dirs.contains(package.dir.as_str())
                || is_secondary && is_idle
            {
                continue;
            }
        }
        if is_covered {
            stack.checks.retain(Check::is_required);
        }
        for check in &mut stack.checks {
            // Tests that CI does not run may have been broken for a long time.
            if has_ci_tests && !package.dir.is_empty() {
                check.role = Role::Optional;
            }
            check.script.variables.extend(has_ci_checks.then(|| ("CI".into(), "true".into())));
        }
        add(proposal, tree, installed, package, stack);
    }
    if !proposal.has_tests() {
        let covers = layout.iter().filter(|package| package.dir.is_empty()).cloned().collect();
        proposal.checks.extend(stacks::test_script(tree.top()).map(|check| Check { covers, ..check }));
    }
    if !has_ci_tests && proposal.services.is_none() {
        proposal.services = containers::of_compose_file(tree);
    }
}

/// Whether the package's test script only runs the suites of other packages, and would repeat a check.
fn only_forwards(proposal: &Proposal, tree: &Tree<'_>, package: &Package, stack: &Stack) -> bool {
    stack.checks.iter().filter(|check| check.is_required()).any(|check| {
        let effects = Effects::of(tree, &proposal.layout, &package.dir, &check.script.run);
        let purpose = if effects.has(Kind::Test) { Purpose::Test } else { Purpose::BrowserTest };
        let covers = coverage(tree, &proposal.layout, &effects);
        (covers.iter().all(|other| other != package) || purpose == Purpose::BrowserTest)
            && covers.iter().any(|package| {
                proposal.checks.iter().any(|other| other.purpose == purpose && other.covers.contains(package))
            })
    })
}

fn install(
    proposal: &mut Proposal,
    tree: &Tree<'_>,
    installed: &mut Installed,
    package: &Package,
    stack: &Stack,
    origin: &Origin,
) {
    let scripts = stack.setup.iter().chain(stack.checks.iter().map(|check| &check.script.run));
    let programs = Vec::from_iter(
        scripts.flat_map(|run| Effects::of(tree, &proposal.layout, &package.dir, run).programs),
    );
    let managers = programs
        .iter()
        .filter_map(|(program, dir)| Some((program, stacks::bootstrap(tree.dir(dir), program)?)));
    for (program, run) in managers {
        add_step(&mut proposal.setup, installed.helper(program, run), origin);
    }
    for run in &stack.setup {
        let script = Script::new(package.root(), run);
        let script = if package.language == Language::Python {
            installed.python(script)
        } else {
            installed.dependencies(package.language, package.root(), script)
        };
        add_step(&mut proposal.setup, script, origin);
    }
    installed.use_language(proposal, tree.dir(package.root()), package.language, &origin.name);
}

fn add(proposal: &mut Proposal, tree: &Tree<'_>, installed: &mut Installed, package: &Package, stack: Stack) {
    let origin = Origin { name: tree.dir(&package.dir).join(stack.manifest), ..Origin::default() };
    install(proposal, tree, installed, package, &stack, &origin);
    for mut check in stack.checks {
        let effects = Effects::of(tree, &proposal.layout, &package.dir, &check.script.run);
        if effects.kind() == Kind::Publish {
            tree.omit(Omission::of_command(&check.script.run, Reason::Publishes));
            continue;
        }
        if effects.kind() == Kind::BrowserTest && effects.all.iter().all(|effect| effect.kind != Kind::Test) {
            // These are probably the tests that CI's own command cannot run here.
            if tree.has_unrun_suites() {
                tree.omit(Omission::of_command(&check.script.run, Reason::Server));
                continue;
            }
            check.role = Role::Optional;
            check.purpose = Purpose::BrowserTest;
        }
        browsers::add(proposal, tree, &Vec::from_iter(&effects.all), &origin, browsers::Download::Optional);
        check.script.dir.clone_from(&package.dir);
        check.covers = coverage(tree, &proposal.layout, &effects);
        check.covers.insert(package.clone());
        check.origin = origin.clone();
        if !proposal.checks.iter().any(|other| other.script.is_same_command(&check.script)) {
            // A back end may embed what its front end builds.
            let place = proposal
                .checks
                .iter()
                .position(|other| check.purpose == Purpose::Build && other.is_required());
            proposal.checks.insert(place.unwrap_or(proposal.checks.len()), check);
        }
    }
}
