//! The process tree that runs under a shim.

use super::clock::Ns;

#[derive(Debug, Clone, Copy)]
pub(super) struct Tree {
    pub(super) alive: bool,
    /// The global simulation time at which it ends, by itself or because of a signal.
    pub(super) ends_at: Option<Ns>,
    pub(super) status: i32,
    pub(super) ignores_term: bool,
    /// No signal ends it: uninterruptible sleep.
    pub(super) stuck: bool,
    /// Since when a pause has suspended it.
    pub(super) frozen_at: Option<Ns>,
}

impl Tree {
    pub(super) fn due_end(&self) -> Option<Ns> {
        self.ends_at.filter(|ends_at| self.frozen_at.is_none_or(|frozen_at| *ends_at <= frozen_at))
    }

    pub(super) fn thaw(&mut self, now: Ns) {
        if let Some(frozen_at) = self.frozen_at.take() {
            self.ends_at = self.ends_at.map(|ends_at| ends_at + (now - frozen_at));
        }
    }
}
