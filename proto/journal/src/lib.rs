//! A session's form in the store: one journal for each epoch, and the packs of its checkpoints. Nodes, hosts and the command line all
//! read and write it, each through its own [`Remote`]. `docs/sessions.md` has the format.

pub mod compare;
pub mod conversation;
pub mod names;
pub mod progress;
mod record;
pub mod remote;
pub mod trees;

pub use record::{Begin, Mark, Point, Record, Totals, Why, searchable};
pub use remote::{Remote, RemoteError};
