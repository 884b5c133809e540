//! The scopes of the store that hold the images of messages.

use stratavore_adapter::images::BYTES_MAX;
use stratavore_journal::names;
use stratavore_model::apply::dedup::uuid_creation_time;
use stratavore_model::{DAY_MS, Millis, Rejected};
use stratavore_proto::v1::StoreKey;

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

#[cfg(test)]
mod tests {
    use super::*;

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
