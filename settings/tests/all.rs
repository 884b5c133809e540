//! The files of this directory as one test binary, since each binary costs a link.

mod layers;
mod project;
