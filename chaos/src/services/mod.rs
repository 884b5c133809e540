//! Private servers for tests: real Postgres and RabbitMQ in directories of their own, started, killed and taken away by
//! the test that owns them. Nothing of the system's own services is touched.

mod authority;
pub mod consumer;
mod pgbouncer;
pub mod postgres;
pub mod rabbitmq;
pub mod shared;
mod vhost;

pub use authority::Authority;
pub use consumer::{Consumer, Seen};
pub use pgbouncer::Pgbouncer;
pub use postgres::{DATABASE, Postgres};
pub use rabbitmq::Rabbitmq;
pub use shared::SharedRabbitmq;
pub use vhost::Vhost;

/// The user that nodes connect as.
pub const USER: &str = "stratavore";

/// The password of that user; looked for in every log, where it must not be.
pub const PASSWORD: &str = "correct-horse-battery";
