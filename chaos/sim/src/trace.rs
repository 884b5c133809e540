//! Saves a simulation case to a file for replay: its seed, the faults and actions that were left out, and a
//! digest of what happened.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{Case, FaultKind, Mutant};

/// Incremented whenever the meaning of a seed changes, which makes old files invalid.
const FORMAT: u64 = 5;

/// A case with the digest of its run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trace {
    pub case: Case,
    pub digest: u64,
}

/// Why a file is not a trace.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    #[error("{0} cannot be read: {1}")]
    Io(PathBuf, std::io::Error),
    #[error("{0} is not a trace of `stratavore-sim`: {1}")]
    Foreign(PathBuf, String),
    #[error(
        "{0} was written by another version of the simulation (format {1}, this is {FORMAT}); play its seed again with --seed {2}"
    )]
    Old(PathBuf, u64, u64),
}

impl Trace {
    /// Reads a file.
    ///
    /// # Errors
    /// When it cannot be read, is not a trace, or has another format version.
    pub fn read(path: &Path) -> Result<Self, TraceError> {
        let text = std::fs::read_to_string(path).map_err(|error| TraceError::Io(path.to_owned(), error))?;
        let foreign = |what: &str| TraceError::Foreign(path.to_owned(), what.to_owned());
        let value: Value = serde_json::from_str(&text).map_err(|error| foreign(&error.to_string()))?;
        let number = |name: &str| value[name].as_u64().ok_or_else(|| foreign(&format!("no number {name:?}")));
        let (format, seed) = (number("format")?, number("seed")?);
        if format != FORMAT {
            return Err(TraceError::Old(path.to_owned(), format, seed));
        }
        let list = |name: &str| value[name].as_array().ok_or_else(|| foreign(&format!("no list {name:?}")));
        let without = list("without")?.iter().filter_map(Value::as_u64);
        let without: BTreeSet<usize> = without.filter_map(|at| usize::try_from(at).ok()).collect();
        let mut only = Vec::new();
        for name in list("only")?.iter().filter_map(Value::as_str) {
            only.push(FaultKind::named(name).ok_or_else(|| foreign(&format!("unknown fault {name:?}")))?);
        }
        let mutant = value["mutant"]
            .as_str()
            .map(|id| Mutant::named(id).ok_or_else(|| foreign(&format!("unknown mutant {id:?}"))))
            .transpose()?;
        let case = Case { only, without, mutant, ..Case::new(seed, number("minutes")?) };
        Ok(Self { case, digest: number("digest")? })
    }

    /// Writes a file.
    pub fn write(&self, path: &Path) -> Result<(), TraceError> {
        let only: Vec<&str> = self.case.only.iter().map(|kind| kind.name()).collect();
        let value = json!({
            "format": FORMAT,
            "seed": self.case.seed,
            "minutes": self.case.minutes,
            "only": only,
            "without": self.case.without,
            "mutant": self.case.mutant.map(Mutant::id),
            "digest": self.digest,
        });
        std::fs::write(path, format!("{value:#}\n")).map_err(|error| TraceError::Io(path.to_owned(), error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_round_trips_and_other_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("t.json");
        let (only, without) = (vec![FaultKind::Drop], BTreeSet::from([1, 5]));
        let case = Case { only, without, mutant: Some(Mutant::HashOrder), ..Case::new(7, 3) };
        let trace = Trace { case, digest: u64::MAX };
        trace.write(&path).unwrap();
        assert_eq!(Trace::read(&path).unwrap(), trace);
        let text = std::fs::read_to_string(&path)
            .unwrap()
            .replace(&format!("\"format\": {FORMAT}"), "\"format\": 1");
        std::fs::write(&path, text).unwrap();
        let old = Trace::read(&path).unwrap_err().to_string();
        assert!(old.contains("another version") && old.contains("--seed 7"), "{old}");
        std::fs::write(&path, "nonsense").unwrap();
        assert!(Trace::read(&path).unwrap_err().to_string().contains("is not a trace"));
    }
}
