//! Shows every write on the simulated network to a test.

use std::{cell::RefCell, net::SocketAddr};

type Observer = Box<dyn FnMut(SocketAddr, SocketAddr, &[u8])>;

thread_local! {
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Calls `observer` with the sender, the receiver and the bytes of each write. It must not use the network.
pub fn start(observer: impl FnMut(SocketAddr, SocketAddr, &[u8]) + 'static) {
    OBSERVER.set(Some(Box::new(observer)));
}

/// Drops the observer.
pub fn stop() {
    OBSERVER.set(None);
}

pub(super) fn is_on() -> bool {
    OBSERVER.with_borrow(Option::is_some)
}

pub(super) fn show(from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
    OBSERVER.with_borrow_mut(|observer| {
        if let Some(observer) = observer {
            observer(from, to, bytes);
        }
    });
}
