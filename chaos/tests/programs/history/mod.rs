//! Tests history against real Postgres and RabbitMQ servers that are stopped and killed. Each event must reach
//! Postgres exactly once and a consumer in order, and no command may fail because a server is down.

mod audit;
mod backlog;
mod bad_servers;
mod broker;
pub(crate) mod checks;
mod cursor;
mod database;
mod direct;
mod lists;
mod monitoring;
mod outages;
mod replica;
mod restores;
mod schema;
mod service;
mod steps;
