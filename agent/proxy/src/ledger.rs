//! The ledger: the file in which one process of the model proxy records the requests of one runner. The agent sums up all ledgers
//! of a runner for its reports. Each request has a slot of one disk sector, which is written with the estimated usage before the
//! request is sent, and later overwritten with the real count. So the count needs no new disk space, and a crash leaves either
//! the estimate or the count (rule S9 in docs/protocol.md).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use stratavore_proto::v1::{Cost, Usage, UsageItem, UsageTotal};

use crate::usage::{cost, plus};

const PREFIX: &str = "ledger-";
const SLOT_BYTES: usize = 512;
/// Slots are preallocated: a sync is quicker when the file does not grow.
const SLOTS_AHEAD: usize = 64;

/// One request.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Slot {
    #[prost(message, required, tag = "1")]
    pub(crate) item: UsageItem,
    /// All zero for a request that the provider did not accept.
    #[prost(message, required, tag = "2")]
    pub(crate) usage: Usage,
    #[prost(uint64, tag = "3")]
    pub(crate) unix_ms: u64,
    /// While the request is in flight, the most that it can cost. Afterwards the slot never changes.
    #[prost(message, optional, tag = "4")]
    pub(crate) running: Option<Cost>,
}

/// A ledger that is open for writing. Its file is locked for as long as a slot may still change.
#[derive(Debug)]
pub(crate) struct Ledger {
    file: Arc<File>,
    next: u64,
}

/// Where a slot is.
#[derive(Debug, Clone)]
pub(crate) struct Position {
    file: Arc<File>,
    offset: u64,
}

impl Ledger {
    pub(crate) fn open(route: &Path, name: &str) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(route.join([PREFIX, name].concat()))?;
        file.lock()?;
        File::open(route)?.sync_all()?;
        let mut next = 0;
        while sector(&file, next)?.is_some() {
            next += SLOT_BYTES as u64;
        }
        Ok(Self { file: Arc::new(file), next })
    }

    pub(crate) fn append(&mut self, slot: &Slot) -> io::Result<Position> {
        if self.next.is_multiple_of((SLOT_BYTES * SLOTS_AHEAD) as u64) {
            self.file.write_all_at(&vec![0; SLOT_BYTES * SLOTS_AHEAD], self.next)?;
        }
        let position = Position { file: Arc::clone(&self.file), offset: self.next };
        position.write(slot)?;
        self.next += SLOT_BYTES as u64;
        Ok(position)
    }
}

impl Position {
    pub(crate) fn write(&self, slot: &Slot) -> io::Result<()> {
        let mut bytes = [0; SLOT_BYTES];
        slot.encode_length_delimited(&mut &mut bytes[4..])?;
        let check = crc32fast::hash(&bytes[4..]);
        bytes[..4].copy_from_slice(&check.to_le_bytes());
        self.file.write_all_at(&bytes, self.offset)
    }

    /// Asks the kernel to begin writing the slot to disk, and does not wait. It only shortens the `sync` that must follow. On Linux this
    /// advice starts the write, and leaves the page in the cache because the slot is only a part of it.
    pub(crate) fn start_writeback(&self) {
        let length = NonZeroU64::new(SLOT_BYTES as u64);
        rustix::fs::fadvise(&*self.file, self.offset, length, rustix::fs::Advice::DontNeed).ok();
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Reads the slot at `offset`; `None` past the last slot.
fn sector(file: &File, offset: u64) -> io::Result<Option<[u8; SLOT_BYTES]>> {
    let mut bytes = [0; SLOT_BYTES];
    let length = file.read_at(&mut bytes, offset)?;
    Ok((length == SLOT_BYTES && bytes != [0; SLOT_BYTES]).then_some(bytes))
}

/// None for a slot that is being written.
fn decode(bytes: [u8; SLOT_BYTES]) -> Option<Slot> {
    (bytes[..4] == crc32fast::hash(&bytes[4..]).to_le_bytes())
        .then(|| Slot::decode_length_delimited(&bytes[4..]).ok())?
}

/// The sums over all ledgers of a runner, read as they grow.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    ledgers: BTreeMap<String, Progress>,
}

/// How far one ledger has been read, and its sums so far.
#[derive(Debug, Default)]
struct Progress {
    next: u64,
    /// The most that each request in flight can cost, by the offset of its slot.
    running: BTreeMap<u64, Cost>,
    /// One sum for each `UsageItem` (model and account), with the time of its newest request.
    sums: Vec<Slot>,
    unsynced: bool,
}

impl Tally {
    /// Reads what the ledgers have gained. Pass `durable` if the sums will be reported: the files are then synced, so that a
    /// power cut cannot bring back estimates that were replaced.
    pub(crate) fn refresh(&mut self, route: &Path, durable: bool) -> io::Result<()> {
        for entry in fs::read_dir(route)? {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_string_lossy().strip_prefix(PREFIX) {
                let (file, progress) =
                    (File::open(entry.path())?, self.ledgers.entry(name.into()).or_default());
                progress.read(&file)?;
                if durable && progress.unsynced {
                    file.sync_data()?;
                    progress.unsynced = false;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.ledgers.keys()
    }

    pub(crate) fn spent(&self) -> Cost {
        let sums = self.ledgers.values().flat_map(|progress| &progress.sums);
        sums.map(|sum| cost(&sum.item, sum.usage)).fold(Cost::default(), plus)
    }

    /// The most that the requests in flight can cost; `None` if there are none.
    pub(crate) fn running(&self) -> Option<Cost> {
        self.ledgers.values().flat_map(|progress| progress.running.values().copied()).reduce(plus)
    }

    /// What has been spent, plus the most that the requests in flight can cost.
    pub(crate) fn taken(&self) -> Cost {
        plus(self.spent(), self.running().unwrap_or_default())
    }

    pub(crate) fn totals(&self, unix_ms: u64) -> Vec<UsageTotal> {
        let all =
            self.ledgers.iter().flat_map(|(name, progress)| progress.sums.iter().map(move |sum| (name, sum)));
        all.map(|(name, sum)| UsageTotal {
            ledger: name.clone(),
            item: Some(sum.item.clone()),
            usage: Some(sum.usage),
            age_ms: unix_ms.saturating_sub(sum.unix_ms),
        })
        .collect()
    }
}

impl Progress {
    fn read(&mut self, file: &File) -> io::Result<()> {
        let has_writer = file.try_lock_shared().is_err();
        while sector(file, self.next)?.is_some() {
            self.running.insert(self.next, Cost::default());
            self.next += SLOT_BYTES as u64;
        }
        for offset in self.running.keys().copied().collect::<Vec<_>>() {
            match sector(file, offset)?.and_then(decode) {
                Some(Slot { running: Some(most), .. }) if has_writer => {
                    self.running.insert(offset, most);
                }
                None if has_writer => {}
                ended => {
                    self.running.remove(&offset);
                    ended
                        .into_iter()
                        .filter(|slot| slot.usage != Usage::default())
                        .for_each(|slot| self.add(slot));
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, slot: Slot) {
        self.unsynced = true;
        let Some(sum) = self.sums.iter_mut().find(|sum| sum.item == slot.item) else {
            return self.sums.push(slot);
        };
        let (all, one) = (sum.usage, slot.usage);
        sum.unix_ms = sum.unix_ms.max(slot.unix_ms);
        sum.usage = Usage {
            requests: all.requests.saturating_add(one.requests),
            input: all.input.saturating_add(one.input),
            output: all.output.saturating_add(one.output),
            cache_read: all.cache_read.saturating_add(one.cache_read),
            cache_write: all.cache_write.saturating_add(one.cache_write),
            micro_usd: all.micro_usd.saturating_add(one.micro_usd),
        };
    }
}
