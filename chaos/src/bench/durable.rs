//! Benchmarks durable, unbatched writes to three nodes with fsync and mTLS, compared with etcd in the same run.

use stratavore_chaos::load::Span;

use crate::bench::sides::{OurCluster, REPETITIONS, Runs, Targets, compared, etcd, etcd_writers, runtime};
use crate::bench::{Effort, Figure};

const CLIENTS: [(usize, Targets); 3] = [
    (1, Targets { rate: "", p50: "<= 0.75x", p99: "" }),
    (64, Targets { rate: ">= 2.5x", p50: "", p99: "<= 0.5x" }),
    (512, Targets { rate: ">= 2.5x", p50: "", p99: "<= 0.5x" }),
];

/// Measures writes to the leader from 1, 64 and 512 clients.
#[must_use]
pub fn writes(effort: Effort) -> Vec<Figure> {
    let runtime = runtime();
    let ours = OurCluster::start(&runtime);
    let peer = etcd(&runtime);
    let span = Span::seconds(effort.seconds(2));
    let mut figures = Vec::new();
    for (clients, targets) in CLIENTS {
        let (mut mine, mut theirs) = (Runs::default(), Runs::default());
        // The two systems take turns, so that noise on the machine affects both.
        for _ in 0..REPETITIONS {
            let writers = ours.writers(&runtime, ours.farm.leader(), clients);
            mine.run(&runtime, &ours.servers(), writers, span);
            if let Some(peer) = &peer {
                let writers = etcd_writers(peer, &runtime, peer.leader(&runtime), clients);
                theirs.run(&runtime, &peer.pids(), writers, span);
            }
        }
        figures.extend(compared(&format!("durable_{clients}"), &mine, &theirs, targets));
    }
    figures
}
