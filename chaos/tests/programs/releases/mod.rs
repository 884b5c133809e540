//! Tests today's programs against every release's promises and stored data.

mod promises;
mod stored;
