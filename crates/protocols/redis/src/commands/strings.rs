//! TODO

pub(crate) mod comparison;
pub(crate) mod decimal;
pub(crate) mod digest;
pub(crate) mod edit;
pub(crate) mod get;
pub(crate) mod getdel;
pub(crate) mod getrange;
pub(crate) mod increment;
pub(crate) mod lcs;
pub(crate) mod mget;
pub(crate) mod mset;
pub(crate) mod set;
pub(crate) mod set_options;
pub(crate) mod strlen;
