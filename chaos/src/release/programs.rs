//! Finds or builds the programs of earlier releases, which compatibility tests run together with the current programs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::Binaries;

const PROGRAMS: [&str; 3] = ["stratavore", "stratavored", "stratavore-agent"];

/// Returns the programs of release 0.1.0.
#[must_use]
pub fn first() -> Binaries {
    of("0d892f3", "STRATAVORE_FIRST_RELEASE_DIR")
}

/// Returns the programs of release 0.2.0.
#[must_use]
pub fn second() -> Binaries {
    of("4cef1309", "STRATAVORE_SECOND_RELEASE_DIR")
}

/// Returns the programs of release 0.3.0.
#[must_use]
pub fn third() -> Binaries {
    of("80eafea9", "STRATAVORE_THIRD_RELEASE_DIR")
}

/// Returns the programs of release 0.4.0.
#[must_use]
pub fn fourth() -> Binaries {
    of("2011bcde", "STRATAVORE_FOURTH_RELEASE_DIR")
}

/// Returns the programs of release 0.5.0.
#[must_use]
pub fn fifth() -> Binaries {
    of("e41ac41f", "STRATAVORE_FIFTH_RELEASE_DIR")
}

/// Returns the programs in the directory that `variable` names, if it is set. Otherwise builds them from the Git history and
/// caches them.
fn of(commit: &str, variable: &str) -> Binaries {
    if let Some(directory) = std::env::var_os(variable) {
        return Binaries::of(Path::new(&directory));
    }
    let home = std::env::var_os("HOME").expect("HOME is set");
    let cache = PathBuf::from(home).join(".cache/stratavore/releases");
    let built = cache.join(commit).join("bin");
    std::fs::create_dir_all(&built).expect("create the release's cache directory");
    // Tests run at the same time: one builds, and the others wait for it.
    let lock_file = File::create(cache.join("lock")).expect("make a lock file");
    lock_file.lock().expect("take the releases' build lock");
    if !PROGRAMS.iter().all(|program| built.join(program).exists()) {
        build(commit, &cache);
        for program in PROGRAMS {
            std::fs::rename(cache.join("target/debug").join(program), built.join(program))
                .expect("keep the release's program");
        }
    }
    Binaries::of(&built)
}

/// Extracts a commit's sources from Git and compiles them in `cache`. The releases share one target directory, since they have
/// RocksDB and most other dependencies in common.
fn build(commit: &str, cache: &Path) {
    eprintln!("building the release at {commit} in {}; this is done once", cache.display());
    let source = cache.join(commit).join("source");
    std::fs::create_dir_all(&source).expect("create the source directory");
    let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
    let archive = source.with_extension("tar");
    let mut git = Command::new("git");
    git.current_dir(repository).args(["-C", ".."]).args(["archive", "--output"]).arg(&archive).arg(commit);
    succeeds(&mut git, "this clone lacks the history: git fetch --unshallow");
    // With the commit's times on the files, cargo would take another release's crates for up to date.
    succeeds(
        Command::new("tar").args(["--touch", "-xf"]).arg(&archive).arg("-C").arg(&source),
        "look at the disk",
    );
    std::fs::remove_file(&archive).ok();
    let mut cargo = Command::new("cargo");
    cargo.current_dir(&source).args(["build", "--locked", "--target-dir"]).arg(cache.join("target"));
    // A release has the RocksDB that it bundles.
    cargo.env_remove("ROCKSDB_LIB_DIR");
    // A release is not checked with today's lints.
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
    succeeds(
        cargo.args(["-p", "stratavore-cli", "-p", "stratavore-node", "-p", "stratavore-agent"]),
        "see above",
    );
}

#[track_caller]
fn succeeds(command: &mut Command, hint: &str) {
    let status = command.status().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(status.success(), "{command:?} ended with {status}; {hint}");
}
