//! The *exit record*: a file that says how a runner ended. It is in the runner's directory and takes one disk block. That block
//! is allocated before the command starts, so that the result can be written even if the disk is full.
//!
//! The format is `magic | u32 length | u32 checksum | protobuf message`. The message is the runner's final [`EpochStatus`]. The
//! file is written in place and then synced.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use prost::Message;
use rustix::fs::FallocateFlags;

use super::wire::EpochStatus;

/// The size of the block. Even the largest possible record is smaller.
pub const BLOCK_BYTES: usize = 4096;

/// The maximum number of leftover processes (those that could not be killed) in a record. The limit keeps the record within its
/// block.
pub const LEFTOVERS_MAX: usize = 32;

/// The maximum length of each text field in a record. The limit keeps the record within its block.
pub(super) const TEXT_BYTES_MAX: usize = 512;

const MAGIC: &[u8; 8] = b"SVEXIT1\n";
/// The size of the magic, the length and the checksum together.
const HEADER_BYTES: usize = 16;

/// The path of the exit record in the runner directory `dir`.
#[must_use]
pub fn path(dir: &Path) -> PathBuf {
    dir.join("exit")
}

/// The open file of an exit record, with its block allocated.
#[derive(Debug)]
pub struct ExitFile {
    file: File,
}

impl ExitFile {
    /// Creates the file and allocates its block, unless that was done before.
    ///
    /// # Errors
    /// Fails if the disk is full. The caller then does not start the command.
    pub fn create(dir: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path(dir))?;
        if file.metadata()?.len() >= BLOCK_BYTES as u64 {
            return Ok(Self { file });
        }
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, BLOCK_BYTES as u64) {
            Ok(()) => {}
            // Not every file system supports `fallocate`; writing zeros allocates the block as well.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {
                file.write_all_at(&[0; BLOCK_BYTES], 0)?
            }
            Err(error) => return Err(error.into()),
        }
        Ok(Self { file })
    }

    /// Writes the record in place. The record then survives a crash of any process, but it survives a power cut only after
    /// [`Self::sync`].
    ///
    /// # Errors
    /// Fails on an I/O error. A full disk is no problem, because the block is already allocated.
    pub fn write(&self, record: &EpochStatus) -> io::Result<()> {
        self.file.write_all_at(&encode(record), 0)
    }

    /// Makes what was written durable.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn encode(record: &EpochStatus) -> Vec<u8> {
    let body = truncate_to_fit(record.clone()).encode_to_vec();
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes());
    out.extend_from_slice(&checksum(&body).to_le_bytes());
    out.extend_from_slice(&body);
    out
}

/// Truncates the fields that could outgrow the block.
fn truncate_to_fit(mut record: EpochStatus) -> EpochStatus {
    truncate_text(&mut record.message);
    // The observation is the part of the status that is reported to the cluster.
    if let Some(observation) = &mut record.observation {
        truncate_text(&mut observation.reason);
        if let Some(exit) = &mut observation.exit {
            truncate_text(&mut exit.reason);
            exit.leftovers.truncate(LEFTOVERS_MAX);
        }
    }
    record
}

fn truncate_text(text: &mut String) {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
}

/// Computes the FNV-1a hash. This weak hash is enough, because it only has to tell a complete record from a partly written or
/// empty block.
fn checksum(body: &[u8]) -> u32 {
    body.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// Reads the exit record in the runner directory `dir`. Returns `None` if the command has not ended, or if the record was only
/// partly written.
///
/// # Errors
/// Fails if the file exists but cannot be read.
pub fn read(dir: &Path) -> io::Result<Option<EpochStatus>> {
    // With the buffer allocated in advance, a single read is enough. Speed matters, because the proxy that forwards a runner's
    // requests to the AI model calls this function before each request.
    let mut bytes = Vec::with_capacity(BLOCK_BYTES);
    match File::open(path(dir)) {
        Ok(file) => file.take(BLOCK_BYTES as u64).read_to_end(&mut bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(decode(&bytes))
}

fn decode(bytes: &[u8]) -> Option<EpochStatus> {
    let rest = bytes.strip_prefix(MAGIC)?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (stored_checksum, rest) = rest.split_first_chunk::<4>()?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
    if checksum(body) != u32::from_le_bytes(*stored_checksum) {
        return None;
    }
    EpochStatus::decode(body).ok()
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1;

    use super::*;

    fn oversized_record() -> EpochStatus {
        let exit = v1::Exit {
            code: Some(5),
            leftovers: vec!["123 sleep".into(); 4 * LEFTOVERS_MAX],
            ..Default::default()
        };
        let observation =
            v1::Observation { runner: "r".into(), rev: 4, exit: Some(exit), ..Default::default() };
        EpochStatus {
            observation: Some(observation),
            dropped_bytes: 9,
            message: "x".repeat(10_000),
            ..Default::default()
        }
    }

    #[test]
    fn a_record_round_trips_and_fits_its_block() {
        let dir = tempfile::tempdir().unwrap();
        let exit_file = ExitFile::create(dir.path()).unwrap();
        assert_eq!(
            read(dir.path()).unwrap(),
            None,
            "an allocated but unwritten block must read as no record"
        );
        exit_file.write(&oversized_record()).unwrap();
        assert!(encode(&oversized_record()).len() <= BLOCK_BYTES);
        let read_back = read(dir.path()).unwrap().unwrap();
        assert_eq!(read_back.observation.unwrap().exit.unwrap().code, Some(5));
        assert_eq!(read_back.dropped_bytes, 9);
    }

    #[test]
    fn a_truncated_or_corrupted_record_reads_as_absent() {
        let whole = encode(&oversized_record());
        for length in 0..whole.len() {
            assert_eq!(decode(&whole[..length]), None);
        }
        let mut flipped = whole.clone();
        flipped[40] ^= 1;
        assert_eq!(decode(&flipped), None);
        assert!(decode(&whole).is_some());
    }
}
