//! Interrupts a script from another thread.

use std::sync::{Arc, OnceLock};

use mlua::Lua;

/// A handle that interrupts a running script. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<OnceLock<&'static str>>);

impl Stop {
    /// Stops the script with the error `why`, at its next call or within a few instructions.
    pub fn now(&self, why: &'static str) {
        let _ = self.0.set(why);
    }

    /// Returns the error passed to [`Self::now`], if the script was stopped.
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
