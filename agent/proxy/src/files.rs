//! The files through which the host agent and the model proxy communicate. Each runner has a directory with these files:
//!
//! - `route`: where the runner's requests go.
//! - `terms`: the runner's grants.
//! - `waiting`: the runner's oldest request that is being held back.
//! - `limits`: the rate limits that the provider has reported.
//! - `error`: why the last request of the conversation has failed.
//!
//! One further file, `prices`, holds the prices of the models for all runners.
//!
//! The files are protobuf, because during an upgrade the host agent and the proxy can be of different releases.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use stratavore_adapter::provider_error::ProviderError;
use stratavore_proto::v1::{Cost, PriceList, RateLimit, SpendingTerms};

use crate::{Route, boot_ms};

pub(crate) const ROUTE: &str = "route";
pub(crate) const TERMS: &str = "terms";
pub(crate) const WAITING: &str = "waiting";
pub(crate) const LIMITS: &str = "limits";
pub(crate) const ERROR: &str = "error";
/// How often the proxy rewrites the `waiting` file while a request waits. A file that has not been rewritten for four such
/// intervals is ignored, since the proxy that wrote it has probably been killed.
pub(crate) const WAITING_RENEW_MS: u64 = 3000;

/// The proxy's directory.
#[derive(Debug, Clone)]
pub struct Dir(pub PathBuf);

impl Dir {
    /// The directory of one runner.
    pub fn runner_dir(&self, runner: &str) -> PathBuf {
        self.0.join("routes").join(runner)
    }

    /// The runners that have a directory. A directory is kept until the cluster has accepted the runner's final usage report.
    pub fn runners(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.join("routes")).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Returns `None` if the runner has no valid `route` file. A missing or damaged file reads as an empty route, which is
    /// recognised by its empty `secret` (the part of the proxy's URL that only this runner knows).
    pub fn route(&self, runner: &str) -> Option<Route> {
        read(&self.runner_dir(runner).join(ROUTE)).ok().filter(|route: &Route| !route.secret.is_empty())
    }

    pub fn save_route(&self, runner: &str, route: &Route) -> io::Result<()> {
        stratavore_settings::write::replace_private(
            &self.runner_dir(runner).join(ROUTE),
            &route.encode_to_vec(),
        )?;
        File::open(self.0.join("routes"))?.sync_all()
    }

    /// Whether the cluster need not hear of the runner: it is not metered, or it is no session and has never sent a request.
    pub fn is_unreported(&self, runner: &str) -> bool {
        self.route(runner)
            .is_some_and(|route| !route.is_metered() || is_dormant(&route, &self.runner_dir(runner)))
    }

    /// The port on which the proxy listens, or last did.
    pub fn port(&self) -> io::Result<u16> {
        Ok(u16::try_from(read::<u32>(&self.0.join("port"))?).unwrap_or(0))
    }

    pub fn prices(&self) -> PriceList {
        read(&self.0.join("prices")).unwrap_or_default()
    }

    pub fn set_prices(&self, prices: &PriceList) -> io::Result<()> {
        write(&self.0.join("prices"), prices)
    }

    /// `None` if the last request of the runner's conversation has not failed.
    pub fn last_error(&self, runner: &str) -> Option<ProviderError> {
        serde_json::from_str(&read::<String>(&self.runner_dir(runner).join(ERROR)).ok()?).ok()
    }

    pub fn waiting(&self, runner: &str) -> Option<Waiting> {
        read_waiting(&self.runner_dir(runner), boot_ms())
    }
}

/// The content of the `terms` file: what the cluster last allowed a runner to spend. Without that file, the runner's spending is
/// not limited.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Terms {
    /// The terms that the cluster has sent. They contain the grants (`allowances`), and a `refusal` if the cluster has denied a
    /// grant.
    #[prost(message, required, tag = "1")]
    pub(crate) from_cluster: SpendingTerms,
    /// The grants are being returned to the cluster, and must no longer be used.
    #[prost(bool, tag = "2")]
    pub(crate) returned: bool,
    /// Identifies the model request to which `from_cluster.refusal` applies. It is copied from the `waiting` file.
    #[prost(uint64, tag = "3")]
    pub(crate) request_number: u64,
}

impl Terms {
    /// Whether every grant is still valid and has room for `needed` on top of `used` (rule S10 in docs/internals/protocol.md). `used` is
    /// what has been spent, plus the most that the requests in flight can cost. `now_ms` is in milliseconds since boot.
    pub(crate) fn covers(&self, used: Cost, needed: Cost, now_ms: u64) -> bool {
        self.from_cluster.allowances.iter().all(|allowance| {
            let [used, needed] =
                [used, needed].map(|cost| if allowance.usd { cost.micro_usd } else { cost.tokens });
            needed == 0
                || (!self.returned
                    && now_ms < allowance.until_ms
                    && used.saturating_add(needed) <= allowance.amount)
        })
    }
}

/// The content of the `waiting` file: a request that waits for a grant or for the end of a rate limit.
#[derive(Clone, PartialEq, Message)]
pub struct Waiting {
    /// The number by which the proxy identifies the request.
    #[prost(uint64, tag = "1")]
    pub(crate) request_number: u64,
    /// The amount that the request needs, if it waits for a grant.
    #[prost(message, optional, tag = "2")]
    pub(crate) need: Option<Cost>,
    /// Why the cluster has refused that grant; empty if it has not.
    #[prost(string, tag = "3")]
    pub refusal: String,
    /// When the provider accepts requests again, in milliseconds since boot; 0 if the request does not wait for that.
    #[prost(uint64, tag = "4")]
    pub until_ms: u64,
    /// When the file was last written, in milliseconds since boot.
    #[prost(uint64, tag = "5")]
    pub(crate) written_ms: u64,
    /// The provider's message, if the request waits for a usage limit. It stays while the request probes whether that has ended.
    #[prost(string, optional, tag = "6")]
    pub usage_limit: Option<String>,
}

/// Whether the route is that of a command that is no session, and has never sent a request.
pub(crate) fn is_dormant(route: &Route, runner_dir: &Path) -> bool {
    route.payer.is_some() && [WAITING, TERMS].iter().all(|name| !runner_dir.join(name).exists())
}

/// Reads a runner's `waiting` file. Returns `None` if the file is missing or stale.
pub(crate) fn read_waiting(runner_dir: &Path, now_ms: u64) -> Option<Waiting> {
    let is_fresh = |record: &Waiting| {
        record.written_ms != 0 && now_ms.abs_diff(record.written_ms) < 4 * WAITING_RENEW_MS
    };
    read(&runner_dir.join(WAITING)).ok().filter(is_fresh)
}

/// The content of the `limits` file.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Limits {
    #[prost(message, repeated, tag = "1")]
    pub(crate) all: Vec<RateLimit>,
}

/// Locks a runner's files until the returned file is dropped. The proxy holds this lock while it checks a request against the
/// terms and records the request. The host agent holds it while it marks the grants as returned, so that no request can use a
/// returned grant.
pub(crate) fn lock(runner_dir: &Path) -> io::Result<File> {
    let file = File::open(runner_dir.join(ROUTE))?;
    file.lock()?;
    Ok(file)
}

/// Like [`lock`], but returns `None` if the proxy holds the lock. The host agent uses this so that a hung proxy cannot block it.
pub(crate) fn try_lock(runner_dir: &Path) -> io::Result<Option<File>> {
    let file = File::open(runner_dir.join(ROUTE))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(fs::TryLockError::WouldBlock) => Ok(None),
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}

/// Reads a protobuf message from a file. A missing or damaged file gives an empty message. This is safe because only a power cut
/// damages a file, and a power cut also ends the runners that the file applies to.
pub(crate) fn read<T: Message + Default>(path: &Path) -> io::Result<T> {
    match fs::read(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        bytes => Ok(T::decode(bytes.unwrap_or_default().as_slice()).unwrap_or_default()),
    }
}

/// Replaces a file atomically. The file is not synced to disk: it matters only while runners are running, and a power cut ends
/// them.
pub(crate) fn write(path: &Path, message: &impl Message) -> io::Result<()> {
    let temporary = path.with_extension(std::process::id().to_string());
    fs::write(&temporary, message.encode_to_vec())?;
    fs::rename(temporary, path)
}
