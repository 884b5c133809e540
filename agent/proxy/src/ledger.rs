//! A *ledger* is a file in which the proxy records the requests that it forwards from one runner to the provider of a language
//! model. Each proxy process writes its own ledger for the runner. The host agent sums all ledgers of a runner to report the
//! runner's usage.
//!
//! Each request has a slot of one disk sector. The slot is written with the estimated usage before the request is sent, and is
//! later overwritten with the real usage. Recording the real usage therefore needs no new disk space, and a crash leaves either
//! the estimate or the real usage (rule S9 in docs/internals/protocol.md).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use stratavore_proto::v1::{Cost, Usage, UsageItem, UsageTotal};

use crate::usage::{add_costs, cost};

const FILE_NAME_PREFIX: &str = "ledger-";
const SLOT_BYTES: usize = 512;
/// The file grows by this many slots at a time, because a sync is quicker when the size of the file has not changed.
const PREALLOCATED_SLOTS: usize = 64;

/// The record of one request.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Slot {
    /// The model, and the account at the model provider, that the request uses.
    #[prost(message, required, tag = "1")]
    pub(crate) item: UsageItem,
    /// All zero for a request that the provider did not accept.
    #[prost(message, required, tag = "2")]
    pub(crate) usage: Usage,
    #[prost(uint64, tag = "3")]
    pub(crate) unix_ms: u64,
    /// The most that the request can cost, while it is in flight. Once this is `None`, the slot never changes again.
    #[prost(message, optional, tag = "4")]
    pub(crate) reserved: Option<Cost>,
}

/// A ledger that is open for writing. Its file stays locked for as long as any slot can still change.
#[derive(Debug, Clone)]
pub(crate) struct UsageLedger {
    file: Arc<File>,
    next_offset: Arc<Mutex<u64>>,
}

/// Where a slot is.
#[derive(Debug, Clone)]
pub(crate) struct Position {
    file: Arc<File>,
    offset: u64,
}

impl UsageLedger {
    pub(crate) fn open(runner_dir: &Path, name: &str) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(runner_dir.join([FILE_NAME_PREFIX, name].concat()))?;
        file.lock()?;
        File::open(runner_dir)?.sync_all()?;
        let mut next_offset = 0;
        while read_slot_bytes(&file, next_offset)?.is_some() {
            next_offset += SLOT_BYTES as u64;
        }
        Ok(Self { file: Arc::new(file), next_offset: Arc::new(next_offset.into()) })
    }

    pub(crate) fn append(&self, slot: &Slot) -> io::Result<Position> {
        let mut next_offset = self.next_offset.lock();
        if next_offset.is_multiple_of((SLOT_BYTES * PREALLOCATED_SLOTS) as u64) {
            self.file.write_all_at(&vec![0; SLOT_BYTES * PREALLOCATED_SLOTS], *next_offset)?;
        }
        let position = Position { file: Arc::clone(&self.file), offset: *next_offset };
        position.write(slot)?;
        *next_offset += SLOT_BYTES as u64;
        Ok(position)
    }
}

impl Position {
    pub(crate) fn write(&self, slot: &Slot) -> io::Result<()> {
        let mut bytes = [0; SLOT_BYTES];
        slot.encode_length_delimited(&mut &mut bytes[4..])?;
        let checksum = crc32fast::hash(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        self.file.write_all_at(&bytes, self.offset)
    }

    /// Asks the kernel to begin writing the slot to disk, and does not wait. The caller must still call `sync`, which is then
    /// quicker.
    pub(crate) fn start_writeback(&self) {
        let length = NonZeroU64::new(SLOT_BYTES as u64);
        // On Linux, `DontNeed` starts the write. It does not evict the page from the cache, because the slot covers only part of
        // the page.
        rustix::fs::fadvise(&*self.file, self.offset, length, rustix::fs::Advice::DontNeed).ok();
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Reads the slot at `offset`; `None` past the last slot.
fn read_slot_bytes(file: &File, offset: u64) -> io::Result<Option<[u8; SLOT_BYTES]>> {
    let mut bytes = [0; SLOT_BYTES];
    let length = file.read_at(&mut bytes, offset)?;
    Ok((length == SLOT_BYTES && bytes != [0; SLOT_BYTES]).then_some(bytes))
}

/// Returns `None` if the checksum is wrong, as it can be while the slot is being written.
fn decode(bytes: [u8; SLOT_BYTES]) -> Option<Slot> {
    (bytes[..4] == crc32fast::hash(&bytes[4..]).to_le_bytes())
        .then(|| Slot::decode_length_delimited(&bytes[4..]).ok())?
}

/// The sums over all ledgers of a runner. `refresh` brings them up to date.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    ledgers: BTreeMap<String, LedgerProgress>,
}

/// How far one ledger has been read, and its sums so far.
#[derive(Debug, Default)]
struct LedgerProgress {
    next_offset: u64,
    /// The most that each request in flight can cost, by the offset of its slot.
    in_flight: BTreeMap<u64, Cost>,
    /// The summed usage for each `UsageItem`. `unix_ms` is the time of the newest request in the sum.
    sums: Vec<Slot>,
    /// Whether `sums` has changed since the file was last synced.
    needs_sync: bool,
}

impl Tally {
    /// Reads the new and changed slots of all ledgers. Set `durable` if the sums will be reported. The files are then synced, so
    /// that a power cut cannot turn a reported real usage back into its estimate.
    pub(crate) fn refresh(&mut self, runner_dir: &Path, durable: bool) -> io::Result<()> {
        for entry in fs::read_dir(runner_dir)? {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_string_lossy().strip_prefix(FILE_NAME_PREFIX) {
                let (file, progress) =
                    (File::open(entry.path())?, self.ledgers.entry(name.into()).or_default());
                progress.read(&file)?;
                if durable && progress.needs_sync {
                    file.sync_data()?;
                    progress.needs_sync = false;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn ledger_names(&self) -> impl Iterator<Item = &String> {
        self.ledgers.keys()
    }

    pub(crate) fn spent(&self) -> Cost {
        let sums = self.ledgers.values().flat_map(|progress| &progress.sums);
        sums.map(|sum| cost(&sum.item, sum.usage)).fold(Cost::default(), add_costs)
    }

    /// The most that the requests in flight can cost; `None` if there are none.
    pub(crate) fn reserved(&self) -> Option<Cost> {
        self.ledgers.values().flat_map(|progress| progress.in_flight.values().copied()).reduce(add_costs)
    }

    /// What has been spent, plus the most that the requests in flight can cost.
    pub(crate) fn spent_and_reserved(&self) -> Cost {
        add_costs(self.spent(), self.reserved().unwrap_or_default())
    }

    pub(crate) fn totals(&self, now_unix_ms: u64) -> Vec<UsageTotal> {
        let sums =
            self.ledgers.iter().flat_map(|(name, progress)| progress.sums.iter().map(move |sum| (name, sum)));
        sums.map(|(name, sum)| UsageTotal {
            ledger: name.clone(),
            item: Some(sum.item.clone()),
            usage: Some(sum.usage),
            age_ms: now_unix_ms.saturating_sub(sum.unix_ms),
        })
        .collect()
    }
}

impl LedgerProgress {
    fn read(&mut self, file: &File) -> io::Result<()> {
        let has_writer = file.try_lock_shared().is_err();
        // Treat each new slot as in flight for now. The next loop reads its real state.
        while read_slot_bytes(file, self.next_offset)?.is_some() {
            self.in_flight.insert(self.next_offset, Cost::default());
            self.next_offset += SLOT_BYTES as u64;
        }
        for offset in self.in_flight.keys().copied().collect::<Vec<_>>() {
            match read_slot_bytes(file, offset)?.and_then(decode) {
                Some(Slot { reserved: Some(max_cost), .. }) if has_writer => {
                    self.in_flight.insert(offset, max_cost);
                }
                None if has_writer => {}
                // The request has ended, or its writer has died and left the estimate.
                final_slot => {
                    self.in_flight.remove(&offset);
                    final_slot
                        .into_iter()
                        .filter(|slot| slot.usage != Usage::default())
                        .for_each(|slot| self.add(slot));
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, slot: Slot) {
        self.needs_sync = true;
        let Some(sum) = self.sums.iter_mut().find(|sum| sum.item == slot.item) else {
            return self.sums.push(slot);
        };
        let (total, added) = (sum.usage, slot.usage);
        sum.unix_ms = sum.unix_ms.max(slot.unix_ms);
        sum.usage = Usage {
            requests: total.requests.saturating_add(added.requests),
            input: total.input.saturating_add(added.input),
            output: total.output.saturating_add(added.output),
            cache_read: total.cache_read.saturating_add(added.cache_read),
            cache_write: total.cache_write.saturating_add(added.cache_write),
            micro_usd: total.micro_usd.saturating_add(added.micro_usd),
        };
    }
}
