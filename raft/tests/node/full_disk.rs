//! Tests that a node whose disk is full stops with the reason, and loses nothing that it acknowledged (rule P26 in docs/internals/protocol.md). The
//! reserve is a file that the node deletes to gain space.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use stratavore_needs as needs;

use crate::cluster::{self, create_project, open};
use crate::crash::{DIR, child_arguments, lines_after_word};
use crate::{has_project, propose_ok};

/// Runs the child process from `crash.rs` through the shell command `shell`, which must end in `exec "$@"`. Returns its output lines.
fn run_child(dir: &Path, shell: &str) -> Vec<String> {
    let (program, arguments) = child_arguments();
    let Output { stdout, .. } = Command::new("sh")
        .args(["-c", shell, "sh"])
        .arg(program)
        .args(arguments)
        .env(DIR, dir)
        .output()
        .unwrap();
    String::from_utf8_lossy(&stdout).lines().map(str::to_owned).collect()
}

async fn assert_acknowledged_projects_exist(dir: &Path, lines: &[String]) {
    let acknowledged = lines_after_word(lines, "acked");
    assert!(!acknowledged.is_empty(), "the child acknowledged no project: {lines:?}");
    let (handle, server) = open(dir).await.unwrap();
    for name in acknowledged {
        assert!(has_project(&handle, name), "{name} was acknowledged");
    }
    propose_ok(&handle, create_project("afterwards")).await;
    drop(server);
    handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_stops_the_node() {
    let dir = tempfile::tempdir().unwrap();
    cluster::create_and_open(dir.path()).await.shutdown().await;
    // `ulimit -f` counts 512-byte blocks. SIGXFSZ is ignored, so that a write beyond the limit fails instead of killing the process.
    let lines = run_child(dir.path(), "trap '' XFSZ; ulimit -f 600; exec \"$@\"");
    assert_eq!(lines_after_word(&lines, "fatal").len(), 1, "{:?}", lines.last());
    assert_acknowledged_projects_exist(dir.path(), &lines).await;
}

/// A small tmpfs, which is unmounted on drop.
struct Mount(PathBuf);

impl Mount {
    /// Returns `None` if this user may not mount.
    fn new(path: &Path) -> Option<Self> {
        fs::create_dir(path).unwrap();
        let options = ["-t", "tmpfs", "-o", "size=64m", "stratavore-test"];
        let mounted = Command::new("mount").args(options).arg(path).output().ok()?;
        mounted.status.success().then(|| Self(path.to_path_buf()))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        Command::new("umount").arg(&self.0).status().ok();
    }
}

/// Writes until nothing fits any more.
fn fill(path: &Path) {
    let mut file = fs::File::create(path).unwrap();
    let block = vec![0; 64 << 10];
    while file.write_all(&block).is_ok() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p26_the_reserve_is_freed_on_a_full_disk_and_the_node_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mount) = Mount::new(&dir.path().join("disk")) else {
        needs::not_tested("this user cannot mount");
        return;
    };
    let node = mount.0.join("node");
    let handle = cluster::create_and_open(&node).await;
    propose_ok(&handle, create_project("before")).await;
    assert!(handle.metrics().reserve_present);
    fill(&mount.0.join("filler"));
    let mut acknowledged = vec!["before".to_owned()];
    let fatal = handle.wait_for_fatal_error();
    let proposing = async {
        for n in 0.. {
            let mut entry = create_project(&format!("p{n}"));
            if let stratavore_model::Command::CreateProject(create) = &mut entry.command {
                create.path = format!("/{}", "x".repeat(4000));
            }
            if handle.propose(entry).await.is_ok_and(|applied| applied.reply.rejected().is_none()) {
                acknowledged.push(format!("p{n}"));
            } else {
                break;
            }
        }
        std::future::pending::<()>().await;
    };
    let reason = tokio::select! {
        () = proposing => unreachable!("`proposing` never completes"),
        reason = fatal => reason,
    };
    assert!(reason.contains("No space left") && reason.contains("reserve file was deleted"), "{reason}");
    assert!(!node.join("reserve").exists());
    handle.shutdown().await;

    // Only the space of the reserve is free. That is enough for the node to open, with all its data, and to accept another write.
    let (handle, server) = open(&node).await.unwrap();
    assert!(!handle.metrics().reserve_present);
    for name in &acknowledged {
        assert!(has_project(&handle, name), "{name} was acknowledged");
    }
    propose_ok(&handle, create_project("afterwards")).await;
    drop(server);
    handle.shutdown().await;
    drop(mount);
}
