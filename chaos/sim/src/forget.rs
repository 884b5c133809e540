//! Simulates how the leader deletes (trims) old request ids, ended runners and events (rules P25, P26 in
//! docs/internals/protocol.md), with the same decisions as the node's own loop.

use std::time::Duration;

use stratavore_model::Command;
use stratavore_model::command::{EventRetention, Trim};
use stratavore_node::sans_io::{Moment, TrimSchedule};

use super::clock::Ns;
use super::node::{Done, Failure};
use super::world::World;

/// The limit on stored events, higher than any simulation reaches.
const EVENTS: EventRetention = EventRetention { age_ms: 0, count: 200_000, bytes: 0 };

/// A leader's trimming state, which lasts for one term.
#[derive(Debug, Default)]
pub(super) struct Trims {
    core: TrimSchedule,
    check_at: Ns,
    under_way: bool,
}

impl World {
    /// Checks periodically whether a table is over its limit, and trims if so.
    pub(super) fn check_table_limits(&mut self, node: usize) {
        let (now, interval) =
            (self.now, Ns::try_from(TrimSchedule::CHECK_INTERVAL.as_nanos()).unwrap_or(Ns::MAX));
        let Some(lead) = &mut self.nodes[node].lead else { return };
        if now >= lead.trims.check_at {
            lead.trims.check_at = now + interval;
            self.trim(node);
        }
    }

    fn trim(&mut self, node: usize) {
        let sim_node = &mut self.nodes[node];
        let Some(lead) = sim_node.lead.as_mut().filter(|lead| !lead.trims.under_way) else { return };
        // The months that the simulation has skipped count as elapsed time too.
        let skipped = Duration::from_millis(self.skipped_ms);
        let now = lead.moment(sim_node.clock.at(self.now)) + skipped;
        if !lead.trims.core.is_due(now, sim_node.applied, &sim_node.state) {
            return;
        }
        lead.trims.under_way = true;
        let trim = Trim { elapsed_ms: lead.trims.core.elapsed_ms(now), events: EVENTS };
        self.propose_as_leader(node, Command::Trim(trim), None, Done::Trim(now));
    }

    pub(super) fn trim_done(
        &mut self,
        node: usize,
        term: Option<u64>,
        at: Moment,
        index: Result<u64, Failure>,
    ) {
        let Some(lead) = self.nodes[node].lead.as_mut().filter(|lead| Some(lead.term) == term) else {
            return;
        };
        lead.trims.under_way = false;
        if let Ok(index) = index {
            lead.trims.core.record_trim(at, index);
            self.trim(node);
        }
    }
}
