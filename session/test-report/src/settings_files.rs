//! The one table of the files that configure test runners, linters, type checkers and coverage tools.

use crate::text;

/// A tool that checks run.
#[derive(Debug)]
pub struct Tool {
    pub name: &'static str,
    /// The names of its own files, separated by spaces like the other lists. A `*` stands for any text.
    files: &'static str,
    /// Its tables and sections in the [`SHARED_FILES`], without `tool.` or `tool:`.
    sections: &'static str,
    /// Its keys in `package.json`.
    keys: &'static str,
}

/// The TOML and INI files in which several tools have sections.
pub const SHARED_FILES: [&str; 4] = ["pyproject.toml", "setup.cfg", "tox.ini", "Cargo.toml"];

const fn tool(name: &'static str, files: &'static str, sections: &'static str, keys: &'static str) -> Tool {
    Tool { name, files, sections, keys }
}

const TOOLS: &[Tool] = &[
    // Test runners
    tool("pytest", "pytest.ini .pytest.ini pytest.toml .pytest.toml", "pytest", ""),
    tool("tox", "tox.toml", "tox testenv", ""),
    tool("nox", "noxfile.py", "", ""),
    tool("jest", "jest.config.* jest.*.config.*", "", "jest"),
    tool(
        "vitest",
        "vitest.config.* vitest.*.config.* vitest.workspace.* vitest.projects.* vitest.shared.* vite.config.*",
        "",
        "vitest",
    ),
    tool("mocha", ".mocharc* mocha.opts", "", "mocha"),
    tool("ava", "ava.config.*", "", "ava"),
    tool("tap", ".taprc", "", "tap"),
    tool("playwright", "playwright.config.*", "", ""),
    tool("cypress", "cypress.config.*", "", ""),
    tool("karma", "karma.conf.*", "", ""),
    tool("phpunit", "phpunit.xml*", "", ""),
    tool("rspec", ".rspec", "", ""),
    tool("nextest", "nextest.toml", "", ""),
    tool("turbo", "turbo.json turbo.jsonc", "", ""),
    tool("nx", "nx.json", "", "nx"),
    // Coverage
    tool("coverage", ".coveragerc .coveragerc.toml", "coverage", ""),
    tool("nyc", ".nycrc* nyc.config.*", "", "nyc"),
    tool("c8", ".c8rc*", "", "c8"),
    // Type checkers
    tool("tsc", "tsconfig*.json jsconfig.json", "", ""),
    tool("mypy", "mypy.ini .mypy.ini", "mypy", ""),
    tool("pyright", "pyrightconfig.json", "pyright basedpyright", ""),
    tool("ty", "ty.toml", "ty", ""),
    tool("phpstan", "phpstan.neon*", "", ""),
    // Linters and formatters
    tool("ruff", "ruff.toml .ruff.toml", "ruff", ""),
    tool("flake8", ".flake8", "flake8 pycodestyle pydocstyle", ""),
    tool("pylint", "pylintrc .pylintrc pylintrc.toml .pylintrc.toml", "pylint", ""),
    tool("black", "", "black", ""),
    tool("isort", ".isort.cfg", "isort", ""),
    tool("bandit", ".bandit", "bandit", ""),
    tool("codespell", ".codespellrc", "codespell", ""),
    tool("pre-commit", ".pre-commit-config.yaml .pre-commit-config.yml", "", ""),
    tool("eslint", "eslint.config.* .eslintrc* .eslintignore", "", "eslintConfig eslintIgnore xo standard"),
    tool("prettier", "prettier.config.* .prettierrc* .prettierignore", "", "prettier"),
    tool("biome", "biome.json biome.jsonc", "", ""),
    tool("oxlint", ".oxlintrc*", "", ""),
    tool("stylelint", "stylelint.config.* .stylelintrc* .stylelintignore", "", "stylelint"),
    tool("clippy", "clippy.toml .clippy.toml", "lints workspace.lints", ""),
    tool("rustfmt", "rustfmt.toml .rustfmt.toml", "", ""),
    tool("golangci-lint", ".golangci.*", "", ""),
    tool("staticcheck", "staticcheck.conf", "", ""),
    tool("rubocop", ".rubocop*.yml", "", ""),
    tool("shellcheck", ".shellcheckrc", "", ""),
];

impl Tool {
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        TOOLS.iter().find(|tool| tool.name == name)
    }

    /// The tool that has a file of its own at `path`.
    #[must_use]
    pub fn of_file(path: &str) -> Option<&'static Self> {
        TOOLS.iter().find(|tool| tool.owns(text::base_name(path)))
    }

    /// The tool that a section of a shared file belongs to. `header` is such as `[tool.ruff.lint]` or `[coverage:report]`.
    #[must_use]
    pub fn of_section(header: &str) -> Option<&'static Self> {
        let name = text::before(header.trim_start_matches(['[', ' ']), "]").trim();
        let name = name.strip_prefix("tool.").or_else(|| name.strip_prefix("tool:")).unwrap_or(name);
        let is_within = |section: &str| {
            name.strip_prefix(section)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':', '-']))
        };
        TOOLS.iter().find(|tool| tool.sections.split_whitespace().any(is_within))
    }

    /// The keys of `package.json` that configure any tool.
    pub fn package_keys() -> impl Iterator<Item = &'static str> {
        TOOLS.iter().flat_map(|tool| tool.keys.split_whitespace())
    }

    fn owns(&self, name: &str) -> bool {
        self.files.split_whitespace().any(|pattern| text::is_like(name, pattern))
    }

    /// For a test runner, whether a file with this name can have some of its settings.
    #[must_use]
    pub fn reads(&self, name: &str) -> bool {
        self.owns(name) || (!self.sections.is_empty() && SHARED_FILES.contains(&name) && name != "Cargo.toml")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_sections_have_their_tools() {
        for (place, expected) in [
            ("web/vite.config.js", Some("vitest")),
            ("vitest.unit.config.mts", Some("vitest")),
            ("tsconfig.build.json", Some("tsc")),
            ("tsconfig.json.md", None),
            (".pytest.toml", Some("pytest")),
            ("tox.toml", Some("tox")),
            ("src/eslint.js", None),
            ("[tool.ruff.lint]", Some("ruff")),
            ("[[tool.mypy.overrides]] # legacy", Some("mypy")),
            ("[mypy-vendor.*]", Some("mypy")),
            ("[tool:pytest]", Some("pytest")),
            ("[coverage:report]", Some("coverage")),
            ("[workspace.lints.clippy]", Some("clippy")),
            ("[tool.typos]", None),
            ("[tool.poetry.dependencies]", None),
        ] {
            let found = if place.starts_with('[') { Tool::of_section(place) } else { Tool::of_file(place) };
            assert_eq!(found.map(|tool| tool.name), expected, "{place}");
        }
    }
}
