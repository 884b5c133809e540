//! The line of a pull request's description that leads to the running application.

use crate::contribution::Contribution;
use crate::facts::Setting;

pub(super) fn line(contribution: &Contribution, setting: &Setting) -> Option<String> {
    let report = &contribution.notes.report;
    let id = contribution.session.filter(|_| report.has_preview)?;
    Some(match &setting.preview_links {
        Some(links) => format!(
            "**[Open the preview]({links}/{id})**, or see the application [before the change]({links}/{id}/base)."
        ),
        None => format!(
            "To open the application, run `stratavore preview {}`. Add `--base` to see it before the change.",
            report.session
        ),
    })
}
