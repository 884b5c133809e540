//! What a host has found out about a task's last files, outside the task's reach (rule G8 in docs/internals/protocol.md). The API's
//! messages of the same names describe the fields.

use serde::Serialize;

use super::{SHORT_TEXT_BYTES_MAX, SessionRecord};

/// Every node keeps these texts of all tasks in memory.
const TEXT_BYTES_MAX: usize = 1200;
const OUTPUT_BYTES_MAX: usize = 2048;
const FINDINGS_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Assessment {
    pub commit: Option<String>,
    pub base: Option<String>,
    pub evidence: Option<Evidence>,
    pub opinion: Option<Opinion>,
}

/// *Evidence* is what the checks show on the change, on the base, and on mixtures of the two. No model writes it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Evidence {
    pub change: Conclusion,
    pub new_tests: Conclusion,
    pub old_tests: Conclusion,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Conclusion {
    pub holds: Option<bool>,
    pub text: String,
    pub output: Option<String>,
}

/// A *second opinion* is a review by a conversation that has not seen the author's. It decides nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Opinion {
    pub profile: String,
    pub findings: Vec<String>,
    pub problem: Option<String>,
    pub rounds: u32,
}

pub(crate) fn shorten(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max - '…'.len_utf8()));
        text.push('…');
    }
}

impl Assessment {
    pub(super) fn truncate(&mut self) {
        self.commit.iter_mut().chain(&mut self.base).for_each(|id| shorten(id, SHORT_TEXT_BYTES_MAX));
        if let Some(Evidence { change, new_tests, old_tests }) = &mut self.evidence {
            for Conclusion { text, output, .. } in [change, new_tests, old_tests] {
                shorten(text, TEXT_BYTES_MAX);
                output.iter_mut().for_each(|output| shorten(output, OUTPUT_BYTES_MAX));
            }
        }
        if let Some(Opinion { profile, findings, problem, .. }) = &mut self.opinion {
            if findings.len() > FINDINGS_MAX {
                let rest = findings.split_off(FINDINGS_MAX);
                findings.push(format!("and {} more, which `stratavore logs` has", rest.len()));
            }
            findings
                .iter_mut()
                .chain(problem)
                .chain([profile])
                .for_each(|text| shorten(text, TEXT_BYTES_MAX));
        }
    }
}

impl SessionRecord {
    #[must_use]
    pub fn assessment(&self) -> Option<&Assessment> {
        match self.deciding_verdict() {
            Some(verdict) => verdict.assessment.as_ref(),
            None => self.summary.report.as_ref()?.assessment.as_deref(),
        }
    }

    #[must_use]
    pub fn evidence(&self) -> Option<&Evidence> {
        self.assessment()?.evidence.as_ref()
    }
}
