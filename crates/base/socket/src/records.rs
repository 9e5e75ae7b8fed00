//! The TLS records of an established [link](crate::link). rustls would copy each received byte three times.

pub(crate) mod cipher;
pub(crate) mod reader;
pub(crate) mod writer;
