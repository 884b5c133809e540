//! Stores the two *watermarks*, counters that must survive a crash of the host agent: how far it has applied the cluster's
//! requests to start runners, and how many connections it has attempted (rule P14 in docs/internals/protocol.md).
//!
//! The watermarks are stored in a file with two *slots*. Each slot is a line of fixed size that holds both watermarks and a
//! checksum. Writes alternate between the slots, so a torn write leaves the other slot intact. Since the file never grows, one
//! fdatasync makes a value durable, and writing works on a full disk.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::epoch::StatePosition;

/// File name in the data directory.
pub(crate) const FILE_NAME: &str = "seen.json";
/// The file's name until its first content is durable.
const TEMPORARY_FILE_NAME: &str = "seen.json.new";

/// The size of a slot: one sector, the unit that devices write atomically.
const SLOT_BYTES: usize = 512;
const SLOTS: u64 = 2;

/// The durable values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DurableCounters {
    /// The position in the Raft log up to which the agent has applied start requests: it has created a directory for each runner
    /// that those requests name.
    pub applied_position: StatePosition,
    /// The number of the agent's latest connection attempt. The cluster refuses a connection with an older number.
    pub connection: u64,
}

/// One line of the file. `incarnation` and `index` together are [`DurableCounters::applied_position`].
#[derive(Debug, Serialize, Deserialize)]
struct Slot {
    incarnation: u64,
    index: u64,
    connection: u64,
    /// Counts the writes to the file. If both slots are intact, the one with the higher count is current.
    write: u64,
    /// The checksum of the other fields.
    check: u64,
}

impl Slot {
    /// FNV-1a over the numbers. It only has to detect a torn write.
    fn checksum(&self) -> u64 {
        let numbers = [self.incarnation, self.index, self.connection, self.write];
        numbers
            .iter()
            .flat_map(|n| n.to_le_bytes())
            .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
    }
}

/// The open file. Only the process that holds the data directory's lock is allowed to use it.
#[derive(Debug)]
pub(crate) struct CounterFile {
    file: File,
    write_count: u64,
    value: DurableCounters,
}

impl CounterFile {
    /// Opens or creates the file in `dir`.
    ///
    /// # Errors
    /// Returns I/O errors, and `InvalidData` if the file is not empty but neither slot is intact.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE_NAME);
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::create(dir),
            opened => opened?,
        };
        let mut bytes = vec![0; SLOT_BYTES * SLOTS as usize];
        let length = read_from_start(&file, &mut bytes)?;
        let slots = bytes[..length].chunks(SLOT_BYTES).filter_map(parse_slot);
        match slots.max_by_key(|slot| slot.write) {
            Some(slot) => {
                let value = DurableCounters {
                    applied_position: StatePosition::new(slot.incarnation, slot.index),
                    connection: slot.connection,
                };
                Ok(Self { file, write_count: slot.write, value })
            }
            None if length == 0 => Self::create(dir),
            None => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{} holds no intact record; remove this file, but only if you no longer need any runner on this host",
                    path.display()
                ),
            )),
        }
    }

    /// Creates the file and writes both slots, so that later writes need no new disk space. The file gets its final name only
    /// afterwards. Otherwise a power cut during the first write would leave a file without an intact slot, which `open` refuses.
    fn create(dir: &Path) -> io::Result<Self> {
        let path = dir.join(TEMPORARY_FILE_NAME);
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        let mut fresh = Self { file, write_count: 0, value: DurableCounters::default() };
        for _ in 0..SLOTS {
            fresh.save(DurableCounters::default())?;
        }
        fresh.file.sync_all()?;
        std::fs::rename(&path, dir.join(FILE_NAME))?;
        File::open(dir)?.sync_all()?;
        Ok(fresh)
    }

    /// The values that are on disk.
    #[must_use]
    pub(crate) const fn value(&self) -> DurableCounters {
        self.value
    }

    /// Makes `value` durable: one in-place write, one fdatasync.
    ///
    /// # Errors
    /// Returns file system errors. The previous value then stays intact.
    pub(crate) fn save(&mut self, value: DurableCounters) -> io::Result<()> {
        let write_count = self.write_count + 1;
        let mut slot = Slot {
            incarnation: value.applied_position.incarnation,
            index: value.applied_position.index,
            connection: value.connection,
            write: write_count,
            check: 0,
        };
        slot.check = slot.checksum();
        let mut line = serde_json::to_vec(&slot)?;
        line.resize(SLOT_BYTES - 1, b' ');
        line.push(b'\n');
        self.file.write_all_at(&line, (write_count % SLOTS) * SLOT_BYTES as u64)?;
        self.file.sync_data()?;
        self.write_count = write_count;
        self.value = value;
        Ok(())
    }
}

fn read_from_start(file: &File, bytes: &mut [u8]) -> io::Result<usize> {
    let mut length = 0;
    loop {
        match file.read_at(&mut bytes[length..], length as u64) {
            Ok(0) => return Ok(length),
            Ok(read) => length += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

fn parse_slot(line: &[u8]) -> Option<Slot> {
    let slot: Slot = serde_json::from_slice(line).ok()?;
    (slot.check == slot.checksum()).then_some(slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watermarks_at(index: u64) -> DurableCounters {
        DurableCounters { applied_position: StatePosition::new(1, index), connection: index * 2 }
    }

    #[test]
    fn the_last_value_survives_a_reopen() {
        let temp = tempfile::tempdir().unwrap();
        let mut file = CounterFile::open(temp.path()).unwrap();
        for index in 1..=5 {
            file.save(watermarks_at(index)).unwrap();
        }
        assert_eq!(CounterFile::open(temp.path()).unwrap().value(), watermarks_at(5));
    }

    #[test]
    fn a_torn_write_leaves_the_previous_value() {
        let temp = tempfile::tempdir().unwrap();
        let mut file = CounterFile::open(temp.path()).unwrap();
        file.save(watermarks_at(7)).unwrap();
        file.save(watermarks_at(8)).unwrap();
        let newest_slot_offset = (file.write_count % SLOTS) * SLOT_BYTES as u64;
        file.file.write_all_at(b"{\"incarnation\":9", newest_slot_offset).unwrap();
        assert_eq!(CounterFile::open(temp.path()).unwrap().value(), watermarks_at(7));
    }

    #[test]
    fn a_file_without_an_intact_record_is_refused_with_advice() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join(FILE_NAME), "garbage").unwrap();
        let error = CounterFile::open(temp.path()).unwrap_err();
        assert!(error.to_string().contains("remove this file"), "{error}");
    }

    #[test]
    fn an_interrupted_creation_leaves_nothing_that_prevents_the_next_start() {
        let temp = tempfile::tempdir().unwrap();
        let temporary_file = temp.path().join(TEMPORARY_FILE_NAME);
        // A directory at the path of the temporary file makes the creation fail before the first write.
        std::fs::create_dir(&temporary_file).unwrap();
        assert!(CounterFile::open(temp.path()).is_err());
        assert!(!temp.path().join(FILE_NAME).exists());
        std::fs::remove_dir(&temporary_file).unwrap();

        std::fs::write(&temporary_file, "torn").unwrap();
        assert_eq!(CounterFile::open(temp.path()).unwrap().value(), DurableCounters::default());
        assert!(temp.path().join(FILE_NAME).exists() && !temporary_file.exists());
    }
}
