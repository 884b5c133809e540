//! The scopes of the store that hold the images of messages.
//!
//! An image is uploaded before its project is known, so at first it belongs to its uploader. It joins a project when a session there
//! fetches it for a text that the uploader wrote. Knowing its name, which viewers see, is not enough. Both facts are the names of
//! files beside the image, so they expire with it.

use stratavore_adapter::images::BYTES_MAX;
use stratavore_journal::{names, remote};
use stratavore_model::apply::dedup::uuid_creation_time;
use stratavore_model::{Actor, DAY_MS, Millis, Rejected, RunnerRecord};
use stratavore_proto::v1::StoreKey;
use uuid::Uuid;

use super::Sessions;
use crate::error::ApiError;

const UPLOADER_PREFIX: &str = "uploader.";
/// The content of a file of which only the name counts.
const MARKER: &[u8] = b"1";
/// Once a message is delivered, the conversation has its own copy.
const KEPT_MS: u64 = 30 * DAY_MS;

fn uploaded_at(scope: &str) -> Option<Millis> {
    uuid_creation_time(&scope.strip_prefix(names::IMAGE_PREFIX)?.split_once('.')?.0.parse().ok()?)
}

pub(super) fn is_expired(scope: &str, now: Millis) -> bool {
    uploaded_at(scope).is_some_and(|time| time < now.minus(KEPT_MS))
}

/// `end` is the length that the image has after this piece.
pub(crate) fn check_upload(key: &StoreKey, end: u64, now: Millis) -> Result<(), Rejected> {
    let is_recent = uploaded_at(&key.scope).is_some_and(|time| time.0.abs_diff(now.0) < DAY_MS);
    if !is_recent || *key != names::image(key.scope.trim_start_matches(names::IMAGE_PREFIX)) {
        let message = "an image is the file `content` of the scope image.UUID.png or image.UUID.jpg, with a new UUID of version 7";
        return Err(Rejected::bad_argument("key", message, "check this machine's clock"));
    }
    if end > BYTES_MAX {
        return Err(Rejected::bad_argument("append", "an image has at most 3.75 MB", "make it smaller"));
    }
    Ok(())
}

fn uploader_file(person: &Actor) -> String {
    names::with_content_hash(UPLOADER_PREFIX, person.to_string().as_bytes())
}

/// Whom an image belongs to, by the names of the files in its scope.
pub(crate) struct ImageOwners(Vec<String>);

impl ImageOwners {
    pub(crate) fn is_uploader(&self, person: &Actor) -> bool {
        self.0.contains(&uploader_file(person))
    }

    /// An image that has expired is open, so that the caller learns that it is gone.
    pub(crate) fn is_open_to(&self, is_own_project: impl Fn(&str) -> bool) -> bool {
        self.0.is_empty()
            || self.0.iter().filter_map(|file| file.strip_prefix(names::PROJECT)).any(is_own_project)
    }
}

fn is_launched_with(runner: &RunnerRecord, image: &str) -> bool {
    let message = runner.spec.session.as_ref().map(|spec| &spec.run.message);
    runner.spec.command.iter().chain(message).any(|text| text.contains(image))
}

impl Sessions {
    pub(crate) async fn image_owners(&self, scope: &str) -> Result<ImageOwners, ApiError> {
        let streams = remote::list(self, &names::object(scope, "")).await?;
        Ok(ImageOwners(streams.into_iter().map(|stream| stream.file).collect()))
    }

    /// Makes a new image `person`'s, and refuses a write to somebody else's.
    pub(crate) async fn claim_image(&self, scope: &str, person: &Actor) -> Result<(), ApiError> {
        let owners = self.image_owners(scope).await?;
        if owners.0.is_empty() {
            remote::put(self, &names::object(scope, &uploader_file(person)), MARKER).await?;
        } else if !owners.is_uploader(person) {
            return Err(ApiError::Denied("somebody else has uploaded this image; use a new name".into()));
        }
        Ok(())
    }

    /// Checks that a session of `project` may fetch the image, and adds the image to that project at its first use.
    pub(super) async fn admit_image(
        &self,
        scope: &str,
        session: Uuid,
        project: &str,
    ) -> Result<(), ApiError> {
        let owners = self.image_owners(scope).await?;
        if owners.is_open_to(|name| name == project) {
            return Ok(());
        }
        self.raft.linearize().await?;
        let image = scope.trim_start_matches(names::IMAGE_PREFIX);
        let is_in_launch = self.raft.read(|state| {
            state.runners().any(|runner| {
                runner.project.as_str() == project
                    && is_launched_with(runner, image)
                    && owners.is_uploader(&runner.created_by)
            })
        });
        if !is_in_launch && !self.has_uploader_sent(&owners, image, session).await? {
            return Err(ApiError::Denied(format!(
                "the image's uploader has not used it in project {project}; attach it again"
            )));
        }
        remote::put(self, &names::object(scope, &format!("{}{project}", names::PROJECT)), MARKER).await
    }

    /// A message stays in the mailbox until the host, which fetches its images first, has delivered it.
    async fn has_uploader_sent(
        &self,
        owners: &ImageOwners,
        image: &str,
        session: Uuid,
    ) -> Result<bool, ApiError> {
        let mailbox = self.raft.read(|state| state.mailbox(session).cloned()).unwrap_or_default();
        for message in &mailbox.messages {
            if !owners.is_uploader(&message.sender) {
                continue;
            }
            let mut text = Vec::<u8>::new();
            for part in &message.parts {
                text.extend_from_slice(part.text.as_bytes());
                if !part.object.is_empty() {
                    let key = names::object(&session.to_string(), &part.object);
                    let stored = Box::pin(remote::get_all(self, &key)).await?;
                    text.extend(stored.into_iter().flatten());
                }
            }
            if String::from_utf8_lossy(&text).contains(image) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_open_only_to_its_projects() {
        for (files, expected) in [
            ("", [true, true]),
            ("content", [false, false]),
            ("content uploader.1", [false, false]),
            ("content uploader.1 project.web", [true, false]),
            ("content uploader.1 project.web project.api", [true, true]),
        ] {
            let owners = ImageOwners(files.split_whitespace().map(String::from).collect());
            assert_eq!(["web", "api"].map(|own| owners.is_open_to(|name| name == own)), expected, "{files}");
        }
    }

    #[test]
    fn only_an_image_that_will_expire_is_taken() {
        let now = Millis(0x0193_0000_0000);
        let key = names::image("01930000-0000-7000-8000-000000000000.png");
        assert!(
            check_upload(&key, BYTES_MAX, now).is_ok() && check_upload(&key, BYTES_MAX + 1, now).is_err()
        );
        for other in [
            names::image("a.png"),
            names::image("f1930000-0000-7000-8000-000000000000.png"),
            names::object(&key.scope, "journal"),
        ] {
            assert!(check_upload(&other, 1, now).is_err(), "{other:?}");
        }
        assert_eq!([KEPT_MS, KEPT_MS + 1].map(|age| is_expired(&key.scope, now.plus(age))), [false, true]);
    }
}
