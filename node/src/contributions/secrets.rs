//! Keeps secrets out of what a session has published (rule G2).

use data_encoding::BASE64;
use stratavore_checkpoint::{find_keys, hide_values};
use stratavore_contributions::Turn;
use stratavore_model::identity::secret;
use stratavore_model::{Actor, SessionRecord, State};

/// A shorter value would match ordinary text.
const SECRET_BYTES_MIN: usize = 8;
const HIDDEN: &str = "[secret]";

/// The values that must not reach the forge: all that the session can have seen, and the forge's own login.
pub(super) struct Secrets(pub(super) Vec<String>);

impl Secrets {
    pub(super) fn of(state: &State, session: &SessionRecord) -> Self {
        let people = [&Actor::System, &session.created_by, session.person(state)];
        let stored =
            people.into_iter().flat_map(|person| secret::stored_for(state, person, &session.project));
        let is_key = |(name, _): &&(String, String)| {
            ["KEY", "TOKEN", "SECRET", "PASSWORD"].iter().any(|ending| name.ends_with(ending))
        };
        let hidden = stored.filter(|variable| crate::convert::runner::is_hidden(variable));
        let all = hidden
            .map(|variable| (variable.name.clone(), variable.text()))
            .chain(session.spec.env.iter().filter(is_key).cloned());
        let login = state
            .forge(&session.project)
            .map(|forge| String::from_utf8_lossy(forge.login.secret_value.reveal()).into());
        Self(
            all.map(|(_, value)| value)
                .chain(login)
                .filter(|value| value.len() >= SECRET_BYTES_MIN && value != secret::HIDDEN)
                .collect(),
        )
    }

    pub(super) fn hide(&self, text: &str) -> String {
        // What is invisible is taken out later, which could put a secret together.
        let text = stratavore_forge::text::plain(text);
        let keys = find_keys(&text);
        let values = self.0.iter().map(String::as_str).chain(keys.iter().flat_map(|(key, _)| key.lines()));
        hide_values(&self.0, &values.fold(text, |text, value| text.replace(value, HIDDEN)))
    }

    pub(super) fn hide_in(&self, mut turn: Turn) -> Turn {
        let report = &mut turn.report;
        let holds_one = |content: &str| {
            self.0.iter().any(|value| content.contains(value)) || !find_keys(content).is_empty()
        };
        let unfit = report.images.extract_if(.., |image| {
            holds_one(&String::from_utf8_lossy(&BASE64.decode(image.base64.as_bytes()).unwrap_or_default()))
        });
        report.notes.extend(unfit.map(|image| {
            format!("the screenshot {} is left out, since its file holds a secret", image.name)
        }));
        let statement = &mut report.statement;
        [&mut turn.answer, &mut statement.title, &mut statement.description]
            .into_iter()
            .flatten()
            .chain(statement.replies.iter_mut().map(|reply| &mut reply.body))
            .chain(statement.comments.iter_mut().flat_map(|remark| {
                [&mut remark.path, &mut remark.body].into_iter().chain(&mut remark.commit)
            }))
            .chain(report.images.iter_mut().map(|image| &mut image.name))
            .chain(&mut report.notes)
            .chain(&mut turn.later_replies)
            .chain(&mut turn.earlier_answers)
            .for_each(|text| *text = self.hide(text));
        turn
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    #[test]
    fn g2_no_encoding_of_a_secret_is_posted() {
        let value = "p@ssword-of-the-staging-database-which-is-too-long-for-one-line-of-base64";
        let (secrets, base64) = (Secrets(vec![value.into()]), BASE64.encode(value.as_bytes()));
        for (text, expected) in [
            (format!("it is {value} now"), "it is [secret] now"),
            (format!("it is {base64} now"), "it is [secret]A== now"),
            (format!("it is {} now", HEXLOWER.encode(value.as_bytes())), "it is [secret] now"),
            (format!("//me:{}@db", value.replace('@', "%40")), "//me:[secret]@db"),
            (format!("{}\n{}", &base64[..76], &base64[76..]), "[secret]"),
            ("the password of the database".into(), "the password of the database"),
        ] {
            assert_eq!(secrets.hide(&text), expected);
        }
    }
}
