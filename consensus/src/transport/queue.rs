//! The send queue for one peer, which holds messages until the connection can write them.
//!
//! Urgent payloads are sent first, so that heartbeats and votes never wait behind megabytes of log. Each class has a
//! limit in items and in bytes.

use std::collections::VecDeque;

/// How urgent a payload is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Heartbeats, votes, reads and status reports: small, and useless when they are late.
    Urgent,
    /// Log entries and their acknowledgements.
    Append,
    /// Requests to the leader, and its answers.
    Command,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    items: usize,
    bytes: usize,
}

/// Room for the heartbeats and reads of many seconds. Older ones are useless, so a full class drops its oldest items.
const URGENT: Limit = Limit { items: 1_024, bytes: 1_024 * 1_024 };

/// As much as a disk writes to the log in two seconds. More would be outdated when it is sent, and each peer that does
/// not read uses this much memory.
const APPENDS: Limit = Limit { items: 4_096, bytes: 16 * 1_024 * 1_024 };

/// As many requests as one member may have in progress, and several of the largest ones.
const COMMANDS: Limit = Limit { items: 4_096, bytes: 16 * 1_024 * 1_024 };

/// The limit for all classes together.
#[cfg(test)]
pub(crate) const QUEUE_BYTES_MAX: usize = URGENT.bytes + APPENDS.bytes + COMMANDS.bytes;

/// Bytes that each item uses in addition to its content.
const ITEM_BYTES: usize = 256;

/// The result of [`Queue::push`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PushResult<T> {
    Queued,
    /// The item is queued, and older items of its class were dropped to make room.
    DroppedOldest,
    /// The class is full. The item is returned.
    Full(T),
}

/// The items for one peer. A class accepts one item of any size when it is empty.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    urgent: ClassQueue<T>,
    appends: ClassQueue<T>,
    commands: ClassQueue<T>,
}

/// The items of one class, with the size of each.
#[derive(Debug)]
struct ClassQueue<T> {
    items: VecDeque<(usize, T)>,
    bytes: usize,
    limit: Limit,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Queue<T> {
        Queue {
            urgent: ClassQueue::new(URGENT),
            appends: ClassQueue::new(APPENDS),
            commands: ClassQueue::new(COMMANDS),
        }
    }

    /// Adds an item with `bytes` of content.
    pub(crate) fn push(&mut self, class: Class, bytes: usize, item: T) -> PushResult<T> {
        let bytes = bytes.saturating_add(ITEM_BYTES);
        match class {
            Class::Urgent => {
                let mut result = PushResult::Queued;
                while !self.urgent.has_room(bytes) && self.urgent.pop().is_some() {
                    result = PushResult::DroppedOldest;
                }
                self.urgent.push(bytes, item);
                result
            }
            Class::Append => self.appends.push_if_room(bytes, item),
            Class::Command => self.commands.push_if_room(bytes, item),
        }
    }

    /// Takes what is sent next: everything urgent, then appends up to `budget` bytes, then commands. At least one
    /// command goes with every batch, so that appends cannot delay them endlessly.
    pub(crate) fn take(&mut self, budget: usize, taken: &mut Vec<T>) {
        while let Some((_, item)) = self.urgent.pop() {
            taken.push(item);
        }
        let left = self.appends.take(budget, taken);
        self.commands.take(left.max(1), taken);
    }

    /// Removes and returns all items, and frees the memory of the queue.
    pub(crate) fn clear(&mut self) -> Vec<T> {
        let mut items = Vec::new();
        for class in [&mut self.urgent, &mut self.appends, &mut self.commands] {
            class.bytes = 0;
            items.extend(std::mem::take(&mut class.items).into_iter().map(|(_, item)| item));
        }
        items
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.urgent.items.len() + self.appends.items.len() + self.commands.items.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.urgent.bytes + self.appends.bytes + self.commands.bytes
    }
}

impl<T> ClassQueue<T> {
    fn new(limit: Limit) -> ClassQueue<T> {
        ClassQueue { items: VecDeque::new(), bytes: 0, limit }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.items.is_empty()
            || (self.items.len() < self.limit.items && self.bytes.saturating_add(bytes) <= self.limit.bytes)
    }

    fn push_if_room(&mut self, bytes: usize, item: T) -> PushResult<T> {
        if !self.has_room(bytes) {
            return PushResult::Full(item);
        }
        self.push(bytes, item);
        PushResult::Queued
    }

    fn push(&mut self, bytes: usize, item: T) {
        self.bytes += bytes;
        self.items.push_back((bytes, item));
    }

    fn pop(&mut self) -> Option<(usize, T)> {
        let (bytes, item) = self.items.pop_front()?;
        self.bytes -= bytes;
        Some((bytes, item))
    }

    /// Takes items until `budget` is used up, and returns the rest of it.
    fn take(&mut self, mut budget: usize, taken: &mut Vec<T>) -> usize {
        while budget > 0
            && let Some((bytes, item)) = self.pop()
        {
            budget = budget.saturating_sub(bytes);
            taken.push(item);
        }
        budget
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1_024 * 1_024;

    fn take(queue: &mut Queue<&'static str>, budget: usize) -> Vec<&'static str> {
        let mut taken = Vec::new();
        queue.take(budget, &mut taken);
        taken
    }

    #[test]
    fn urgent_items_come_first_and_each_class_keeps_its_order() {
        let mut queue = Queue::new();
        for (class, item) in [
            (Class::Command, "c1"),
            (Class::Append, "a1"),
            (Class::Urgent, "u1"),
            (Class::Append, "a2"),
            (Class::Urgent, "u2"),
            (Class::Command, "c2"),
        ] {
            assert_eq!(queue.push(class, 10, item), PushResult::Queued);
        }
        assert_eq!(take(&mut queue, MIB), ["u1", "u2", "a1", "a2", "c1", "c2"]);
        assert!(queue.is_empty());
        assert_eq!(queue.bytes(), 0);
    }

    #[test]
    fn batch_ends_at_its_budget_and_contains_a_command() {
        let mut queue = Queue::new();
        for item in ["a1", "a2", "a3"] {
            queue.push(Class::Append, MIB, item);
        }
        queue.push(Class::Command, 10, "c1");
        queue.push(Class::Command, 10, "c2");
        assert_eq!(take(&mut queue, MIB), ["a1", "c1"]);
        queue.push(Class::Urgent, 10, "u1");
        assert_eq!(take(&mut queue, MIB), ["u1", "a2", "c2"]);
        assert_eq!(take(&mut queue, MIB), ["a3"]);
    }

    #[test]
    fn appends_and_commands_are_returned_when_the_queue_is_full() {
        let mut queue = Queue::new();
        for class in [Class::Append, Class::Command] {
            let mut queued = 0;
            while queue.push(class, MIB, "x") == PushResult::Queued {
                queued += 1;
            }
            assert!((7..16).contains(&queued), "{queued}");
            assert_eq!(queue.push(class, MIB, "y"), PushResult::Full("y"));
        }
        assert!(queue.bytes() <= QUEUE_BYTES_MAX);
        for _ in 0..APPENDS.items + COMMANDS.items {
            queue.push(Class::Append, 0, "x");
            queue.push(Class::Command, 0, "x");
        }
        assert!(queue.len() <= APPENDS.items + COMMANDS.items);
    }

    #[test]
    fn full_queue_drops_the_oldest_urgent_item() {
        let mut queue = Queue::new();
        queue.push(Class::Urgent, 0, "oldest");
        for _ in 0..URGENT.items - 1 {
            assert_eq!(queue.push(Class::Urgent, 0, "x"), PushResult::Queued);
        }
        assert_eq!(queue.push(Class::Urgent, 0, "newest"), PushResult::DroppedOldest);
        let taken = take(&mut queue, MIB);
        assert_eq!((taken.len(), taken[0], taken[URGENT.items - 1]), (URGENT.items, "x", "newest"));
    }

    #[test]
    fn empty_queue_accepts_an_item_of_any_size() {
        let mut queue = Queue::new();
        assert_eq!(queue.push(Class::Append, 100 * MIB, "large"), PushResult::Queued);
        assert_eq!(queue.push(Class::Append, 0, "next"), PushResult::Full("next"));
        queue.push(Class::Urgent, 0, "u");
        assert_eq!(queue.clear(), ["u", "large"]);
        assert_eq!((queue.len(), queue.bytes()), (0, 0));
    }
}
