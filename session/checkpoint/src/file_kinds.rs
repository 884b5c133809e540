//! Sorts the changed files that are neither tests nor the settings of a tool. It goes by their names.

use stratavore_settings::project::NAME;

use crate::test_changes::matches;

const LOCK_FILES: &str = "*.lock *.lockb *.lockfile *-lock.json *-lock.yaml *.lock.json npm-shrinkwrap.json";
const DEPENDENCY_FILES: &str = "*requirements*.txt requirements/*.txt constraints*.txt Cargo.toml Pipfile setup.py go.mod go.sum Gemfile pom.xml *.gradle *.gradle.kts";
const CI_FILES: &str = ".github/workflows .github/actions .gitea/workflows .forgejo/workflows .gitlab-ci.yml .gitlab/ci .circleci .buildkite \
    .woodpecker .woodpecker.y*ml .travis.yml .drone.yml Jenkinsfile* azure-pipelines*.y*ml bitbucket-pipelines.yml appveyor.yml .appveyor.yml";
/// The languages for which coverage is measured.
const SOURCE_EXTENSIONS: &str =
    "py js jsx mjs cjs ts tsx mts cts vue svelte go rs rb java kt scala php c cc cpp cs swift dart ex lua";
const OTHER_CODE_EXTENSIONS: &str = "pyi pyx h hpp exs erl zig hs ml clj r jl pl sql graphql gql proto prisma html htm css scss sass less astro \
    erb jinja jinja2 j2 hbs ejs njk tmpl tpl twig po pot mo svg png jpg jpeg gif webp avif ico woff woff2 ttf otf mp3 mp4 pdf csv tsv typed";
const DOCUMENT_EXTENSIONS: &str = "md mdx markdown rst adoc";
const DOCUMENT_NAMES: &str = "readme license licence copying notice authors contributors changelog changes history news codeowners citation";
const DOCUMENT_DIRS: &str =
    "doc docs changelog changelog.d changes news newsfragments .changeset issue_template";
/// Git and the forge read these, and no check does.
const HOUSEKEEPING: &str =
    ".gitignore .mailmap .git-blame-ignore-revs dependabot.yml renovate.json renovate.json5 funding.yml";
const EDITOR_DIRS: &str = ".vscode .idea";
const TOOL_SUFFIXES: &str = "file rc conf config ignore ci";
const TOOL_WORDS: &str = "check lint test verify build setup env";
/// Data in these directories belongs to the application.
const APPLICATION_DIRS: &str = "src lib app public static assets templates locale locales i18n migrations";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// Code that a coverage report should list.
    Source,
    /// Other code, the application's data, and the settings of editors.
    Resource,
    Documentation,
    Dependencies,
    /// The project file, or a definition of CI.
    Automation,
    /// It may configure a check.
    Unrecognised,
}

fn is_in(word: &str, list: &str) -> bool {
    list.split_whitespace().any(|entry| entry == word)
}

fn has_name_in(patterns: &str, path: &str) -> bool {
    patterns.split_whitespace().any(|pattern| matches(&format!("**/{pattern}"), path))
}

pub(crate) fn is_lock_file(path: &str) -> bool {
    has_name_in(LOCK_FILES, path)
}

pub(crate) fn lists_dependencies(path: &str) -> bool {
    is_lock_file(path) || has_name_in(DEPENDENCY_FILES, path)
}

pub(crate) fn is_automation(path: &str) -> bool {
    // Elsewhere such files are templates or test data.
    path == NAME || CI_FILES.split_whitespace().any(|pattern| matches(&format!("/{pattern}"), path))
}

/// Whether this looks like a program, or a data file without an extension. Tools name their settings like `Makefile` or `pylintrc`.
fn is_plain_name(path: &str) -> bool {
    let name = path.trim_start_matches("bin/").trim_end_matches(".sh");
    name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '_')
        && !TOOL_SUFFIXES.split_whitespace().any(|suffix| name.ends_with(suffix))
        && !TOOL_WORDS.split_whitespace().any(|word| name.contains(word))
}

impl FileKind {
    #[must_use]
    pub fn of(path: &str) -> Self {
        let lower = path.to_lowercase();
        let (dirs, name) = lower.rsplit_once('/').unwrap_or(("", &lower));
        let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
        let is_below = |list| dirs.split('/').any(|dir| is_in(dir, list));
        let is_application = is_below(APPLICATION_DIRS);
        let may_configure = name.starts_with('.') || stem.ends_with(".config") || stem.ends_with(".conf");
        let is_document = is_in(extension, DOCUMENT_EXTENSIONS)
            || is_in(name, HOUSEKEEPING)
            || (is_in(extension, "txt cff") || extension.is_empty())
                && is_in(stem.split('-').next().unwrap_or(stem), DOCUMENT_NAMES)
            || dirs.split('/').take(2).any(|dir| is_in(dir, DOCUMENT_DIRS)) && !is_application;
        if is_automation(path) {
            Self::Automation
        } else if lists_dependencies(path) {
            Self::Dependencies
        } else if is_document {
            Self::Documentation
        } else if name.starts_with('.') || (may_configure && !is_application) {
            Self::Unrecognised
        } else if is_in(extension, SOURCE_EXTENSIONS) && !stem.ends_with(".d") {
            Self::Source
        } else if is_in(extension, SOURCE_EXTENSIONS)
            || is_in(extension, OTHER_CODE_EXTENSIONS)
            || is_application
            || is_plain_name(path)
            || is_below(EDITOR_DIRS)
        {
            Self::Resource
        } else {
            Self::Unrecognised
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FileKind::{self, *};

    #[test]
    fn only_known_names_are_recognised() {
        for (kind, paths) in [
            (Source, "shop/refund.py src/app.config.ts cmd/main.go src/docs/render.ts changes.py"),
            (
                Resource,
                "types/a.d.ts shop/templates/a.txt src/locales/de.json logo.PNG app bin/shop greet.sh .vscode/settings.json",
            ),
            (Documentation, "README.md LICENSE-MIT docs/conf.py .changeset/a.md CHANGES.txt .gitignore"),
            (Dependencies, "uv.lock web/pnpm-lock.yaml requirements-dev.txt"),
            (Automation, ".stratavore.yaml .github/workflows/ci.yml .gitlab-ci.yml Jenkinsfile"),
            (Unrecognised, "knip.json babel.config.js src/.swcrc .env scripts/lint.sh web/.stratavore.yaml"),
            (Unrecognised, "Rakefile justfile pylintrc bin/lint bin/ci check.sh scripts/all"),
        ] {
            paths.split(' ').for_each(|path| assert_eq!(FileKind::of(path), kind, "{path}"));
        }
    }
}
