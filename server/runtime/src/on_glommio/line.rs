//! The tasks that wait for their class to have time again. They are called one by one: to wake them
//! all in each cycle would take longer than the cycle, once there are a thousand.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::task::Waker;

use engine::env::least_served::LeastServed;

#[derive(Default)]
pub(super) struct Line(RefCell<LeastServed<Weak<Place>>>);

/// A task leaves the line by dropping this.
pub(super) struct Place {
    task: Waker,
    pub is_called: Cell<bool>,
}

impl Line {
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Raises `service_ns` as [`LeastServed::push`] does. Tasks that give 0 are called in order.
    pub fn join(&self, service_ns: &mut u64, task: &Waker) -> Rc<Place> {
        let place = Rc::new(Place {
            task: task.clone(),
            is_called: Cell::new(false),
        });
        *service_ns = (self.0.borrow_mut()).push(*service_ns, Rc::downgrade(&place));
        place
    }

    pub fn note_turn(&self, service_ns: &mut u64, took_ns: u64) {
        self.0.borrow_mut().note_turn(service_ns, took_ns);
    }

    pub fn call_next(&self) {
        let mut places = std::iter::from_fn(|| self.0.borrow_mut().pop());
        if let Some(place) = places.find_map(|(_, it)| it.upgrade()) {
            place.is_called.set(true);
            place.task.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_task_that_still_waits_is_called() {
        let line = Line::default();
        let [left, second, third] = [(); 3].map(|()| line.join(&mut 0, Waker::noop()));
        drop(left);
        line.call_next();
        assert!(second.is_called.get() && !third.is_called.get());
        line.call_next();
        assert!(third.is_called.get() && line.is_empty());
    }
}
