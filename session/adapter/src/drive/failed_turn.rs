//! Retries a task's turn that has failed because of the model provider.

use super::{Driver, print};
use crate::failure::{Class, Symptom};
use crate::retry::Next;
use crate::{Activity, Mode, Reader, TranscriptEntry};

#[derive(Default)]
pub(super) struct FailedTurn {
    pub(super) symptom: Symptom,
    /// The program was repeating a request when it gave up. Codex reports a broken connection in no other way.
    was_retrying: bool,
    /// The error, until it has been classified.
    error: Option<String>,
}

impl Driver<'_> {
    pub(super) fn end_failed_turn(&mut self, error: String) {
        self.is_ready = true;
        self.failed_turn.was_retrying = matches!(self.status.activity, Activity::Throttled { .. });
        self.failed_turn.error = Some(error);
        if !self.dialogue.takes_one_message() {
            self.retry_or_fail();
        }
    }

    /// Returns whether the program, which has exited, will be started again for another attempt.
    pub(super) fn will_retry_after_exit(&mut self) -> bool {
        if self.failed_turn.error.is_some() {
            // Only the transcript has the cause, and it is complete now.
            self.failed_turn.symptom = Reader::of_home(self.start.kind, &self.start.dir).symptom();
            self.retry_or_fail();
        } else if self.user_input.retries.time_left().is_some() {
            // The program has died during the wait, so its turn is unfinished.
            self.user_input.retries.reset();
            self.is_ready = false;
        }
        self.user_input.retries.time_left().is_some()
    }

    fn retry_or_fail(&mut self) {
        let FailedTurn { symptom, was_retrying, error: Some(error) } = std::mem::take(&mut self.failed_turn)
        else {
            return;
        };
        let symptom = if symptom == Symptom::Other && was_retrying { Symptom::NoResponse } else { symptom };
        match self.user_input.retries.after_failure(symptom, &error) {
            Next::RetryIn(delay) => {
                let text = format!("The model provider failed. Retrying in {} s. {error}", delay.as_secs());
                print(self.start, TranscriptEntry::note(&text));
                self.status.activity = Activity::Throttled { until_ms: None };
            }
            Next::GiveUp { attempts } => {
                self.fail(&format!("The model provider still failed after {attempts} attempts: {error}"));
            }
            Next::Fail => {
                if self.start.mode == Mode::Task && symptom.classify() == Class::NeedsPerson {
                    let text = "This error is not retried. Check the key, the credit and the budget, and resume the task.";
                    print(self.start, TranscriptEntry::note(text));
                }
                self.fail(&error);
            }
        }
    }
}
