//! Locates the executables that tests and benchmarks run.

use std::path::{Path, PathBuf};

/// Overrides the directory, e.g. for a private copy that another user may execute.
pub const DIRECTORY_VARIABLE: &str = "STRATAVORE_CHAOS_BIN_DIR";

/// The directory with the node, agent and CLI executables.
#[derive(Clone, Debug)]
pub struct Binaries {
    directory: PathBuf,
}

impl Binaries {
    /// Finds the programs in [`DIRECTORY_VARIABLE`], or else next to the running test or benchmark.
    ///
    /// # Panics
    /// When one is missing; the message has the command that builds it.
    #[must_use]
    pub fn locate() -> Self {
        let found = Self { directory: Self::directory() };
        let packages = "-p stratavore-node -p stratavore-agent -p stratavore-cli -p stratavore-chaos --bins";
        for program in ["stratavored", "stratavore-agent", "stratavore", "stratavore-probe"] {
            found.existing(program, packages);
        }
        found
    }

    /// Uses the programs of another release from `directory`. [`Self::probe`] still comes from the current build.
    #[must_use]
    pub fn of(directory: &Path) -> Self {
        Self { directory: directory.to_path_buf() }
    }

    /// Uses the programs that were built with the running test, whatever [`DIRECTORY_VARIABLE`] says. Only
    /// debug builds have crash points and timers that a test can shorten.
    #[must_use]
    pub fn of_this_build() -> Self {
        Self { directory: beside_this_program() }
    }

    fn existing(&self, program: &str, packages: &str) -> PathBuf {
        let path = self.directory.join(program);
        let profile = if self.directory.ends_with("release") { " --release" } else { "" };
        assert!(
            path.exists(),
            "{} is missing; build it first: cargo build{profile} {packages}",
            path.display()
        );
        path
    }

    /// Returns the directory of the current build's programs.
    #[must_use]
    pub fn directory() -> PathBuf {
        std::env::var_os(DIRECTORY_VARIABLE).map_or_else(beside_this_program, PathBuf::from)
    }

    /// The node executable.
    #[must_use]
    pub fn node(&self) -> PathBuf {
        self.directory.join("stratavored")
    }

    /// The agent executable.
    #[must_use]
    pub fn agent(&self) -> PathBuf {
        self.directory.join("stratavore-agent")
    }

    /// The CLI executable.
    #[must_use]
    pub fn cli(&self) -> PathBuf {
        self.directory.join("stratavore")
    }

    /// The simulator, which only a few tests need.
    ///
    /// # Panics
    /// As [`Self::locate`].
    #[must_use]
    pub fn sim(&self) -> PathBuf {
        self.existing("stratavore-sim", "-p stratavore-sim")
    }

    /// The scripted agent of the current build, which hosts get under the name `claude`.
    ///
    /// # Panics
    /// As [`Self::locate`].
    #[must_use]
    pub fn scripted() -> PathBuf {
        Self { directory: Self::directory() }.existing("stratavore-scripted", "-p stratavore-stub")
    }

    /// The small helper program that tests launch as a runner's command.
    #[must_use]
    pub fn probe(&self) -> PathBuf {
        Self::directory().join("stratavore-probe")
    }
}

/// Returns `target/<profile>`. Test executables are deeper, in `build/<package>/<hash>/out`.
fn beside_this_program() -> PathBuf {
    let program = std::env::current_exe().expect("the path of the running program");
    let directory = program.parent().expect("the executable has a parent directory");
    let depth = if directory.ends_with("out") { 4 } else { 0 };
    let directory = directory.ancestors().nth(depth).expect("the directory of the profile");
    directory.to_path_buf()
}
