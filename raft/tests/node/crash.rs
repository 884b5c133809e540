//! Tests that every acknowledged proposal survives a SIGKILL of the node (rule I13 in docs/internals/protocol.md). A power loss is not simulated.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::cluster::{self, create_project, open};
use crate::{has_project, project_names, propose_ok};

/// The environment variable that passes the data directory to [`proposes_until_it_dies`].
pub(crate) const DIR: &str = "STRATAVORE_TEST_CRASH_DIR";

/// The command line of a child that runs [`proposes_until_it_dies`].
pub(crate) fn child_arguments() -> (PathBuf, [&'static str; 4]) {
    let program = std::env::current_exe().unwrap();
    (program, ["--exact", "crash::proposes_until_it_dies", "--nocapture", "--test-threads=1"])
}

/// The child process of the crash and full-disk tests. It creates projects until it is killed or its storage fails, and prints each
/// acknowledged name. It does nothing unless [`DIR`] is set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposes_until_it_dies() {
    let Some(dir) = std::env::var_os(DIR) else { return };
    let (handle, _server) = open(Path::new(&dir)).await.unwrap();
    let first = project_names(&handle).len();
    let fatal = handle.wait_for_fatal_error();
    let proposing = async {
        for n in first..=usize::MAX {
            let mut entry = create_project(&format!("p{n}"));
            if let stratavore_model::Command::CreateProject(create) = &mut entry.command {
                create.path = format!("/{}", "x".repeat(2000));
            }
            match handle.propose(entry).await {
                Ok(applied) if applied.reply.rejected().is_none() => print_line(&format!("acked p{n}")),
                Ok(applied) => print_line(&format!("refused {:?}", applied.reply)),
                Err(error) => {
                    print_line(&format!("error {error}"));
                    std::future::pending::<()>().await;
                }
            }
        }
    };
    tokio::select! {
        () = proposing => {}
        reason = fatal => print_line(&format!("fatal {reason}")),
    }
}

fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}").unwrap();
    out.flush().unwrap();
}

/// The rest of each line that contains `word`. The word may not be at the start, because libtest prints text before the first line.
pub(crate) fn lines_after_word<'a>(lines: &'a [String], word: &str) -> Vec<&'a str> {
    lines.iter().filter_map(|line| line.split_once(&format!("{word} "))).map(|(_, rest)| rest).collect()
}

fn spawn(dir: &Path) -> Child {
    let (program, arguments) = child_arguments();
    Command::new(program).args(arguments).env(DIR, dir).stdout(Stdio::piped()).spawn().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_acknowledged_survives_sigkill() {
    let dir = tempfile::tempdir().unwrap();
    cluster::create_and_open(dir.path()).await.shutdown().await;
    let mut acknowledged = Vec::new();
    for round in 1..=3 {
        let mut child = spawn(dir.path());
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let mut read = Vec::new();
        while lines_after_word(&read, "acked").len() < 40 * round {
            read.push(lines.next().expect("the child keeps printing"));
        }
        child.kill().unwrap();
        read.extend(lines);
        child.wait().unwrap();
        acknowledged.extend(lines_after_word(&read, "acked").into_iter().map(str::to_owned));

        let (handle, server) = open(dir.path()).await.unwrap();
        for name in &acknowledged {
            assert!(has_project(&handle, name), "{name} was acknowledged in round {round} or before");
        }
        let names = project_names(&handle).len();
        assert!(names <= acknowledged.len() + round, "at most one unacknowledged proposal per round");
        assert_eq!(handle.digest().1, handle.read(stratavore_model::State::recomputed_digest));
        drop(server);
        handle.shutdown().await;
    }
    // The node still accepts proposals.
    let (handle, _server) = open(dir.path()).await.unwrap();
    propose_ok(&handle, create_project("afterwards")).await;
}
