//! Runs real Postgres and RabbitMQ servers for tests, each in a temporary directory. The system's own services are not
//! touched.

mod authority;
pub mod consumer;
mod pgbouncer;
pub mod postgres;
pub mod rabbitmq;
mod vhost;

pub use authority::Authority;
pub use consumer::{Consumer, Seen};
pub use pgbouncer::Pgbouncer;
pub use postgres::{DATABASE, Postgres};
pub use rabbitmq::Rabbitmq;
pub use vhost::Vhost;

/// The user that nodes connect as.
pub const USER: &str = "stratavore";

/// That user's password. Tests check that it appears in no log.
pub const PASSWORD: &str = "correct-horse-battery";
