//! Images in messages. A message stays text on its whole way, and names each image as `[image NAME]`. The host agent fetches the
//! files into the private home, and the driver gives them to the coding agent together with the text.

use std::path::{Path, PathBuf};

use crate::files;
use crate::mail::NOTICE_MARK;

/// Of one message.
pub const COUNT_MAX: usize = 20;
/// Of one image. In Base64 that is 5 MB, the most that providers take.
pub const BYTES_MAX: u64 = 3_750_000;
const UUID_LENGTH: usize = 36;

#[derive(Debug)]
pub(crate) struct Image {
    pub(crate) path: PathBuf,
    pub(crate) media_type: &'static str,
    pub(crate) base64: String,
}

/// `None` unless the name is a UUID with the ending of an image.
fn media_type(name: &str) -> Option<&'static str> {
    let (id, ending) = name.split_at_checked(UUID_LENGTH)?;
    let known =
        [(".png", "image/png"), (".jpg", "image/jpeg")].into_iter().find(|(known, _)| *known == ending)?;
    id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-').then_some(known.1)
}

/// In the order of the text.
pub fn names_in(text: &str) -> impl Iterator<Item = &str> {
    text.split("[image ")
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(']')?.0))
        .filter(|name| media_type(name).is_some())
}

pub fn path(home: &Path, name: &str) -> PathBuf {
    home.join("pasted").join(name)
}

fn load(home: &Path, name: &str) -> Option<Image> {
    let path = path(home, name);
    let content = files::read_limited(&path).filter(|content| !content.is_empty())?;
    Some(Image { path, media_type: media_type(name)?, base64: data_encoding::BASE64.encode(&content) })
}

pub(crate) fn load_all(home: &Path, text: &str) -> Vec<Image> {
    names_in(text).take(COUNT_MAX).filter_map(|name| load(home, name)).collect()
}

/// Adds a line if images are missing. The person reads it in the conversation too.
pub(crate) fn with_omissions(text: String, attached: &[Image]) -> String {
    let is_attached = |name: &&str| attached.iter().any(|image| image.path.ends_with(name));
    let missing = Vec::from_iter(names_in(&text).filter(|name| !is_attached(name)));
    if missing.is_empty() {
        return text;
    }
    format!(
        "{text}\n\n{NOTICE_MARK}These images could not be attached, so do not guess what they show: {}.",
        missing.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_uuid_with_a_known_ending_names_a_file() {
        let id = "01930000-0000-7000-8000-000000000000";
        let text = format!(
            "[image {id}.png][image {id}.jpg] [image {id}.svg] [image {}.png] [image ü] [image {id}.png",
            "../".repeat(12)
        );
        assert_eq!(Vec::from_iter(names_in(&text)), [format!("{id}.png"), format!("{id}.jpg")]);
    }
}
