//! The states of a preview. Messages carry them as words.

use crate::v1;

/// A browser reaches each named server of a preview under this path and its name.
pub const PREVIEW_SERVERS_PATH: &str = "/.servers/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreviewState {
    Starting,
    Ready,
    Failed,
}

impl PreviewState {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Failed => "failed",
        }
    }
}

impl v1::Preview {
    /// An unknown word counts as a failure, so that its message is shown.
    #[must_use]
    pub fn preview_state(&self) -> PreviewState {
        let known = [PreviewState::Starting, PreviewState::Ready];
        known.into_iter().find(|state| state.as_str() == self.state).unwrap_or(PreviewState::Failed)
    }
}
