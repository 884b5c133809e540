//! Gives every command the variables of `stratavored.env`, so that commands and the service have the same settings.

mod syntax;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_settings::Sources;

use crate::exit::Failure;

const FILE_NAME: &str = "stratavored.env";

/// Reads the file beside each configuration file. If one has a variable that this process lacks, the program is executed again
/// with it: the archive's client and a pool's command read the real environment, which safe code cannot change.
pub(super) fn apply(sources: &Sources) -> Result<(), Failure> {
    let mut missing = BTreeMap::new();
    let mut warnings = Vec::new();
    for path in paths(sources).iter().rev() {
        match read(path) {
            Ok(text) => {
                let parsed = syntax::parse(&text);
                missing.extend(parsed.variables);
                warnings.extend(parsed.ignored.iter().map(|line| format!("{}: {line}", path.display())));
            }
            Err(error) if is_expected(path, &error) => {}
            Err(error) => warnings.push(format!("the settings in {} are not used: {error}", path.display())),
        }
    }
    missing
        .retain(|name, value| !value.is_empty() && std::env::var_os(name).is_none_or(|set| set.is_empty()));
    if !missing.is_empty() {
        return Err(Failure::generic(&format!("cannot apply {FILE_NAME}"), &execute_with(&missing)));
    }
    for warning in warnings {
        writeln!(io::stderr(), "warning: {warning}").ok();
    }
    Ok(())
}

/// Highest priority first.
fn paths(sources: &Sources) -> Vec<PathBuf> {
    let files = if sources.config.is_some() { sources.config.as_slice() } else { &sources.search };
    files.iter().map(|file| file.with_file_name(FILE_NAME)).collect()
}

fn read(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    // A variable such as LD_PRELOAD runs code, and `--config` may name a file in a shared directory.
    if ![0, rustix::process::geteuid().as_raw()].contains(&file.metadata()?.uid()) {
        return Err(io::Error::other("it belongs neither to root nor to this user; change that with chown"));
    }
    io::read_to_string(file)
        .ok()
        .filter(|text| !text.contains('\0'))
        .ok_or_else(|| io::Error::other("it cannot be read as text; save it as UTF-8"))
}

/// A service may not read root's file, but systemd has done that for it.
fn is_expected(path: &Path, error: &io::Error) -> bool {
    let is_service = std::env::var_os("STATE_DIRECTORY").is_some();
    !path.exists() || (is_service && error.kind() == ErrorKind::PermissionDenied)
}

fn execute_with(variables: &BTreeMap<String, String>) -> io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).envs(variables).exec(),
        Err(error) => error,
    }
}
