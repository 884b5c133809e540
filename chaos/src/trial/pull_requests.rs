//! One issue after the other on a real Gitea, from its label through a comment to the merge. It is judged by what the forge shows.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::spawn;
use std::time::{Duration, Instant};

use stratavore_test_forge::{Pull, Repo, TestForge};

use super::judge::{Excuse, Promise};
use super::world::World;

const PROJECT: &str = "pulls";
const WRITER: &str = "writer";
/// How long the work must seem to be over without its result, before the writer asks again.
const QUIET: Duration = Duration::from_secs(45);

/// Passes the connections to a machine's loopback interface on to the forge, which has the same address in the trial's network.
pub(super) fn forward(listener: TcpListener) {
    let pipe = |mut from: TcpStream, mut to: TcpStream| {
        spawn(move || {
            io::copy(&mut from, &mut to).ok();
            to.shutdown(Shutdown::Write).ok();
        });
    };
    let connect = move |client: TcpStream| -> io::Result<()> {
        let forge = TcpStream::connect(client.local_addr()?)?;
        pipe(client.try_clone()?, forge.try_clone()?);
        pipe(forge, client);
        Ok(())
    };
    spawn(move || listener.incoming().flatten().for_each(|client| drop(connect(client))));
}

pub(super) fn connect(world: &World) -> Repo {
    let forge: TestForge = world.machines().forge.clone().expect("a trial with a forge");
    let repo = forge.create_repo(PROJECT, &[("README", "A trial.\n")]);
    world.cli(&["new", PROJECT, "--repo", &repo.git_url()]).ok();
    let machines = world.machines();
    machines.log_in(&["--project", PROJECT]);
    machines.cli_with_input(
        &["secrets", "set", super::witness::VARIABLE, "--plain", "--project", PROJECT],
        "none",
    );
    machines
        .cli_with_input(&["forge", "connect", PROJECT, "--poll", "3s", "--ci-wait", "1ms"], &forge.token());
    repo
}

pub(super) fn run_until_calm(world: &World, repo: &Repo) {
    for number in (1..).take_while(|number| *number == 1 || !world.is_calm()) {
        match run(world, repo, number) {
            Ok(()) => world.evidence().pull_requests += 1,
            Err(how) => world.breach(
                Promise::PullRequests,
                format!("wish {number}: {how}: {}", world.cli(&["pr", "--all"]).stdout),
            ),
        }
    }
    let issues = repo.issues();
    let pulls = repo.pulls();
    if pulls.len() > issues.len() {
        world.breach(
            Promise::PullRequests,
            format!("{} issues have {} pull requests", issues.len(), pulls.len()),
        );
    }
    for thread in issues.iter().map(|issue| issue.number).chain(pulls.iter().map(|pull| pull.number)) {
        let comments = repo.comments(thread).into_iter().filter(|comment| comment.author != WRITER);
        let mut bodies = Vec::from_iter(comments.map(|comment| comment.body));
        bodies.sort();
        for pair in bodies.windows(2).filter(|pair| pair[0] == pair[1]) {
            world.breach(Promise::PullRequests, format!("#{thread} has a comment twice: {}", pair[0]));
        }
    }
}

/// The words for which the model writes this file.
fn wish(world: &World, file: &str) -> String {
    let words = format!("Please write {file}.");
    world
        .machines()
        .stub
        .teach_task(&words, &format!("run: echo done >{file} ;; say: I have written {file}."));
    format!("@bot {words}")
}

fn run(world: &World, repo: &Repo, number: u32) -> Result<(), &'static str> {
    let files = ["issue", "comment"].map(|source| format!("{source}-{number}"));
    let issue = repo.open_issue(WRITER, &format!("Wish {number}"), &wish(world, &files[0]));
    repo.label(WRITER, issue, "stratavore");
    let pull = await_file(world, repo, issue, issue, &files[0]).ok_or("it gets no pull request")?;
    repo.comment(WRITER, pull.number, &wish(world, &files[1]));
    await_file(world, repo, issue, pull.number, &files[1]).ok_or("a comment gets no commit")?;
    repo.merge(WRITER, pull.number);
    files.iter().all(|file| repo.file("main", file).is_some()).then_some(()).ok_or("the merge lacks a file")
}

/// Waits for a ready pull request with the file. The writer asks again only after a restore.
fn await_file(world: &World, repo: &Repo, issue: u64, thread: u64, file: &str) -> Option<Pull> {
    let session = format!("{PROJECT}-issue-{issue}");
    let mut disaster = world.evidence().disaster;
    let mut quiet_since = Instant::now();
    world.outlast_faults(|| {
        let pull =
            repo.pulls().into_iter().rfind(|pull| pull.is_open && repo.file(&pull.branch, file).is_some());
        let row = world
            .list(&["pr", "--all"])
            .into_iter()
            .find(|row| row["session"] == *session)
            .unwrap_or_default();
        if pull.is_some() || row["state"] == "working" || row.is_null() {
            quiet_since = Instant::now();
        } else if quiet_since.elapsed() > QUIET {
            let answer = repo.comments(thread).pop().filter(|comment| comment.author != WRITER);
            let was_restored = std::mem::replace(&mut disaster, world.evidence().disaster) != disaster;
            if was_restored {
                world.note(&format!(
                    "{file} is asked for again: {} {} {answer:?}",
                    row["state"], row["detail"]
                ));
                repo.comment(WRITER, thread, &wish(world, file));
                world.evidence().excused.push(Excuse::AskedAgain);
            }
            quiet_since = Instant::now();
        }
        pull.filter(|pull| !pull.is_draft && row["state"] == "ready")
    })
}
