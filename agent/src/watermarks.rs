//! Stores two counters that must survive a crash of the agent: how far it has applied the cluster's start requests, and how many
//! connections it has attempted (rule P14 in docs/protocol.md).
//!
//! The file holds two *slots*: lines of fixed size, each with a checksum, that are overwritten alternately. So a torn write leaves the
//! other slot intact, one fdatasync makes a value durable, and writing works on a full disk.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::epoch::Epoch;

/// File name in the data directory.
pub(crate) const SEEN_FILE: &str = "seen.json";
/// The file's name until its first content is durable.
const NEW_FILE: &str = "seen.json.new";

/// The size of a slot: one sector, the unit that devices write atomically.
const SLOT_BYTES: usize = 512;
const SLOTS: u64 = 2;

/// The durable values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Watermarks {
    /// The highest Raft index for which the agent has created the directory of every runner it was told to start.
    pub index: Epoch,
    /// The number of the agent's latest connection attempt. The cluster refuses a connection with an older number.
    pub connection: u64,
}

/// One line of the file. `incarnation` and `index` are the two parts of [`Watermarks::index`].
#[derive(Debug, Serialize, Deserialize)]
struct Slot {
    incarnation: u64,
    index: u64,
    connection: u64,
    /// Write counter; the valid line with the higher value wins.
    write: u64,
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

/// The open file. Only the process that holds the data directory's lock may use it.
#[derive(Debug)]
pub(crate) struct WatermarkFile {
    file: File,
    write: u64,
    value: Watermarks,
}

impl WatermarkFile {
    /// Opens or creates the file in `dir`.
    ///
    /// # Errors
    /// I/O, and `InvalidData` when neither line is intact although the file is not empty.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join(SEEN_FILE);
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::create(dir),
            opened => opened?,
        };
        let mut bytes = vec![0; SLOT_BYTES * SLOTS as usize];
        let length = read_up_to(&file, &mut bytes)?;
        let slots = bytes[..length].chunks(SLOT_BYTES).filter_map(parse);
        match slots.max_by_key(|slot| slot.write) {
            Some(slot) => {
                let value = Watermarks {
                    index: Epoch::new(slot.incarnation, slot.index),
                    connection: slot.connection,
                };
                Ok(Self { file, write: slot.write, value })
            }
            None if length == 0 => Self::create(dir),
            None => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{} holds no intact record; if no runner of this host is wanted any more, remove it",
                    path.display()
                ),
            )),
        }
    }

    /// Creates the file and writes both slots, so that the blocks exist before a disk can run full. The file gets its final name only
    /// afterwards, because a power cut during the first write would leave no intact slot.
    fn create(dir: &Path) -> io::Result<Self> {
        let path = dir.join(NEW_FILE);
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        let mut fresh = Self { file, write: 0, value: Watermarks::default() };
        for _ in 0..SLOTS {
            fresh.save(Watermarks::default())?;
        }
        fresh.file.sync_all()?;
        std::fs::rename(&path, dir.join(SEEN_FILE))?;
        File::open(dir)?.sync_all()?;
        Ok(fresh)
    }

    /// The values that are on disk.
    #[must_use]
    pub(crate) const fn value(&self) -> Watermarks {
        self.value
    }

    /// Makes `value` durable: one in-place write, one fdatasync.
    ///
    /// # Errors
    /// File system errors; the previous value stays intact.
    pub(crate) fn save(&mut self, value: Watermarks) -> io::Result<()> {
        let write = self.write + 1;
        let mut slot = Slot {
            incarnation: value.index.incarnation,
            index: value.index.index,
            connection: value.connection,
            write,
            check: 0,
        };
        slot.check = slot.checksum();
        let mut line = serde_json::to_vec(&slot)?;
        line.resize(SLOT_BYTES - 1, b' ');
        line.push(b'\n');
        self.file.write_all_at(&line, (write % SLOTS) * SLOT_BYTES as u64)?;
        self.file.sync_data()?;
        self.write = write;
        self.value = value;
        Ok(())
    }
}

fn read_up_to(file: &File, bytes: &mut [u8]) -> io::Result<usize> {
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

fn parse(line: &[u8]) -> Option<Slot> {
    let slot: Slot = serde_json::from_slice(line).ok()?;
    (slot.check == slot.checksum()).then_some(slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(index: u64) -> Watermarks {
        Watermarks { index: Epoch::new(1, index), connection: index * 2 }
    }

    #[test]
    fn the_last_value_survives_a_reopen() {
        let temp = tempfile::tempdir().unwrap();
        let mut file = WatermarkFile::open(temp.path()).unwrap();
        for index in 1..=5 {
            file.save(seen(index)).unwrap();
        }
        assert_eq!(WatermarkFile::open(temp.path()).unwrap().value(), seen(5));
    }

    #[test]
    fn a_torn_write_leaves_the_previous_value() {
        let temp = tempfile::tempdir().unwrap();
        let mut file = WatermarkFile::open(temp.path()).unwrap();
        file.save(seen(7)).unwrap();
        file.save(seen(8)).unwrap();
        let slot = (file.write % SLOTS) * SLOT_BYTES as u64;
        file.file.write_all_at(b"{\"incarnation\":9", slot).unwrap();
        assert_eq!(WatermarkFile::open(temp.path()).unwrap().value(), seen(7));
    }

    #[test]
    fn a_file_without_an_intact_record_is_refused_with_advice() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join(SEEN_FILE), "garbage").unwrap();
        let error = WatermarkFile::open(temp.path()).unwrap_err();
        assert!(error.to_string().contains("remove it"), "{error}");
    }

    #[test]
    fn an_interrupted_creation_leaves_nothing_that_prevents_the_next_start() {
        let temp = tempfile::tempdir().unwrap();
        let new = temp.path().join(NEW_FILE);
        // A directory in its place makes the creation fail before the first write.
        std::fs::create_dir(&new).unwrap();
        assert!(WatermarkFile::open(temp.path()).is_err());
        assert!(!temp.path().join(SEEN_FILE).exists());
        std::fs::remove_dir(&new).unwrap();

        std::fs::write(&new, "torn").unwrap();
        assert_eq!(WatermarkFile::open(temp.path()).unwrap().value(), Watermarks::default());
        assert!(temp.path().join(SEEN_FILE).exists() && !new.exists());
    }
}
