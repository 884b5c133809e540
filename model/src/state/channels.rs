//! Read access to the notification channels in the cluster's replicated state.

use super::State;
use crate::id::UserName;
use crate::inbox::channel::ChannelRecord;

impl State {
    /// All channels, ordered by id.
    pub fn channels(&self) -> impl ExactSizeIterator<Item = &ChannelRecord> {
        self.channels.values().map(|row| &**row)
    }

    #[must_use]
    pub fn channel(&self, id: &str) -> Option<&ChannelRecord> {
        self.channels.get(id).map(|row| &**row)
    }

    #[must_use]
    pub fn channel_named(&self, owner: &UserName, name: &str) -> Option<&ChannelRecord> {
        self.channels().find(|channel| channel.owner == *owner && channel.name == name)
    }
}
