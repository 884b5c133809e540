//! Shifts the wall clock of chosen processes with an `LD_PRELOAD` library, for tests of clock errors.

use std::ffi::OsString;
use std::path::Path;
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
    let (source, library) = (directory.join("wall-clock.c"), directory.join("wall-clock.so"));
    if !library.exists() {
        std::fs::write(&source, SOURCE).expect("write the library's source");
        let mut compiler = Command::new("cc");
        run(compiler.args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"]).arg(&library).arg(&source))
            .ok();
    }
    [("LD_PRELOAD".into(), library.into()), (VARIABLE.into(), seconds.to_string().into())]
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
}
