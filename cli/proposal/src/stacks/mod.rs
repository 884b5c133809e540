//! Knows for each package manager how a project is installed and tested.

pub(crate) mod node;
mod python;
mod python_needs;

use crate::shell::quote;
use crate::tree::{Dir, Tree};
use crate::{Check, Language, Package};

/// Debian's pip refuses `--user` otherwise, although that is the session's own home.
pub(crate) const PIP_FOR_USER: &str = "PIP_BREAK_SYSTEM_PACKAGES=1 pip3 install --user";

/// What one package manager needs in one directory.
#[derive(Debug)]
pub(crate) struct Stack {
    pub(crate) manifest: &'static str,
    pub(crate) setup: Vec<String>,
    pub(crate) checks: Vec<Check>,
}

impl Stack {
    fn new(
        manifest: &'static str,
        setup: impl Into<String>,
        checks: impl IntoIterator<Item = Check>,
    ) -> Self {
        Self { manifest, setup: vec![setup.into()], checks: checks.into_iter().collect() }
    }
}

fn unless_installed(program: &str, install: &str) -> String {
    format!("command -v {program} || {install}")
}

/// The command that installs a package manager where a host lacks it.
pub(crate) fn bootstrap(dir: Dir<'_>, program: &str) -> Option<String> {
    match program {
        "pnpm" | "yarn" | "bun" => Some(node::Manager::of(dir).bootstrap(program)),
        "uv" | "poetry" | "pdm" | "pipenv" => {
            Some(unless_installed(program, &format!("{PIP_FOR_USER} {program}")))
        }
        _ => None,
    }
}

/// Adapts a manifest's command to the Python environment that the host provides.
pub(crate) fn without_virtualenv(run: &str) -> Option<String> {
    (!run.starts_with("python3 -m venv"))
        .then(|| run.replace(". .venv/bin/activate && ", "").replace(".venv/bin/", ""))
}

/// A package's usual test command, for the environment of a translated job.
pub(crate) fn test_command(tree: &Tree<'_>, package: &Package) -> Option<String> {
    without_virtualenv(&detect(tree, package)?.checks.into_iter().find(Check::is_required)?.script.run)
}

pub(crate) fn detect(tree: &Tree<'_>, package: &Package) -> Option<Stack> {
    let dir = tree.dir(&package.dir);
    match package.language {
        Language::Node => node::detect(dir),
        Language::Python => python::detect(dir, tree.dir(package.root())),
        Language::Rust => cargo(dir),
        Language::Go => go(dir),
        Language::Java => maven(dir).or_else(|| gradle(dir)),
        Language::Ruby => bundler(dir),
        Language::Php => composer(dir),
        Language::Elixir => mix(dir),
        Language::DotNet => None,
    }
}

fn first_used(dir: Dir<'_>, names: &[&'static str]) -> Option<&'static str> {
    names.iter().copied().find(|name| dir.uses(name))
}

fn cargo(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["Cargo.toml"])?;
    let usual =
        if dir.data(manifest)["workspace"].is_object() { "cargo test --workspace" } else { "cargo test" };
    let setup = if dir.uses("Cargo.lock") { "cargo fetch --locked" } else { "cargo fetch" };
    Some(Stack::new(manifest, setup, [Check::test(usual)]))
}

fn go(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["go.mod"])?;
    let lacks_sums = !dir.uses("go.sum") && dir.text(manifest).contains("require");
    let setup = if lacks_sums { "go mod tidy" } else { "go mod download" };
    Some(Stack::new(manifest, setup, [Check::test("go test ./...")]))
}

fn maven(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["pom.xml"])?;
    let program = if dir.has("mvnw") { "sh mvnw" } else { "mvn" };
    Some(Stack::new(
        manifest,
        format!("{program} -B test-compile"),
        [Check::test(format!("{program} -B test"))],
    ))
}

fn gradle(dir: Dir<'_>) -> Option<Stack> {
    let manifest =
        first_used(dir, &["build.gradle", "build.gradle.kts", "settings.gradle", "settings.gradle.kts"])?;
    let program = if dir.has("gradlew") { "bash gradlew" } else { "gradle" };
    Some(Stack::new(manifest, format!("{program} testClasses"), [Check::test(format!("{program} test"))]))
}

fn bundler(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["Gemfile"])?;
    let test = if dir.files().any(|path| path.starts_with("spec/") && path.ends_with("_spec.rb")) {
        Some("rspec")
    } else if dir.has("Rakefile") && dir.files().any(|path| path.starts_with("test/")) {
        Some("rake test")
    } else {
        let has_tests = dir
            .files()
            .any(|path| path.ends_with("_test.rb") && (path.starts_with("test/") || !path.contains('/')));
        has_tests.then_some("ruby -Ilib -Itest -e 'Dir[%q(./{,test/**/}*_test.rb)].each { require _1 }'")
    };
    Some(Stack::new(manifest, "bundle install", test.map(|test| Check::test(format!("bundle exec {test}")))))
}

fn composer(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["composer.json"])?;
    let script = dir.data(manifest)["scripts"].get("test").map(|_| "composer test");
    let test = script
        .or_else(|| first_used(dir, &["phpunit.xml", "phpunit.xml.dist"]).map(|_| "vendor/bin/phpunit"));
    Some(Stack::new(manifest, "composer install --no-interaction", test.map(Check::test)))
}

fn mix(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["mix.exs"])?;
    Some(Stack::new(
        manifest,
        "mix local.hex --force --if-missing && mix deps.get",
        [Check::test("mix test")],
    ))
}

/// For a repository whose package manager knows of no tests.
pub(crate) fn test_script(dir: Dir<'_>) -> Option<Check> {
    let makefile = dir.text("Makefile");
    let has_target = |name: &&str| {
        makefile
            .lines()
            .any(|line| line.split_once(':').is_some_and(|(target, _)| target.trim_end() == *name))
    };
    if let Some(target) =
        ["test", "tests", "check"].into_iter().find(has_target).filter(|_| dir.uses("Makefile"))
    {
        return Some(Check::test(format!("make {target}")));
    }
    let script = first_used(
        dir,
        &["test.sh", "run_tests.sh", "run-tests.sh", "scripts/test.sh", "scripts/test", "script/test"],
    )?;
    // The file need not be executable.
    let text = dir.text(script);
    let first_line = text.lines().next().filter(|line| line.starts_with("#!"));
    let program = first_line
        .and_then(|line| line.split(['/', ' ']).rfind(|word| word.starts_with(char::is_alphabetic)));
    Some(Check::test(format!("{} {script}", quote(program.unwrap_or("sh")))))
}
