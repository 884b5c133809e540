//! What well-known programs do.

use crate::shell::Word;
use crate::text::{self, is_in};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runner {
    Pytest,
    Unittest,
    /// `node --test` or tape.
    Node,
    Jest,
    Vitest,
    Mocha,
    Cargo,
    Go,
    /// Maven or Gradle.
    Java,
}

impl Runner {
    /// Whether the runner exits with `code` when this many tests fail.
    pub fn explains(self, failed: u32, code: i32) -> bool {
        failed > 0
            && match self {
                Self::Cargo => code == 101,
                Self::Mocha => code == 1 || u32::try_from(code) == Ok(failed.min(255)),
                _ => code == 1,
            }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Test(Runner),
    Lint,
    Build,
    /// A known program that runs no tests.
    Utility,
    /// Checks nothing, like `echo`.
    Message,
    /// A Python or JavaScript file of the project that does not mention tests.
    Script,
    /// One unknown program.
    Program,
    /// Any number of unknown steps.
    Opaque,
    /// A program such as make or npm, which only runs the commands that its step contains.
    Caller,
    /// Runs a script in several packages, and labels the output of each.
    Workspace(TaskRunner),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskRunner {
    Npm,
    Pnpm,
    Turbo,
}

/// A program that runs the rest of its command line once and passes on the exit code.
struct Wrapper {
    programs: &'static str,
    subcommand: Option<&'static str>,
    /// Options that are followed by a value.
    valued: &'static str,
}

const WRAPPERS: [Wrapper; 11] = [
    Wrapper {
        programs: "env cross-env exec command time nice nohup xvfb-run",
        subcommand: None,
        valued: "-u -n -s --server-args",
    },
    Wrapper { programs: "timeout", subcommand: None, valued: "-k -s" },
    Wrapper {
        programs: "npx pnpx bunx uvx",
        subcommand: None,
        valued: "-p --package --from --with --python",
    },
    Wrapper { programs: "dotenv env-cmd", subcommand: None, valued: "-e -f -v" },
    Wrapper { programs: "php", subcommand: None, valued: "-d" },
    Wrapper {
        programs: "nyc c8",
        subcommand: None,
        valued: "-r --reporter -x --exclude -n --include -o -i --require --lines --branches --functions \
            --statements",
    },
    Wrapper { programs: "bundle mise", subcommand: Some("exec"), valued: "--gemfile" },
    Wrapper {
        programs: "uv",
        subcommand: Some("run"),
        valued: "--with --extra --group --only-group -p --python --package --project --env-file \
            --with-requirements --from --directory",
    },
    Wrapper {
        programs: "poetry pipenv pdm pipx",
        subcommand: Some("run"),
        valued: "-p --python --project -C --directory",
    },
    Wrapper { programs: "dotenvx", subcommand: Some("run"), valued: "-f" },
    Wrapper {
        programs: "coverage",
        subcommand: Some("run"),
        valued: "--source --rcfile --omit --include --data-file --concurrency",
    },
];

fn is_python(program: &str) -> bool {
    is_in(program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'), "python pypy")
}

pub(crate) fn name(word: &Word) -> &str {
    let name = text::base_name(&word.text);
    if word.text.contains("node_modules/") { text::before(name, ".") } else { text::before(name, "@") }
}

/// How many words at the start are an assignment or one wrapper.
pub(crate) fn wrapper_length(words: &[Word]) -> Option<usize> {
    let first = words.first()?;
    if first.is_assignment() {
        return Some(1);
    }
    let program = name(first);
    let arg = |index: usize| words.get(index).map(|word| word.text.as_str());
    let skip_options = |mut index: usize, valued: &str| {
        while arg(index)?.starts_with('-') {
            // These take a script, change the directory, repeat the command, or only look it up.
            let option = text::before(arg(index)?, "=");
            if is_in(option, "-c --call -C --chdir -w --workspace --workspaces -ws --recursive")
                && !is_in(option, valued)
                && program != "dotenv"
                || program == "command"
            {
                return None;
            }
            index += 1 + usize::from(is_in(arg(index)?, valued));
        }
        Some(index)
    };
    if is_python(program) {
        return skip_options(1, "-W -X");
    }
    if program == "node" {
        let index = skip_options(1, "-r --require --import --loader")?;
        let is_mode =
            words[..index].iter().any(|word| is_in(&word.text, "--test --run --check -e -p --eval"));
        return (!is_mode).then_some(index);
    }
    let wrapper = WRAPPERS.iter().find(|wrapper| is_in(program, wrapper.programs))?;
    let mut index = skip_options(1, wrapper.valued)? + usize::from(program == "timeout");
    if let Some(subcommand) = wrapper.subcommand {
        index += usize::from(program == "uv" && arg(index)? == "tool");
        index = skip_options(index + 1, wrapper.valued).filter(|_| arg(index) == Some(subcommand))?;
    }
    (!is_in(arg(index)?, "report merge check-coverage")).then_some(index)
}

const LINTERS: &str = "eslint oxlint biome prettier stylelint standard semistandard xo jshint tslint \
    markdownlint markdownlint-cli2 knip svelte-check ruff flake8 pyflakes pycodestyle pydocstyle pylint \
    mypy pyright basedpyright ty black isort bandit codespell rustfmt gofmt goimports golangci-lint \
    staticcheck shellcheck shfmt actionlint yamllint hadolint rubocop standardrb ktlint clang-format";
const BUILDERS: &str =
    "webpack rollup esbuild tsup tsdown babel swc unbuild compileall sphinx-build javac cc gcc g++ clang";
const UTILITIES: &str = "mkdir rm rimraf cp mv ln touch chmod cat ls pwd date sleep test [ false grep diff \
    cmp sed git pip pip3 coverage nyc c8 prisma alembic createdb psql pg_isready venv";
/// These run several commands, of which a failure may skip some.
const TASK_RUNNERS: &str = "rake nox hatch grunt gulp find docker podman composer exit";

pub(crate) fn kind(program: &str, args: &[&str]) -> Kind {
    let subcommand = args.iter().copied().find(|arg| !arg.starts_with(['-', '+']));
    let has = |list| args.iter().any(|arg| is_in(arg, list));
    match (program, subcommand) {
        (_, None) if args == ["--version"] => Kind::Utility,
        ("pytest" | "py.test" | "pytest-3", _) => Kind::Test(Runner::Pytest),
        ("unittest", _) | ("manage.py" | "django" | "django-admin", Some("test")) => {
            Kind::Test(Runner::Unittest)
        }
        ("node" | "tsx", _) if has("--test") => Kind::Test(Runner::Node),
        ("tape", _) => Kind::Test(Runner::Node),
        ("jest", _) | ("react-scripts", Some("test")) => Kind::Test(Runner::Jest),
        ("vitest", _) => Kind::Test(Runner::Vitest),
        ("mocha" | "_mocha" | "ts-mocha", _) => Kind::Test(Runner::Mocha),
        ("cargo", Some("test" | "t")) => Kind::Test(Runner::Cargo),
        ("go", Some("test")) => Kind::Test(Runner::Go),
        ("mvn" | "mvnw" | "gradle" | "gradlew", _) => Kind::Test(Runner::Java),
        ("node", _) if has("--check -c") => Kind::Lint,
        ("tsc" | "vue-tsc", _) if has("--noEmit") => Kind::Lint,
        ("cargo", Some("clippy" | "fmt" | "check"))
        | ("go", Some("vet" | "fmt"))
        | ("next" | "ng" | "deno", Some("lint")) => Kind::Lint,
        ("tsc" | "vue-tsc", _) | ("cargo", Some("doc")) => Kind::Build,
        (
            "cargo" | "go" | "vite" | "next" | "nuxt" | "ng" | "astro" | "react-scripts" | "uv" | "poetry",
            Some("build"),
        ) => Kind::Build,
        ("npm" | "pnpm" | "yarn" | "uv" | "poetry" | "bundle", Some("ci" | "install" | "sync"))
        | ("go", Some("mod" | "generate"))
        | ("manage.py", Some("check" | "migrate" | "makemigrations" | "collectstatic")) => Kind::Utility,
        ("echo" | "printf" | "true" | ":", _) => Kind::Message,
        _ if is_in(program, LINTERS) => Kind::Lint,
        _ if is_in(program, BUILDERS) => Kind::Build,
        _ if is_in(program, UTILITIES) => Kind::Utility,
        _ if is_in(program, TASK_RUNNERS) => Kind::Opaque,
        _ => Kind::Program,
    }
}

/// Classifies a Python or JavaScript file by its text.
pub(crate) fn script_kind(source: &str) -> Kind {
    let last_line = source.trim_end().lines().next_back().unwrap_or_default().trim();
    if last_line.starts_with("unittest.main(") {
        Kind::Test(Runner::Unittest)
    } else if text::contains_any(source, &["'node:test'", "\"node:test\"", "'tape'", "\"tape\""]) {
        Kind::Test(Runner::Node)
    } else if text::contains_any(
        source,
        &["test", "jest", "mocha", "child_process", "execa", "subprocess", "os.system"],
    ) {
        Kind::Program
    } else {
        Kind::Script
    }
}
