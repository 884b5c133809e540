//! History against real servers, which are stopped and killed for real: everything is in Postgres exactly once, every
//! message reaches a consumer in order, and nobody's command fails because a server is away.

mod audit;
mod backlog;
mod bad_servers;
mod broker;
mod checks;
mod cursor;
mod database;
mod direct;
mod lists;
mod monitoring;
mod outages;
mod restores;
mod schema;
mod service;
mod steps;
