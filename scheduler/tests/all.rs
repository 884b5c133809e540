//! The files of this directory as one test binary, since each binary costs a link.
//! With `#[path]`, a file finds its own modules beside itself.

#![allow(clippy::duplicate_mod, reason = "each file names `lab` for itself")]

#[path = "advice.rs"]
mod advice;
#[path = "brute_force.rs"]
mod brute_force;
#[path = "environments.rs"]
mod environments;
#[path = "large.rs"]
mod large;
#[path = "pools.rs"]
mod pools;
#[path = "preempt.rs"]
mod preempt;
#[path = "properties.rs"]
mod properties;
#[path = "quotas.rs"]
mod quotas;
