//! Finds or builds the programs of the previous release, which compatibility tests run together with the current programs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::Binaries;

const PROGRAMS: [&str; 3] = ["stratavore", "stratavored", "stratavore-agent"];
/// The commit of release 0.6.0.
const COMMIT: &str = "66ab96c4";
const DIRECTORY_VARIABLE: &str = "STRATAVORE_PREVIOUS_RELEASE_DIR";

/// The newest cluster version of the previous release. Data below it is migrated when today's programs open it.
pub const PREVIOUS_CLUSTER_VERSION: u64 = 10;
/// The newest cluster version of today's programs.
pub const CURRENT_CLUSTER_VERSION: u64 = 11;

/// Returns the programs of the previous release, which is the only one that can run beside today's. They are taken from the directory
/// in `STRATAVORE_PREVIOUS_RELEASE_DIR` if that is set, and are otherwise built from the Git history and cached.
///
/// # Panics
/// When they cannot be built.
#[must_use]
pub fn previous() -> Binaries {
    if let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE) {
        return Binaries::of(Path::new(&directory));
    }
    let home = std::env::var_os("HOME").expect("HOME is set");
    let cache = PathBuf::from(home).join(".cache/stratavore/releases");
    let built = cache.join(COMMIT).join("bin");
    std::fs::create_dir_all(&built).expect("create the release's cache directory");
    // Tests run at the same time: one builds, and the others wait for it.
    let lock_file = File::create(cache.join("lock")).expect("make a lock file");
    lock_file.lock().expect("take the releases' build lock");
    if !PROGRAMS.iter().all(|program| built.join(program).exists()) {
        build(&cache);
        for program in PROGRAMS {
            std::fs::rename(cache.join("target/debug").join(program), built.join(program))
                .expect("keep the release's program");
        }
    }
    Binaries::of(&built)
}

/// Extracts the release's sources from Git and compiles them in `cache`. The target directory is kept for the next release, which has
/// RocksDB and most other dependencies in common with this one.
fn build(cache: &Path) {
    eprintln!("building the release at {COMMIT} in {}; this is done once", cache.display());
    let source = cache.join(COMMIT).join("source");
    std::fs::create_dir_all(&source).expect("create the source directory");
    let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
    let archive = source.with_extension("tar");
    let mut git = Command::new("git");
    git.current_dir(repository).args(["-C", ".."]).args(["archive", "--output"]).arg(&archive).arg(COMMIT);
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
