//! Shifts the wall clock of chosen processes with an `LD_PRELOAD` library, for tests of clock errors.

use std::ffi::OsString;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::ran::run;

const SOURCE: &str = include_str!("wall_clock.c");

const VARIABLE: &str = "WALL_CLOCK_AHEAD_S";

/// Returns the environment variables that put a program's wall clock `seconds` ahead, or behind if negative. The preloaded
/// library is built in `directory`.
///
/// # Panics
/// When there is no C compiler; any machine that has built the product has one.
#[must_use]
#[track_caller]
pub fn ahead_by(seconds: i64, directory: &Path) -> [(OsString, OsString); 2] {
    [("LD_PRELOAD".into(), library(directory).into()), (VARIABLE.into(), seconds.to_string().into())]
}

/// A wall clock that can be stepped while its programs run.
#[derive(Clone, Debug)]
pub struct SteppedClock {
    library: PathBuf,
    file: PathBuf,
}

impl SteppedClock {
    /// Makes a clock that is right, with its files in `directory`.
    #[must_use]
    pub fn create(directory: &Path, name: &str) -> Self {
        let clock = Self { library: library(directory), file: directory.join(format!("{name}.clock")) };
        clock.set_ahead(0);
        clock
    }

    /// The environment variables that give a program this clock.
    #[must_use]
    pub fn environment(&self) -> [(&str, &Path); 2] {
        [("LD_PRELOAD", &self.library), ("WALL_CLOCK_FILE", &self.file)]
    }

    /// # Panics
    /// When the clock's file cannot be written.
    pub fn set_ahead(&self, seconds: i64) {
        // Programs have the file mapped, so it must never be empty.
        let file = std::fs::File::options().write(true).create(true).truncate(false).open(&self.file);
        file.and_then(|file| file.write_all_at(&seconds.to_ne_bytes(), 0)).expect("set a clock");
    }
}

#[track_caller]
fn library(directory: &Path) -> PathBuf {
    let (source, library) = (directory.join("wall-clock.c"), directory.join("wall-clock.so"));
    if !library.exists() {
        std::fs::write(&source, SOURCE).expect("write the library's source");
        let mut compiler = Command::new("cc");
        run(compiler.args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"]).arg(&library).arg(&source))
            .ok();
    }
    library
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_chosen_process_has_a_shifted_clock() {
        let directory = tempfile::tempdir().unwrap();
        let now_s = |environment: &[(OsString, OsString)]| {
            let ran = run(Command::new("date").arg("+%s").envs(environment.iter().cloned())).ok();
            ran.stdout.trim().parse::<i64>().unwrap()
        };
        for seconds in [100 * 365 * 24 * 3600, -3600] {
            let moved = now_s(&ahead_by(seconds, directory.path())) - now_s(&[]);
            assert!((moved - seconds).abs() < 600, "{moved} s instead of {seconds}");
        }
    }

    #[test]
    fn a_clock_is_stepped_under_a_running_program() {
        let directory = tempfile::tempdir().unwrap();
        let (clock, later) =
            (SteppedClock::create(directory.path(), "a"), SteppedClock::create(directory.path(), "b"));
        later.set_ahead(3600);
        let script = "before=$EPOCHSECONDS; dd if=b.clock of=a.clock conv=notrunc; echo $(((EPOCHSECONDS - before) / 600))";
        let mut shell = Command::new("bash");
        shell.args(["-c", script]).envs(clock.environment()).current_dir(directory.path());
        assert_eq!(run(&mut shell).ok().stdout, "6\n");
    }
}
