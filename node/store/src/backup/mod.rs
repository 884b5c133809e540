//! The store in backups. A backup file has the cluster's state, and then a *tail*. That holds either the streams themselves, or the name
//! of an *index*, which says in which *segments* beside the file they are. Successive backups share segments.
//! docs/internals/formats.md describes the files.

mod export;
mod import;
mod index;
mod record;
mod segments;

pub use export::Export;
pub use import::{Imported, import};
pub use segments::Segments;
