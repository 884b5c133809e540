//! Retries a task's turn that has failed because of the model provider, or because the coding agent has crashed.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::process::Signal;

use super::{Driver, print};
use crate::failure::{Class, Symptom};
use crate::provider_error::ProviderError;
use crate::retry::Next;
use crate::{Activity, Kind, Mode, Reader, TranscriptEntry};

/// The signals with which a program ends because of its own bug. Any other was sent on purpose.
const CRASHES: [Signal; 5] = [Signal::SEGV, Signal::ABORT, Signal::BUS, Signal::ILL, Signal::TRAP];

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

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
    pub(super) fn will_retry_after_exit(&mut self, exit: ExitStatus) -> bool {
        if self.failed_turn.error.is_some() {
            // Only the transcript has the cause, and it is complete now.
            self.failed_turn.symptom = Reader::of_home(self.start.kind, &self.start.dir).symptom();
            self.retry_or_fail();
        } else if self.user_input.retries.time_left().is_some() {
            // The program has died during the wait, so its turn is unfinished.
            self.user_input.retries.reset();
            self.is_ready = false;
        } else if CRASHES.iter().any(|signal| exit.signal() == Some(signal.as_raw()))
            && !self.is_ready
            // Otherwise the transcript lacks the request that is to be continued.
            && Reader::of_home(self.start.kind, &self.start.dir).summary().in_turn
            && self.user_input.retries.after_crash()
        {
            print(
                self.start,
                TranscriptEntry::note(&format!("The program crashed ({exit}), and is started again.")),
            );
            self.user_input.mail.queue.end_turn(self.start.mode);
            self.questions.clear();
        }
        self.user_input.retries.time_left().is_some()
    }

    fn retry_or_fail(&mut self) {
        let FailedTurn { symptom, was_retrying, error: Some(error) } = std::mem::take(&mut self.failed_turn)
        else {
            return;
        };
        let has_subscription = self.start.kind == Kind::Codex
            && crate::codex::KEY_VARIABLES.iter().all(|name| variable(name).is_none());
        let symptom = match symptom {
            Symptom::Other if was_retrying => Symptom::NoResponse,
            // Codex has one code for an empty account and for a subscription's limit, which ends by itself.
            Symptom::NoCredit if has_subscription => Symptom::Status(429),
            other => other,
        };
        let is_task = self.start.mode == Mode::Task;
        let (symptom, error) =
            symptom.corrected(error, is_task.then(|| ProviderError::take(&variable)).flatten());
        match self.user_input.retries.after_failure(symptom, &error) {
            Next::RetryIn(delay) => {
                let text = format!("The model provider failed. Retrying in {} s. {error}", delay.as_secs());
                print(self.start, TranscriptEntry::note(&text));
                self.status.activity = Activity::Throttled { until_ms: None };
            }
            Next::GiveUp { attempts } => {
                self.status.cause = symptom.cause();
                self.fail(&format!("The model provider still failed after {attempts} attempts: {error}"));
            }
            Next::Fail => {
                self.status.cause = symptom.cause();
                if is_task && symptom.classify() == Class::NeedsPerson {
                    let text = "This error is not retried. Check the key, the credit and the budget, and resume the task.";
                    print(self.start, TranscriptEntry::note(text));
                }
                self.fail(&error);
            }
        }
    }
}
