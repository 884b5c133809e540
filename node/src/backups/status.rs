//! What this node knows about scheduled backups, for `stratavore status` and the metrics.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::proto::MetricFamily;
use stratavore_model::Millis;

use crate::backups::policy::Knowledge;
use crate::health::metric_family::{bool_to_f64, single_gauge, u64_to_f64};

/// Empty unless this node leads and backups are on. The alarm is computed for each reader, so that it also goes off when the
/// loop hangs on a dead disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct BackupStatus(Arc<Mutex<Option<Knowledge>>>);

impl BackupStatus {
    pub(super) fn set(&self, knowledge: Option<Knowledge>) {
        *self.0.lock() = knowledge;
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Knowledge)) {
        if let Some(knowledge) = self.0.lock().as_mut() {
            change(knowledge);
        }
    }

    pub(super) fn newest(&self) -> Option<u64> {
        self.0.lock().as_ref()?.newest
    }

    pub(crate) fn alarm(&self, now: Millis) -> Option<String> {
        self.0.lock().as_ref()?.alarm(now.0)
    }

    pub(crate) fn metric_families(&self, now: Millis) -> [MetricFamily; 2] {
        [
            single_gauge(
                "stratavore_backup_newest_seconds",
                "Unix time of the newest scheduled backup; 0 if there is none, or if this node does not lead.",
                u64_to_f64(self.newest().unwrap_or(0) / 1000),
            ),
            single_gauge(
                "stratavore_backup_alarm",
                "1 while scheduled backups fail, or the newest is older than backup.alarm_after.",
                bool_to_f64(self.alarm(now).is_some()),
            ),
        ]
    }
}
