//! Carries what a setup has changed in a repository's configuration, key by key. The rest of that file differs between sessions.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::Command;

/// The exit code of `git config --unset-all` for a key that is not set.
const NO_SUCH_KEY: i32 = 5;

/// The values of each key. A key without any was removed.
pub(super) type Settings = BTreeMap<String, Vec<String>>;

fn config(file: &Path, arguments: &[&str]) -> io::Result<String> {
    let output =
        Command::new("git").current_dir("/").args(["config", "--file"]).arg(file).args(arguments).output()?;
    match output.status.code() {
        Some(0 | NO_SUCH_KEY) => String::from_utf8(output.stdout).map_err(io::Error::other),
        _ => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

fn read(file: &Path) -> io::Result<Settings> {
    let mut settings = Settings::new();
    for entry in config(file, &["--list", "-z"])?.split_terminator('\0') {
        let (key, value) = entry.split_once('\n').unwrap_or((entry, "true"));
        settings.entry(key.into()).or_default().push(value.into());
    }
    Ok(settings)
}

pub(super) fn changes(before: &Path, after: &Path) -> io::Result<Settings> {
    let before = read(before)?;
    let mut changes = Settings::from_iter(before.keys().map(|key| (key.clone(), Vec::new())));
    changes.extend(read(after)?);
    changes.retain(|key, values| before.get(key) != Some(values));
    Ok(changes)
}

/// It can be repeated after an interruption.
pub(super) fn apply(file: &Path, changes: &Settings) -> io::Result<()> {
    for (key, values) in changes {
        config(file, &["--unset-all", "--", key])?;
        values.iter().try_for_each(|value| config(file, &["--add", "--", key, value]).map(drop))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_changed_and_removed_keys_arrive_and_the_sessions_own_stay() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), format!("[a \"B.c\"]\n{text}\n")).unwrap();
            dir.path().join(name)
        };
        let before = file("before", "same = 1\nchanged = 1\nremoved = 1");
        let after = file("after", "same = 1\nchanged = --x\\ny\nmany = 1\nmany = 2\nflag");
        let session = file("session", "same = own\nchanged = 1\nremoved = 1\nbranch = own");
        let expected =
            file("expected", "same = own\nchanged = --x\\ny\nmany = 1\nmany = 2\nflag\nbranch = own");
        for _ in 0..2 {
            apply(&session, &changes(&before, &after).unwrap()).unwrap();
            assert_eq!(read(&session).unwrap(), read(&expected).unwrap());
        }
    }
}
