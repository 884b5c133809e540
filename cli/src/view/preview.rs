//! Shows how to open a session's previews.

use serde::Serialize;
use stratavore_proto::v1::{Session, SessionPreview};

use super::json::non_empty;
use crate::suggested_commands::adapt_suggestions;

#[derive(Debug, Serialize)]
pub(super) struct PreviewJson {
    /// Both are `null` if the cluster has no preview domain.
    url: Option<String>,
    base_url: Option<String>,
}

impl From<&SessionPreview> for PreviewJson {
    fn from(preview: &SessionPreview) -> Self {
        Self { url: non_empty(&preview.url), base_url: non_empty(&preview.base_url) }
    }
}

pub(super) fn rows(session: &Session) -> Vec<(&'static str, String)> {
    let Some(preview) = &session.preview else { return Vec::new() };
    let link_or_command = |url: &str, option: &str| {
        non_empty(url)
            .unwrap_or_else(|| adapt_suggestions(&format!("stratavore preview {}{option}", session.name)))
    };
    vec![
        ("preview", link_or_command(&preview.url, "")),
        ("preview", link_or_command(&preview.base_url, " --base") + "  # before the change"),
    ]
}
