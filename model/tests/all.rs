//! The files of this directory as one test binary, since each binary costs a link.
//! With `#[path]`, a file finds its own modules beside itself.

#![allow(clippy::duplicate_mod, reason = "each file names `lab` for itself")]

#[path = "ends.rs"]
mod ends;
#[path = "golden.rs"]
mod golden;
#[path = "sequences.rs"]
mod sequences;
#[path = "tokens.rs"]
mod tokens;
