//! The commands that publish, consume, read and trace messages, and those for dead letters and producers. `inspect` implements
//! `queue peek`.

pub(crate) mod consume;
pub(crate) mod dead_letters;
pub(crate) mod inspect;
pub(crate) mod producer;
pub(crate) mod publish;
pub(crate) mod read;
pub(crate) mod request;
pub(crate) mod tail;
pub(crate) mod trace;
