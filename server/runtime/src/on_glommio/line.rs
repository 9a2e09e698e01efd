//! The tasks that wait for their class to have time again. They are called one by one: to wake them
//! all in each cycle would take longer than the cycle, once there are a thousand.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::task::Waker;

#[derive(Default)]
pub(super) struct Line(RefCell<VecDeque<Weak<Place>>>);

/// A task leaves the line by dropping this.
pub(super) struct Place {
    task: Waker,
    is_called: Cell<bool>,
}

impl Place {
    pub fn is_called(&self) -> bool {
        self.is_called.get()
    }
}

impl Line {
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub fn join(&self, task: &Waker) -> Rc<Place> {
        let place = Rc::new(Place {
            task: task.clone(),
            is_called: Cell::new(false),
        });
        self.0.borrow_mut().push_back(Rc::downgrade(&place));
        place
    }

    pub fn call_next(&self) {
        let mut places = std::iter::from_fn(|| self.0.borrow_mut().pop_front());
        if let Some(place) = places.find_map(|it| it.upgrade()) {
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
        let [left, second, third] = [(); 3].map(|()| line.join(Waker::noop()));
        drop(left);
        line.call_next();
        assert!(second.is_called() && !third.is_called());
        line.call_next();
        assert!(third.is_called() && line.is_empty());
    }
}
