//! Ends a script from outside.

use std::sync::{Arc, OnceLock};

use mlua::Lua;

/// Ends a run of a script, which may take any time. Clones are handles to the same.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<OnceLock<&'static str>>);

impl Stop {
    /// Ends the script with this error, at its next call or within a few instructions.
    pub fn now(&self, why: &'static str) {
        let _ = self.0.set(why);
    }

    /// Why it is to end, if it is.
    pub fn why(&self) -> Option<&'static str> {
        self.0.get().copied()
    }

    /// Returns the handle of the run that `lua` belongs to.
    pub(crate) fn of(lua: &Lua) -> Self {
        let stop = lua.app_data_ref::<Self>();
        stop.expect("every interpreter is given one").clone()
    }

    /// Fails if the script must end. Every loop in a host function calls it.
    pub(crate) fn check(&self) -> mlua::Result<()> {
        match self.why() {
            Some(why) => Err(mlua::Error::runtime(why)),
            None => Ok(()),
        }
    }
}
