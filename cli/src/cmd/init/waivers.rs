//! Asks which gates of CI to waive, of those that a proven draft does not run.

use std::collections::BTreeSet;

use stratavore_proposal::Draft;
use stratavore_settings::project::NAME;

use super::{InitArgs, say};
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::term::prompt::{Usually, offer};

/// Adds the waivers of `--waive`, and those that the person agrees to. `--yes` waives nothing.
pub(super) fn add(app: &App, args: &InitArgs, draft: Draft) -> Result<Draft> {
    let is_named = |name: &String, suite: &str| name.trim().eq_ignore_ascii_case(suite);
    for name in args
        .waive
        .iter()
        .filter(|name| !draft.checks.not_run.iter().any(|entry| is_named(name, &entry.suite)))
    {
        say(&format!(
            "warning: `{name}` is not among the suites that do not run, so --waive has no effect on it"
        ));
    }
    let mut names = BTreeSet::new();
    for entry in draft.checks.open_suites() {
        let question = format!("Waive {entry}, so that results no longer warn about it?");
        if args.waive.iter().any(|name| is_named(name, &entry.suite))
            || (!args.yes && offer(app, &question, Usually::No)?)
        {
            names.insert(entry.suite.clone());
        }
    }
    if names.is_empty() {
        return Ok(draft);
    }
    let text = stratavore_proposal::with_waivers(&draft.text, &names);
    text.and_then(|text| Draft::parse(text, draft.new_files).ok()).ok_or_else(|| {
        Failure::usage(format!("cannot add the waivers to {NAME}"))
            .cause("its `checks` section has an unusual layout")
            .advise("list those names under `checks.waived` yourself")
    })
}
