//! Remembers when the build of an image was refused a host. `RUN curl URL | sh` then succeeds without installing anything, and podman
//! caches that step for later builds. So a build that may reach the host uses no step from before the refusal.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use stratavore_settings::clock::unix_ms;

use crate::egress::Egress;
use crate::egress::rules::Rules;

const FILE: &str = "refused-builds.json";
const TARGETS_MAX: usize = 1024;
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// By target, when the last build that was refused it has ended.
fn read(data_dir: &Path) -> BTreeMap<String, u64> {
    serde_json::from_slice(&fs::read(data_dir.join(FILE)).unwrap_or_default()).unwrap_or_default()
}

/// Runs a build, and also returns what it was refused. That is recorded on the way, since a killed build leaves its steps too.
pub(super) fn watch<T>(
    data_dir: &Path,
    egress: &Egress,
    build: impl FnOnce() -> T,
) -> io::Result<(T, Vec<String>)> {
    let (running, end) = mpsc::sync_channel::<()>(0);
    let (built, refused) = std::thread::scope(|scope| {
        scope.spawn(move || {
            while end.recv_timeout(RECORD_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                record(data_dir, &egress.refused_targets()).ok();
            }
        });
        let _running = running;
        egress.with_refused_targets(build)
    });
    record(data_dir, &refused).map(|()| (built, refused))
}

fn record(data_dir: &Path, targets: &[String]) -> io::Result<()> {
    if targets.is_empty() {
        return Ok(());
    }
    let lock = File::create(data_dir.join(FILE).with_extension("lock"))?;
    lock.lock()?;
    let mut times = Vec::from_iter(read(data_dir));
    times.sort_by_key(|(_, ms)| *ms);
    times.extend(targets.iter().map(|target| (target.clone(), unix_ms())));
    let mut newest = BTreeMap::new();
    newest.extend(times.split_off(times.len().saturating_sub(TARGETS_MAX)));
    stratavore_settings::write::replace_private(&data_dir.join(FILE), &serde_json::to_vec(&newest)?)
}

/// How old a cached step may be for a build with these rules. `None` for any age.
pub(super) fn cache_age_max(data_dir: &Path, rules: &Rules) -> Option<Duration> {
    let last_ms =
        read(data_dir).into_iter().filter(|(target, _)| rules.allows(target)).map(|(_, ms)| ms).max()?;
    Some(Duration::from_millis(unix_ms().saturating_sub(last_ms)))
}
