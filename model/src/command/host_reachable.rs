//! A host renewed again (P7).

use super::host_unreachable::holder;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::host::{HostLease, HostRecord, HostState};
use crate::id::{Epoch, HostId};
use crate::lifecycle::recover;
use crate::reply::Reply;
use crate::runner::Lost;
use crate::tx::Tx;

/// Undoes [`super::HostUnreachable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostReachable {
    pub host: HostId,
    pub host_epoch: Epoch,
}

impl Body for HostReachable {
    const NAME: &'static str = "host_reachable";
    const WHO: Who = Who::Cluster;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = holder(tx, self.host, self.host_epoch)?;
        if host.state == HostState::Unreachable {
            tx.host_event(EventKind::HostReady, &host, "");
            let since = tx.now();
            let lease = widened(tx, host.lease);
            tx.put_host(HostRecord { state: HostState::Ready, since, lease, ..host });
            let lost = tx.state().runners_on(self.host).filter(|r| r.lost == Some(Lost::HostUnreachable));
            let lost: Vec<_> = lost.cloned().collect();
            for runner in lost {
                recover(tx, runner);
            }
        }
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// P13: the lease that a host may be granted once it is reachable again, if maintenance is active. It received no grants while
/// unresponsive, so maintenance that began meanwhile has not delayed its fence.
pub(super) fn widened(tx: &Tx<'_>, lease: HostLease) -> HostLease {
    if !tx.state().is_at(REVISED_SINCE) {
        return lease;
    }
    let widening = tx.state().cluster().map_or(0, |cluster| cluster.widening(tx.now()));
    HostLease { widened_ms: lease.widened_ms.max(widening), ..lease }
}

#[cfg(test)]
mod tests {
    use crate::lab::Lab;
    use crate::{EventKind, RunnerState, ShownState};

    #[test]
    fn does_not_find_what_the_host_did_not_list() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 3).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.connect(host, "boot-a", 2, vec![]);
        lab.unreachable(host).unwrap();
        lab.reachable(host).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().shown_state(), ShownState::Lost);
    }

    #[test]
    fn says_nothing_about_a_host_that_is_ready() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.reachable(host).unwrap();
        assert_eq!(lab.events_of(EventKind::HostReady), 1, "the connect's only");
    }
}
