//! Knows for each package manager how a project is installed and tested.

mod node;
mod python;
mod python_needs;

use crate::ci::{Words, after};
use crate::tree::Dir;
use crate::{Check, join, quote};

/// A directory with one of these is a package.
pub(crate) const MANIFESTS: [&str; 12] = [
    "package.json",
    "pyproject.toml",
    "setup.py",
    "requirements.txt",
    "Cargo.toml",
    "go.mod",
    "pom.xml",
    "build.gradle",
    "build.gradle.kts",
    "Gemfile",
    "composer.json",
    "mix.exs",
];

/// What one package manager needs in one directory.
#[derive(Debug)]
pub(crate) struct Stack {
    pub(crate) manifest: &'static str,
    /// The preset with its public registry.
    pub(crate) registry: &'static str,
    /// Lines that install the package manager itself where a host lacks it.
    pub(crate) tools: Vec<String>,
    pub(crate) setup: Vec<String>,
    pub(crate) checks: Vec<Check>,
}

impl Stack {
    fn new(
        manifest: &'static str,
        registry: &'static str,
        setup: impl Into<String>,
        checks: impl IntoIterator<Item = Check>,
    ) -> Self {
        Self {
            manifest,
            registry,
            tools: Vec::new(),
            setup: vec![setup.into()],
            checks: checks.into_iter().collect(),
        }
    }
}

fn unless_installed(program: &str, install: &str) -> String {
    format!("command -v {program} || {install}")
}

/// `ci` has the commands that CI runs in this directory.
pub(crate) fn detect(dir: Dir<'_>, ci: &[Words]) -> impl Iterator<Item = Stack> + use<> {
    let java = maven(dir).or_else(|| gradle(dir));
    [
        node::detect(dir, ci),
        python::detect(dir, ci),
        cargo(dir, ci),
        go(dir, ci),
        java,
        bundler(dir),
        composer(dir),
        mix(dir),
    ]
    .into_iter()
    .flatten()
}

fn first_used(dir: Dir<'_>, names: &[&'static str]) -> Option<&'static str> {
    names.iter().copied().find(|name| dir.uses(name))
}

fn cargo(dir: Dir<'_>, ci: &[Words]) -> Option<Stack> {
    let manifest = first_used(dir, &["Cargo.toml"])?;
    let usual =
        if dir.data(manifest)["workspace"].is_object() { "cargo test --workspace" } else { "cargo test" };
    // CI also runs parts of the tests, for other targets and with fewer features. Only its choice of more features is taken.
    let features = |options: &[String]| match options.iter().position(|word| word.starts_with("--features")) {
        _ if options
            .iter()
            .any(|word| ["--no-default-features", "--target", "-p"].contains(&word.as_str())) =>
        {
            None
        }
        _ if options.iter().any(|word| word == "--all-features") => Some("--all-features".into()),
        Some(at) => options.get(at..=at + usize::from(options[at] == "--features")).map(join),
        None => None,
    };
    let wider = ci.iter().find_map(|words| {
        features(after(words, "cargo test").or_else(|| after(words, "cargo nextest run"))?)
    });
    let lint = |name: &str, needed: &str| {
        let found = ci.iter().find(|words| {
            after(words, name).is_some()
                && words.iter().any(|word| word == needed)
                && !words.contains(&"--fix".into())
        });
        found.map(|words| Check::optional(join(words)))
    };
    let test = Check::test_or(wider.map(|features| format!("{usual} {features}")), usual);
    let checks = [lint("cargo fmt", "--check"), lint("cargo clippy", "clippy"), Some(test)];
    let setup = if dir.uses("Cargo.lock") { "cargo fetch --locked" } else { "cargo fetch" };
    Some(Stack::new(manifest, "@cargo", setup, checks.into_iter().flatten()))
}

fn go(dir: Dir<'_>, ci: &[Words]) -> Option<Stack> {
    let manifest = first_used(dir, &["go.mod"])?;
    let lacks_sums = !dir.uses("go.sum") && dir.text(manifest).contains("require");
    let vet =
        ci.iter().any(|words| after(words, "go vet").is_some()).then(|| Check::optional("go vet ./..."));
    let setup = if lacks_sums { "go mod tidy" } else { "go mod download" };
    Some(Stack::new(manifest, "@go", setup, vet.into_iter().chain([Check::test("go test ./...")])))
}

fn maven(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["pom.xml"])?;
    let program = if dir.has("mvnw") { "sh mvnw" } else { "mvn" };
    Some(Stack::new(
        manifest,
        "@maven",
        format!("{program} -B test-compile"),
        [Check::test(format!("{program} -B test"))],
    ))
}

fn gradle(dir: Dir<'_>) -> Option<Stack> {
    let manifest =
        first_used(dir, &["build.gradle", "build.gradle.kts", "settings.gradle", "settings.gradle.kts"])?;
    let program = if dir.has("gradlew") { "bash gradlew" } else { "gradle" };
    Some(Stack::new(
        manifest,
        "@maven",
        format!("{program} testClasses"),
        [Check::test(format!("{program} test"))],
    ))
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
    Some(Stack::new(
        manifest,
        "@rubygems",
        "bundle install",
        test.map(|test| Check::test(format!("bundle exec {test}"))),
    ))
}

fn composer(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["composer.json"])?;
    let script = dir.data(manifest)["scripts"].get("test").map(|_| "composer test");
    let test = script
        .or_else(|| first_used(dir, &["phpunit.xml", "phpunit.xml.dist"]).map(|_| "vendor/bin/phpunit"));
    Some(Stack::new(manifest, "@composer", "composer install --no-interaction", test.map(Check::test)))
}

fn mix(dir: Dir<'_>) -> Option<Stack> {
    let manifest = first_used(dir, &["mix.exs"])?;
    Some(Stack::new(
        manifest,
        "@hex",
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
