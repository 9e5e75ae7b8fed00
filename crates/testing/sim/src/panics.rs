//! A task that panics ends alone, and its process goes on: no answer has to show it.

use std::{cell::RefCell, panic, sync::Once};

thread_local! {
    static PANICS: RefCell<Vec<String>> = RefCell::default();
}

/// Does something; what has panicked on this thread meanwhile.
pub(crate) fn during<T>(work: impl FnOnce() -> T) -> (T, Vec<String>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            let _ = PANICS.try_with(|panics| panics.borrow_mut().push(panic.to_string()));
            usual(panic);
        }));
    });
    PANICS.take();
    (work(), PANICS.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_that_is_caught_is_recorded() {
        let (_, panics) = during(|| panic::catch_unwind(|| panic!("out of bounds")));
        assert!(panics.concat().contains("out of bounds"));
        assert!(during(|| ()).1.is_empty());
    }
}
