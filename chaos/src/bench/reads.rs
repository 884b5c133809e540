//! Benchmarks linearizable reads of one record, compared with etcd in the same run.

use stratavore_chaos::load::Span;

use crate::bench::sides::{OurCluster, REPETITIONS, Runs, Targets, compared, etcd, etcd_readers, runtime};
use crate::bench::{Effort, Figure};

const AIMS: Targets = Targets { rate: ">= 6x", p50: "", p99: "<= 0.5x" };

/// Measures reads from the leader by 64 and 512 clients.
#[must_use]
pub fn linearizable(effort: Effort) -> Vec<Figure> {
    let runtime = runtime();
    let ours = OurCluster::start(&runtime);
    let peer = etcd(&runtime);
    let span = Span::seconds(effort.seconds(2));
    let mut figures = Vec::new();
    for clients in [64, 512] {
        let (mut mine, mut theirs) = (Runs::default(), Runs::default());
        for _ in 0..REPETITIONS {
            let readers = ours.readers(&runtime, ours.farm.leader(), clients);
            mine.run(&runtime, &ours.servers(), readers, span);
            if let Some(peer) = &peer {
                let readers = etcd_readers(peer, &runtime, peer.leader(&runtime), clients);
                theirs.run(&runtime, &peer.pids(), readers, span);
            }
        }
        figures.extend(compared(&format!("reads_{clients}"), &mine, &theirs, AIMS));
    }
    figures
}
