//! The files through which the agent and the model proxy communicate. Each runner has a directory with its `route` (where its
//! requests go), its `terms` (its grants: parts of a budget that the host may spend without asking the cluster), `waiting` and
//! `limits` (the provider's rate limits). The files are protobuf, since two releases use them at once during an upgrade.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use stratavore_proto::v1::{Cost, PriceList, RateLimit, SpendingTerms};

use crate::{Route, boot_ms};

pub(crate) const ROUTE: &str = "route";
pub(crate) const TERMS: &str = "terms";
pub(crate) const WAITING: &str = "waiting";
pub(crate) const LIMITS: &str = "limits";
/// How often a proxy renews the record that a request is waiting; a record left by a killed proxy is soon ignored.
pub(crate) const WAITING_RENEW_MS: u64 = 3000;

/// The proxy's directory.
#[derive(Debug, Clone)]
pub struct Dir(pub PathBuf);

impl Dir {
    /// The directory of one runner.
    pub fn of(&self, runner: &str) -> PathBuf {
        self.0.join("routes").join(runner)
    }

    /// The runners whose final usage report the cluster has not accepted yet.
    pub fn runners(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.join("routes")).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    pub fn route(&self, runner: &str) -> Option<Route> {
        read(&self.of(runner).join(ROUTE)).ok().filter(|route: &Route| !route.secret.is_empty())
    }

    pub fn save(&self, runner: &str, route: &Route) -> io::Result<()> {
        stratavore_settings::write::replace_private(&self.of(runner).join(ROUTE), &route.encode_to_vec())?;
        File::open(self.0.join("routes"))?.sync_all()
    }

    pub fn prices(&self) -> PriceList {
        read(&self.0.join("prices")).unwrap_or_default()
    }

    pub fn set_prices(&self, prices: &PriceList) -> io::Result<()> {
        write(&self.0.join("prices"), prices)
    }

    pub fn waiting(&self, runner: &str) -> Option<Waiting> {
        waiting(&self.of(runner), boot_ms())
    }
}

/// What the cluster last allowed a runner to spend. Without this file, the runner's spending is not limited.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Terms {
    #[prost(message, required, tag = "1")]
    pub(crate) given: SpendingTerms,
    /// The grants are being returned to the cluster, and may no longer be used.
    #[prost(bool, tag = "2")]
    pub(crate) returned: bool,
    /// The number of the request that the refusal in `given` applies to.
    #[prost(uint64, tag = "3")]
    pub(crate) ticket: u64,
}

impl Terms {
    /// Whether every grant is still valid and has room for `need` on top of `taken` (rule S10 in docs/protocol.md).
    pub(crate) fn covers(&self, taken: Cost, need: Cost, now: u64) -> bool {
        self.given.allowances.iter().all(|allowance| {
            let [taken, need] =
                [taken, need].map(|cost| if allowance.usd { cost.micro_usd } else { cost.tokens });
            need == 0
                || (!self.returned
                    && now < allowance.until_ms
                    && taken.saturating_add(need) <= allowance.amount)
        })
    }
}

/// A request that waits for a grant or for the end of a rate limit.
#[derive(Clone, PartialEq, Message)]
pub struct Waiting {
    #[prost(uint64, tag = "1")]
    pub(crate) ticket: u64,
    /// The grant that the request needs, if it waits for one.
    #[prost(message, optional, tag = "2")]
    pub(crate) need: Option<Cost>,
    /// Why the cluster has refused that grant; empty if it has not.
    #[prost(string, tag = "3")]
    pub parked: String,
    /// When the provider accepts requests again, in milliseconds since boot; 0 if the request does not wait for that.
    #[prost(uint64, tag = "4")]
    pub until_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) written_ms: u64,
}

pub(crate) fn waiting(route: &Path, now: u64) -> Option<Waiting> {
    let is_fresh = |it: &Waiting| it.written_ms != 0 && now.abs_diff(it.written_ms) < 4 * WAITING_RENEW_MS;
    read(&route.join(WAITING)).ok().filter(is_fresh)
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Limits {
    #[prost(message, repeated, tag = "1")]
    pub(crate) all: Vec<RateLimit>,
}

/// Held while a request is checked against the terms and recorded, and while grants are returned, so that no request slips in between.
pub(crate) fn lock(route: &Path) -> io::Result<File> {
    let file = File::open(route.join(ROUTE))?;
    file.lock()?;
    Ok(file)
}

/// For the agent, which must not wait for a frozen proxy. None while the proxy holds the lock.
pub(crate) fn try_lock(route: &Path) -> io::Result<Option<File>> {
    let file = File::open(route.join(ROUTE))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(fs::TryLockError::WouldBlock) => Ok(None),
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}

/// Reads a missing or damaged file as an empty message. Only a power cut damages a file, and no runner survives that.
pub(crate) fn read<T: Message + Default>(path: &Path) -> io::Result<T> {
    match fs::read(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        bytes => Ok(T::decode(bytes.unwrap_or_default().as_slice()).unwrap_or_default()),
    }
}

/// Replaces a file atomically. It is not synced, since it matters only while runners are running.
pub(crate) fn write(path: &Path, message: &impl Message) -> io::Result<()> {
    let new = path.with_extension(std::process::id().to_string());
    fs::write(&new, message.encode_to_vec())?;
    fs::rename(new, path)
}
