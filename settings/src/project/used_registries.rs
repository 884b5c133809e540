//! Decides which public package registries a repository uses. The allowlist's entry `@detected` stands for these. A registry is
//! named by its preset, such as `@npm`.

use std::collections::BTreeSet;

use super::{CheckSettings, NAME, PreviewSettings, Settings, Tool};

/// Language versions and database servers come from here.
pub const CONDA: &str = "@conda";
pub const PYPI: &str = "@pypi";
pub const APT: &str = "@apt";

/// How many directories deep a manifest can be.
const DEPTH_MAX: usize = 4;
/// The manifests in these belong to other people's code, or are the input of a test.
const FOREIGN_DIRS: [&str; 6] =
    ["node_modules", "vendor", "third_party", "testdata", "fixtures", "__fixtures__"];
/// The files at the top whose commands a session is likely to run.
const SCRIPTS: [&str; 6] =
    ["Makefile", "GNUmakefile", "justfile", "Justfile", ".mcp.json", ".devcontainer.json"];
const SCRIPTS_MAX: usize = 32;

struct Signs {
    preset: &'static str,
    /// Names of manifests and lock files, separated by spaces. `*` stands for any text.
    files: &'static str,
    /// Words of commands, or of the names of a devcontainer's features.
    phrases: &'static [&'static str],
}

const SIGNS: [Signs; 10] = [
    Signs {
        preset: "@npm",
        files: "package.json package-lock.json yarn.lock pnpm-lock.yaml bun.lock bun.lockb deno.json deno.jsonc",
        // OpenCode installs its own plugins from npm.
        phrases: &["npm", "npx", "pnpm", "yarn", "corepack", "bunx", "opencode", "features node"],
    },
    Signs {
        preset: PYPI,
        files: "pyproject.toml setup.py setup.cfg Pipfile uv.lock poetry.lock tox.ini requirements*.txt *requirements.txt",
        phrases: &["pip", "pip3", "pipx", "pipenv", "uv", "uvx", "poetry", "tox", "features python"],
    },
    Signs { preset: "@cargo", files: "Cargo.toml", phrases: &["cargo", "rustup", "features rust"] },
    Signs {
        preset: "@go",
        files: "go.mod go.work",
        phrases: &["go install", "go run", "go get", "features go"],
    },
    Signs {
        preset: "@maven",
        files: "pom.xml *.gradle *.gradle.kts build.sbt deps.edn project.clj",
        phrases: &["mvn", "mvnw", "gradle", "gradlew"],
    },
    Signs {
        preset: "@rubygems",
        files: "Gemfile *.gemspec",
        phrases: &["gem install", "bundle install", "features ruby"],
    },
    Signs { preset: "@nuget", files: "*.csproj *.fsproj *.vbproj packages.config", phrases: &["dotnet"] },
    Signs { preset: "@composer", files: "composer.json", phrases: &["composer"] },
    Signs { preset: "@hex", files: "mix.exs rebar.config gleam.toml", phrases: &["rebar3"] },
    Signs {
        preset: CONDA,
        files: "environment.yml environment.yaml conda-lock.yml pixi.toml",
        phrases: &["conda", "mamba", "micromamba", "pixi"],
    },
];

/// Whether the files in `dir` count. It is a path from the top of the repository, and empty for the top itself.
#[must_use]
pub fn is_searched(dir: &str) -> bool {
    let is_own =
        |name: &str| !FOREIGN_DIRS.contains(&name) && (!name.starts_with('.') || name == ".devcontainer");
    dir.split('/').count() <= DEPTH_MAX && dir.split('/').all(is_own)
}

/// The registries of a repository with these `paths`. `read` returns a file's text. Invalid settings count as none, because they are
/// reported where they are used.
pub fn of_files(paths: &[String], read: impl Fn(&str) -> Option<String>) -> BTreeSet<&'static str> {
    let project_file = read(NAME).unwrap_or_default();
    let workspace = Settings::parse(project_file.as_bytes()).unwrap_or_default();
    let commands = commands(&workspace, project_file.as_bytes());
    let named = BTreeSet::from_iter(
        commands.split([' ', '\n', ';', '"', '\'']).map(|word| word.trim_start_matches("./")),
    );

    let mut used = of_commands(&commands);
    used.extend(workspace.tools.keys().map(|tool| of_tool(*tool)));
    if !workspace.tools.is_empty() || !workspace.servers.is_empty() {
        used.insert(CONDA);
    }
    let mut scripts = Vec::new();
    for path in paths {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        let is_container_file = name == "devcontainer.json"
            || ["Dockerfile*", "Containerfile"].iter().any(|pattern| is_like(name, pattern));
        if named.contains(path.as_str())
            || SCRIPTS.contains(&path.as_str())
            || (is_container_file && is_searched(dir))
        {
            scripts.push(path);
        }
        if is_searched(dir) {
            let has_file = |signs: &&Signs| signs.files.split(' ').any(|pattern| is_like(name, pattern));
            used.extend(SIGNS.iter().filter(has_file).map(|signs| signs.preset));
        }
    }
    // A repository with many Dockerfiles must not crowd out the scripts near its top.
    scripts.sort_by_key(|path| path.matches('/').count());
    for path in scripts.into_iter().take(SCRIPTS_MAX) {
        used.extend(of_commands(&read(path).unwrap_or_default()));
    }
    used
}

/// The registries of the package managers that a script or a command line names outside of its comment lines.
#[must_use]
pub fn of_commands(text: &str) -> BTreeSet<&'static str> {
    let lines =
        text.lines().map(str::trim_start).filter(|line| !line.starts_with('#') && !line.starts_with("//"));
    let words = lines.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)));
    let words = format!(" {} ", Vec::from_iter(words.filter(|word| !word.is_empty())).join(" "));
    let is_named = |signs: &&Signs| signs.phrases.iter().any(|phrase| words.contains(&format!(" {phrase} ")));
    SIGNS.iter().filter(is_named).map(|signs| signs.preset).collect()
}

const fn of_tool(tool: Tool) -> &'static str {
    match tool {
        Tool::Node => "@npm",
        Tool::Python => PYPI,
        Tool::Go => "@go",
        Tool::Java => "@maven",
        Tool::Ruby => "@rubygems",
        Tool::Rust => "@cargo",
    }
}

/// All shell commands of a project file, one after the other.
fn commands(workspace: &Settings, content: &[u8]) -> String {
    let mut all = workspace.setup_commands().to_vec();
    all.extend(workspace.refresh.clone());
    all.extend(CheckSettings::parse(content).unwrap_or_default().commands);
    if let Ok(Some(preview)) = PreviewSettings::parse(content) {
        all.extend(preview.all_servers().into_iter().map(|server| server.command));
        all.extend(preview.prepare);
    }
    all.join("\n")
}

fn is_like(name: &str, pattern: &str) -> bool {
    pattern
        .split_once('*')
        .map_or(name == pattern, |(start, end)| name.starts_with(start) && name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x3_a_repository_gets_the_registries_of_its_manifests_and_commands_and_no_other() {
        let cases: [(&[(&str, &str)], &str); 15] = [
            (&[], ""),
            (&[("README.md", "npm install"), ("main.py", "")], ""),
            (&[("package.json", "")], "@npm"),
            (&[("api/requirements-dev.txt", ""), ("apps/web/yarn.lock", "")], "@npm @pypi"),
            (&[("go.mod", ""), ("vendor/a/Cargo.toml", ""), ("tests/fixtures/a/Gemfile", "")], "@go"),
            (&[(".cache/package.json", ""), ("a/b/c/d/e/pom.xml", "")], ""),
            (&[("src/Shop/Shop.csproj", ""), ("app/build.gradle.kts", "")], "@maven @nuget"),
            (&[("composer.json", ""), ("mix.exs", ""), ("a.gemspec", "")], "@composer @hex @rubygems"),
            (&[(NAME, "workspace: {tools: {node: 26}}")], "@conda @npm"),
            (&[(NAME, "workspace: {services: {postgres: 17}}")], "@conda"),
            (&[(NAME, "# pip install a\nchecks: npx tsc\nproject: {description: Uses cargo ships}")], "@npm"),
            (
                &[
                    (NAME, "workspace: {setup: ./bin/setup}"),
                    ("bin/setup", "# no npm\npython3 -m pip install a"),
                ],
                "@pypi",
            ),
            (&[("bin/release", "cargo publish"), ("Makefile", "lint:\n\tgo run a.test/lint@v1")], "@go"),
            (
                &[(".devcontainer/devcontainer.json", r#"{"features": {"a.test/features/node:1": {}}}"#)],
                "@npm",
            ),
            (&[(NAME, "workspace: ["), ("Cargo.toml", "")], "@cargo"),
        ];
        for (files, expected) in cases {
            let paths = Vec::from_iter(files.iter().map(|(path, _)| (*path).to_owned()));
            let read = |wanted: &str| {
                files.iter().find(|(path, _)| *path == wanted).map(|(_, text)| (*text).to_owned())
            };
            assert_eq!(Vec::from_iter(of_files(&paths, read)).join(" "), expected, "{files:?}");
        }
    }
}
