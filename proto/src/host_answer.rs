//! Reads the `value` of a [`HostAnswer`].

use bytes::Bytes;

use crate::v1::HostAnswer;
use crate::v1::host_answer::Value;

/// Each of these returns one kind of `value`, or an empty result if the answer has another kind.
impl HostAnswer {
    #[must_use]
    pub fn into_first_record(self) -> Bytes {
        if let Some(Value::FirstRecord(first_record)) = self.value { first_record } else { Bytes::new() }
    }

    #[must_use]
    pub fn into_secrets(self) -> Vec<String> {
        if let Some(Value::Secrets(list)) = self.value { list.words } else { Vec::new() }
    }

    #[must_use]
    pub fn into_borrowed(self) -> Bytes {
        if let Some(Value::Borrowed(borrowed)) = self.value { borrowed } else { Bytes::new() }
    }

    #[must_use]
    pub fn into_deleted(self) -> Vec<String> {
        if let Some(Value::Deleted(list)) = self.value { list.words } else { Vec::new() }
    }

    #[must_use]
    pub fn into_question_id(self) -> String {
        if let Some(Value::QuestionId(question_id)) = self.value { question_id } else { String::new() }
    }

    #[must_use]
    pub fn into_with_mail(self) -> Vec<String> {
        if let Some(Value::WithMail(list)) = self.value { list.words } else { Vec::new() }
    }
}
