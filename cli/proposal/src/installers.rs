//! Installs the package managers and similar programs that CI gets from an action or from its runner.

use crate::packages::Language;
use crate::shell::quote;
use crate::stacks::node::Manager;
use crate::tree::Dir;

/// Each program, with its registry and its package there.
const HELPERS: [(&str, Language, &str); 23] = [
    ("pnpm", Language::Node, "pnpm"),
    ("yarn", Language::Node, "yarn"),
    ("bun", Language::Node, "bun"),
    ("deno", Language::Node, "deno"),
    ("uv", Language::Python, "uv"),
    ("poetry", Language::Python, "poetry"),
    ("pdm", Language::Python, "pdm"),
    ("pipenv", Language::Python, "pipenv"),
    ("pipx", Language::Python, "pipx"),
    ("hatch", Language::Python, "hatch"),
    ("tox", Language::Python, "tox"),
    ("nox", Language::Python, "nox"),
    ("ruff", Language::Python, "ruff"),
    ("black", Language::Python, "black"),
    ("isort", Language::Python, "isort"),
    ("flake8", Language::Python, "flake8"),
    ("just", Language::Python, "rust-just"),
    ("task", Language::Python, "go-task-bin"),
    ("cargo-nextest", Language::Rust, "cargo-nextest"),
    ("wasm-pack", Language::Rust, "wasm-pack"),
    ("trunk", Language::Rust, "trunk"),
    ("sqlx", Language::Rust, "sqlx-cli"),
    ("gotestsum", Language::Go, "gotest.tools/gotestsum"),
];

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    HELPERS.iter().map(|(name, ..)| *name)
}

/// The command that installs `program` for use in `dir`, and the language that this needs.
pub(crate) fn install(dir: Dir<'_>, program: &str, version: Option<&str>) -> Option<(Language, String)> {
    let (_, language, package) = HELPERS.iter().find(|(name, ..)| *name == program)?;
    let version = version.map(|text| text.trim_start_matches(['v', '^', '~']).trim_end_matches(".x"));
    let version = version.filter(|text| text.starts_with(char::is_numeric) && text.len() < 20);
    let pinned =
        |separator: &str, suffix: &str| {
            quote(&version.map_or_else(
                || (*package).into(),
                |version| format!("{package}{separator}{version}{suffix}"),
            ))
        };
    let command = match language {
        Language::Node => {
            format!("npm install -g {}", quote(&Manager::of(dir).package_for(program, version)))
        }
        Language::Python if version.is_some_and(|text| text.matches('.').count() < 2) => {
            format!("pip install {}", pinned("==", ".*"))
        }
        Language::Python => format!("pip install {}", pinned("==", "")),
        Language::Go => format!("go install {package}@latest"),
        _ => format!("cargo install --locked {}", pinned("@", "")),
    };
    Some((*language, command))
}
