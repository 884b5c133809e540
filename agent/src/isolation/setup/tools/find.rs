//! Finds the installed versions of a language.

use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_settings::project::{Requirement, Tool, Version};

use super::install::Store;
use crate::isolation::is_executable;

/// Where version managers and distributions keep installations. Relative patterns begin at the home directory.
const INSTALLATIONS: [&str; 13] = [
    ".nvm/versions/node/*",
    ".local/share/fnm/node-versions/*/installation",
    ".volta/tools/image/node/*",
    ".pyenv/versions/*",
    ".local/share/uv/python/cpython-*",
    ".local/share/mise/installs/*/*",
    ".asdf/installs/*/*",
    ".sdkman/candidates/java/*",
    ".rbenv/versions/*",
    ".rustup/toolchains/*",
    "/usr/lib/jvm/*",
    "/usr/lib/go-*",
    "/usr/local/go",
];
/// The same for a directory of the [`Store`].
const STORED: [&str; 4] = [".", "installs/*/*", "cpython-*", "toolchains/*"];

#[derive(Debug)]
pub(super) struct Installed {
    pub(super) version: Version,
    /// The real program, and not a version manager's shim.
    pub(super) program: PathBuf,
}

/// The main program's name, and a script that prints the version and the real path of the program `$0`.
const fn probe_of(tool: Tool) -> (&'static str, &'static str) {
    match tool {
        Tool::Node => ("node", r#""$0" -p 'process.versions.node + "\n" + process.execPath'"#),
        // Debian's Python cannot create a virtual environment without the package that has `ensurepip`.
        Tool::Python => (
            "python3",
            r#""$0" -Ic 'import ensurepip, sys; print(sys.version.split()[0]); print(getattr(sys, "_base_executable", sys.executable))'"#,
        ),
        Tool::Go => ("go", r#"export GOTOOLCHAIN=local; "$0" version && echo "$("$0" env GOROOT)/bin/go""#),
        Tool::Java => (
            "javac",
            r#"all=$("$0" -J-XshowSettings:properties -version 2>&1) || exit
            echo "$all" | sed -n 's/^javac \(1\.\)\{0,1\}//p'
            echo "$all" | sed -n 's|/jre$||; s|^ *java.home = \(.*\)|\1/bin/javac|p'"#,
        ),
        Tool::Ruby => ("ruby", r#""$0" -e 'puts RUBY_VERSION, RbConfig.ruby'"#),
        Tool::Rust => ("rustc", r#""$0" -V && echo "$("$0" --print sysroot)/bin/rustc""#),
    }
}

fn probe(script: &str, program: &Path) -> Option<Installed> {
    // Within the tree, a shim would follow the project's version file, and fail.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script]).arg(program).current_dir("/").env_remove("NODE_OPTIONS").env_remove("RUBYOPT");
    let output = String::from_utf8(shell.output().ok()?.stdout).ok()?;
    let (version, program) = output.trim_end().split_once('\n')?;
    let version =
        version.split(|c: char| !c.is_ascii_digit() && c != '.').find_map(|word| word.parse().ok())?;
    Some(Installed { version, program: program.into() })
}

fn expand(dir: &Path, pattern: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let pattern = Path::new(&glob::Pattern::escape(&dir.to_string_lossy())).join(pattern);
    glob::glob(&pattern.to_string_lossy()).into_iter().flatten().flatten()
}

pub(super) fn search_path() -> Vec<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .filter(|dir| dir.is_absolute())
        .collect()
}

/// The first match on `PATH`, or else the newest match elsewhere.
pub(super) fn installed(tool: Tool, wanted: Option<&Requirement>, store: &Store) -> Option<Installed> {
    let (name, script) = probe_of(tool);
    let matching = |program: PathBuf| {
        let found = is_executable(&program).then(|| probe(script, &program))??;
        wanted.is_none_or(|wanted| wanted.matches(&found.version)).then_some(found)
    };
    let path = search_path();
    path.iter().map(|dir| dir.join(name)).find_map(matching).or_else(|| {
        let home = std::env::home_dir().unwrap_or_default();
        let managed = INSTALLATIONS.iter().flat_map(|pattern| expand(&home, pattern));
        let stored =
            store.installations().flat_map(|dir| STORED.map(|pattern| expand(&dir, pattern))).flatten();
        let numbered = path.iter().flat_map(|dir| expand(dir, &format!("{name}.*[0-9]")));
        let programs = managed.chain(stored).map(|dir| dir.join("bin").join(name)).chain(numbered);
        programs.filter_map(matching).max_by_key(|found| found.version.clone())
    })
}
