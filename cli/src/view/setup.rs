//! What has come of a setup task, for the person whose task has waited for it.

use stratavore_proto::v1::Session;
use stratavore_settings::project::NAME;

pub(crate) fn conclusion(setup: &Session) -> Vec<String> {
    let name = &setup.name;
    let report = setup.result.as_ref().and_then(|result| result.report.as_ref()?.setup.as_deref());
    let Some(report) = report.filter(|report| report.failure.is_empty()) else {
        let why = super::change::reason_text(setup);
        return vec![format!("failed: {why}"), format!("`stratavore logs {name}` shows what it has tried")];
    };
    if report.had_committed_file {
        return vec![format!("the repository has a {NAME} already")];
    }
    let mut lines = Vec::from_iter(report.notes.iter().filter(|note| note.starts_with("warning: ")).cloned());
    lines.push(if setup.pull.is_some() {
        format!("the setup is proven and stored; a pull request of its own adds it as {NAME}")
    } else {
        format!("the setup is proven and stored; `stratavore pull {name}` gets it as {NAME}")
    });
    lines
}
