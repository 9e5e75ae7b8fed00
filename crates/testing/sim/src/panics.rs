//! Records panics. A panic ends only its own task, so it might not show in any reply.

use std::{cell::RefCell, panic, sync::Once};

thread_local! {
    static PANICS: RefCell<Vec<String>> = RefCell::default();
}

/// Runs `work` and returns its result with the panics raised on this thread in the meantime.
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
    fn caught_panic_is_recorded() {
        let (_, panics) = during(|| panic::catch_unwind(|| panic!("out of bounds")));
        assert!(panics.concat().contains("out of bounds"));
        assert!(during(|| ()).1.is_empty());
    }
}
