//! Tests an agent whose data directory is on a full disk. A fake node (the gateway) sends it orders to start and stop runners, each with a
//! Raft log index.

use stratavore_needs as needs;
use stratavore_proto::v1;
use stratavore_proto::v1::RunnerState::{Running, Starting, Terminated};

use crate::support::{Farm, order, run_order, unique_id, within};

/// A 16 MiB tmpfs that a test can fill. `mount` returns `None` if this user may not mount one.
pub(crate) struct SmallDisk {
    dir: tempfile::TempDir,
}

impl SmallDisk {
    pub(crate) fn path(&self) -> &std::path::Path {
        self.dir.path()
    }

    pub(crate) fn mount() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mounted = std::process::Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=16m,mode=0700", "tmpfs"])
            .arg(dir.path())
            .output();
        mounted.is_ok_and(|output| output.status.success()).then_some(Self { dir })
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ignored = std::process::Command::new("umount").arg("-l").arg(self.dir.path()).output();
    }
}

#[tokio::test]
async fn a_full_disk_delays_starts_and_loses_nothing() {
    let Some(disk) = SmallDisk::mount() else {
        needs::not_tested("this user cannot mount a tmpfs");
        return;
    };
    let farm = Farm::joined_in(tempfile::tempdir_in(disk.dir.path()).unwrap()).await;
    let (early, late) = (unique_id(), unique_id());
    let run_early = run_order(&early, 10, "read never");
    let (agent, mut control) = farm.agent_with(10, vec![run_early.clone()]).await;
    control.wait_for_state(&early, Running).await;

    let filler = disk.dir.path().join("filler");
    fill(&filler);
    within("a load report shows the full disk", async {
        while !control.loads.last().is_some_and(|load| load.disk_full) {
            control.next_reports().await;
        }
    })
    .await;
    let run_late = run_order(&late, 11, "exec sleep 1000");
    control.send_desired(11, vec![run_late.clone()]).await;
    let postponed = control.wait_for_state(&late, Starting).await;
    assert!(postponed.reason.starts_with("disk_full"), "{postponed:?}");

    // The end of a runner is still recorded, and survives a crash of the agent.
    control.send_desired(12, vec![order(&early, 10, v1::Want::Stop, None)]).await;
    let ended = control.wait_for_state(&early, Terminated).await;
    agent.kill().await;
    let _agent = farm.agent();
    let mut control = farm.gateway.accept().await;
    let reported = control.hello.runners.iter().find(|report| report.runner == early).unwrap();
    assert_eq!((reported.state(), reported.rev), (Terminated, ended.rev));
    assert!(
        control.hello.seen.unwrap().index < 11,
        "the index on disk stays below an order whose runner directory could not be created"
    );
    control.welcome(12, vec![run_late]).await;

    std::fs::remove_file(&filler).unwrap();
    control.wait_for_state(&late, Running).await;
}

/// Writes until the disk is full.
fn fill(path: &std::path::Path) {
    use std::io::Write;
    let mut file = std::fs::File::create(path).unwrap();
    for size in [1 << 20, 4096, 1] {
        while file.write_all(&vec![0; size]).is_ok() {}
    }
}
