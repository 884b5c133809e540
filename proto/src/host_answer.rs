//! The `value` of a [`HostAnswer`], and its conversion to and from the fields `data` and `words` of release 0.2.0.

use std::mem::take;

use bytes::Bytes;

use crate::v1::host_answer::Value;
use crate::v1::host_call::Call;
use crate::v1::{HostAnswer, Words};

impl HostAnswer {
    /// Moves `value` into the old fields, for an agent that does not read it.
    pub fn move_value_to_old_fields(&mut self) {
        match self.value.take() {
            Some(Value::FirstRecord(data) | Value::Borrowed(data)) => self.data = data,
            Some(Value::Secrets(list) | Value::Deleted(list) | Value::WithMail(list)) => {
                self.words = list.words
            }
            Some(Value::QuestionId(id)) => self.words = vec![id],
            None => {}
        }
    }

    /// Fills `value` from the old fields, whose meaning depends on `call`, unless the node has set it.
    pub fn move_old_fields_to_value(&mut self, call: &Call) {
        if self.value.is_some() {
            return;
        }
        let (data, mut words) = (take(&mut self.data), take(&mut self.words));
        self.value = match call {
            Call::Open(_) => Some(Value::FirstRecord(data)),
            Call::Secrets(_) => Some(Value::Secrets(Words { words })),
            Call::Borrow(_) => Some(Value::Borrowed(data)),
            Call::Held(_) => Some(Value::Deleted(Words { words })),
            Call::Question(_) => words.pop().map(Value::QuestionId),
            Call::AwaitMail(_) => Some(Value::WithMail(Words { words })),
            _ => None,
        };
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{HostQuestion, OpenStay};

    #[test]
    fn every_value_survives_the_old_fields() {
        let list = || Words { words: vec!["a".into(), "b".into()] };
        for (call, value) in [
            (Call::Open(OpenStay::default()), Value::FirstRecord(Bytes::from_static(b"record"))),
            (Call::Secrets(true), Value::Secrets(list())),
            (Call::Borrow(true), Value::Borrowed(Bytes::from_static(b"checkpoint"))),
            (Call::Held(list()), Value::Deleted(list())),
            (Call::Question(HostQuestion::default()), Value::QuestionId("id".into())),
            (Call::AwaitMail(list()), Value::WithMail(list())),
        ] {
            let typed = HostAnswer { value: Some(value), ..HostAnswer::default() };
            let mut answer = typed.clone();
            answer.move_value_to_old_fields();
            assert_eq!(answer.value, None);
            answer.move_old_fields_to_value(&call);
            assert_eq!(answer, typed);
            answer.move_old_fields_to_value(&call);
            assert_eq!(answer, typed, "the answer of a new node is left as it is");
        }
    }
}
