//! Offers to record the tests that fail without any change, so that the others can still judge a task.

use std::collections::BTreeSet;

use stratavore_proto::v1::{ListTestsRequest, Session};
use stratavore_settings::project::NAME;

use super::files::Draft;
use super::{InitArgs, say, show};
use crate::app::App;
use crate::client;
use crate::errors::{Failure, Result};
use crate::term::prompt::{Usually, offer};

/// Half of what the project file may have.
const BYTES_MAX: usize = 32 << 10;
const NAMES_SHOWN: usize = 20;

/// The failed tests of a proof that a list would excuse.
pub(super) async fn find(app: &App, session: &Session) -> Result<BTreeSet<String>> {
    let summaries = session.result.iter().flat_map(|result| &result.checks).flat_map(|checks| &checks.tests);
    let usable = Vec::from_iter(summaries.filter(|tests| tests.failed > 0 && tests.doubt.is_none()));
    let mut names = BTreeSet::new();
    let mut request = ListTestsRequest { session: session.id.clone(), skip: 0 };
    let mut has_more = !usable.is_empty();
    while has_more {
        let call = async |channel| client::page(channel).list_tests(request.clone()).await;
        let page = app.client()?.read("list the tests", call).await?.tests;
        has_more = page.last().is_some_and(|test| test.status == "failed");
        request.skip += page.len() as u32;
        for test in page {
            let is_usable = usable
                .iter()
                .any(|tests| tests.check.starts_with(&test.check.replace(char::is_control, " ")));
            names.extend(
                (is_usable && matches!(test.verdict(), "failing" | "already_failing" | "regression"))
                    .then_some(test.name),
            );
        }
    }
    Ok(names)
}

/// The names that the person has agreed to record.
#[derive(Debug, Default)]
pub(super) struct KnownFailures {
    names: BTreeSet<String>,
    was_declined: bool,
}

impl KnownFailures {
    /// Returns whether any name was added.
    pub(super) fn offer(&mut self, app: &App, args: &InitArgs, failing: &BTreeSet<String>) -> Result<bool> {
        let new = failing - &self.names;
        if new.is_empty() || self.was_declined {
            return Ok(false);
        }
        if self.names.iter().chain(&new).map(|name| name.len() + "    - ''\n".len()).sum::<usize>()
            > BYTES_MAX
        {
            say(&format!(
                "{} failing tests are too many to record; the setup probably lacks something",
                new.len()
            ));
            return Ok(false);
        }
        say("these tests already fail on the unchanged code:");
        let more = (new.len() > NAMES_SHOWN).then(|| format!("and {} more", new.len() - NAMES_SHOWN));
        show(&Vec::from_iter(new.iter().take(NAMES_SHOWN).cloned().chain(more)).join("\n"));
        self.was_declined = !args.record_failures
            && (args.yes
                || !offer(app, "Record them as known failures, which do not fail a task?", Usually::No)?);
        if !self.was_declined {
            self.names.extend(new);
        }
        Ok(!self.was_declined)
    }

    pub(super) fn add_to(&self, draft: Draft) -> Result<Draft> {
        let missing = &self.names - &draft.checks.known_failures;
        if missing.is_empty() {
            return Ok(draft);
        }
        let text = stratavore_proposal::with_known_failures(&draft.text, &missing);
        text.and_then(|text| Draft::parse(text, draft.new_files).ok()).ok_or_else(|| {
            Failure::usage(format!("cannot add the known failures to {NAME}"))
                .cause("its `checks` section has an unusual layout")
                .advise("list those names under `checks.known_failures` yourself")
        })
    }
}
