//! Extends every hold during `cluster upgrade`, so that no task stops while a node or host agent restarts or goes back.

use std::time::Duration;

use stratavore_settings::clock::unix_ms;

use super::machine;
use crate::app::App;
use crate::cmd::cluster::set_maintenance;
use crate::errors::Result;
use crate::view;

/// It ends by itself if the command is interrupted.
const LENGTH: Duration = Duration::from_mins(20);
/// Enough for one machine to fail its upgrade and go back.
const REMAINDER_MIN: Duration = Duration::from_mins(10);
/// A host learns of the extension with its next renewal.
const RENEWAL_WAIT: Duration = Duration::from_secs(5);

/// Maintenance that the upgrade has begun or prolonged.
#[derive(Debug, Default)]
pub(super) struct UpgradeMaintenance {
    /// When the maintenance from before the upgrade would have ended, in milliseconds since 1970. `None` while nothing is changed.
    earlier_end_ms: Option<u64>,
}

impl UpgradeMaintenance {
    /// Call it before each step. A cluster without a quorum cannot agree, and the upgrade may be its repair, so a failure is only a warning.
    pub(super) async fn prolong(&mut self, app: &App) {
        if let Err(failure) = self.try_prolong(app).await {
            view::print_message(&format!(
                "warning: holds are not extended, so a slow restart can interrupt tasks: {}",
                failure.render_one_line()
            ));
        }
    }

    async fn try_prolong(&mut self, app: &App) -> Result<()> {
        let status = machine::status(app).await?;
        let end_ms = u64::try_from(status.maintenance_until_unix_ms).unwrap_or(0);
        if time_until(end_ms) >= REMAINDER_MIN {
            return Ok(());
        }
        set_maintenance(app, LENGTH, None).await?;
        self.earlier_end_ms.get_or_insert(end_ms);
        if status.hosts.iter().any(|host| host.runners > 0) {
            tokio::time::sleep(RENEWAL_WAIT).await;
        }
        Ok(())
    }

    /// Leaves what remains of a maintenance that a user had announced.
    pub(super) async fn end(self, app: &App) {
        if let Some(end_ms) = self.earlier_end_ms
            && let Err(failure) = set_maintenance(app, time_until(end_ms), None).await
        {
            view::print_message(&format!(
                "warning: holds stay extended for up to 20 minutes: {}; next: stratavore cluster maintenance --end",
                failure.render_one_line()
            ));
        }
    }
}

fn time_until(end_ms: u64) -> Duration {
    Duration::from_millis(end_ms.saturating_sub(unix_ms()))
}
