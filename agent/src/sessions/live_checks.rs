//! The host agent's part in running the checks beside a chat or terminal whose work is published. The leader learns their
//! result from the session's summary.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use stratavore_journal::CheckpointReason;
use stratavore_journal::change::{self, CheckedTree};
use stratavore_proto::{CheckStatus, v1};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::core::Event;
use super::journal::{Journal, redact};
use super::terms::{TEST_HISTORY_BYTES_MAX, clean_verdict};
use super::work::{LiveResult, Work};
use super::{Error, Exec, SessionRun};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A session's newest stored tree, and how many steps its conversation has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Moment {
    tree: String,
    steps: u64,
}

/// What the checks beside the program have done in one run.
#[derive(Debug, Default)]
pub(super) struct LiveChecks {
    is_running: bool,
    /// They are not tried again for the same moment, so a check that cannot run causes no loop.
    tried: Option<Moment>,
}

impl Moment {
    fn of(journal: &Journal) -> Self {
        let tree = journal.newest_checkpoint.as_ref().map(|newest| newest.checkpoint.tree.clone());
        Self { tree: tree.unwrap_or_default(), steps: journal.steps() }
    }
}

impl SessionRun {
    /// Starts the checks if the newest checkpoint lacks a result. Returns when the cluster knows that they are running.
    pub(crate) async fn begin_live_checks(self: &Arc<Self>, request: v1::TunnelStream) -> Result<(), Error> {
        let read = |run: &Self, journal: &mut Journal| {
            let Work { checks, terms, .. } = run.plan.work.clone();
            let work = Work {
                checks,
                terms,
                base_rule: journal.base_rule(),
                test_history: journal.change.tests.clone(),
                ..Work::default()
            };
            Ok(journal.check_status().0.is_due().then(|| (Moment::of(journal), work)))
        };
        let Some((moment, work)) = self.with_journal(read).await? else { return Ok(()) };
        let command_line = crate::isolation::check_command_line(self.plan.sandbox.is_some());
        let exec = Box::pin(self.prepare_exec(command_line, request)).await?;
        let order = serde_json::to_vec(&(work, self.start_beside_program()))?;
        {
            let mut state = self.live_checks.lock();
            if state.is_running || state.tried.replace(moment.clone()).as_ref() == Some(&moment) {
                return Ok(());
            }
            state.is_running = true;
        }
        self.observe(Event::Checking(true));
        let run = Arc::clone(self);
        tokio::spawn(async move {
            if let Err(error) = Box::pin(run.check_beside_program(exec, order, moment)).await {
                tracing::warn!(session = run.session_dir.session, %error, "cannot run the checks beside the program");
            }
            run.live_checks.lock().is_running = false;
            run.observe(Event::Checking(false));
        });
        self.report_summary().await;
        Ok(())
    }

    async fn check_beside_program(
        self: &Arc<Self>,
        exec: Exec,
        order: Vec<u8>,
        before: Moment,
    ) -> Result<(), Error> {
        let ended = async {
            while self.is_running() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let output = tokio::select! {
            output = output_of(exec, order) => output?,
            () = ended => return Ok(()),
        };
        let secrets = self.secrets();
        let LiveResult { verdict, tests } = serde_json::from_str(&redact(&secrets, output))?;
        let verdict = clean_verdict(verdict, &secrets);
        self.look().await?;
        self.save_checkpoint(CheckpointReason::Asked).await?;
        self.with_journal(move |_, journal| {
            let after = Moment::of(journal);
            // The model may have edited the files while the checks read them.
            if after.steps != before.steps || !verdict.is_final() {
                return Ok(());
            }
            let is_provisional = verdict.state == CheckStatus::Failed;
            let checked = CheckedTree { is_provisional, ..journal.checked(after.tree, verdict) };
            journal
                .append([change::Event::Tests(tests).into(), change::Event::Checked(checked.into()).into()])
        })
        .await?;
        self.upload_journal().await
    }
}

async fn output_of(
    Exec { mut command, proxy_route_lock: _lock, .. }: Exec,
    input: Vec<u8>,
) -> std::io::Result<String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(&input).await?;
    }
    let mut output = String::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(TEST_HISTORY_BYTES_MAX).read_to_string(&mut output).await?;
    }
    child.wait().await.map(|_| output)
}
