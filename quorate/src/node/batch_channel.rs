//! An unbounded channel whose receiver takes all waiting items at once. Only the first of them pays for a wake-up.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

/// The waiting items, or `None` once the receiver is dropped.
type Items<T> = Arc<Mutex<Option<Vec<T>>>>;

pub(super) struct Sender<T> {
    items: Items<T>,
    wake_ups: mpsc::UnboundedSender<()>,
}

pub(super) struct Receiver<T> {
    items: Items<T>,
    wake_ups: mpsc::UnboundedReceiver<()>,
}

pub(super) fn new<T>() -> (Sender<T>, Receiver<T>) {
    let (items, (sender, receiver)) = (Arc::new(Mutex::new(Some(Vec::new()))), mpsc::unbounded_channel());
    (Sender { items: items.clone(), wake_ups: sender }, Receiver { items, wake_ups: receiver })
}

impl<T> Sender<T> {
    /// Adds an item. The item is dropped with the receiver, or at once if there is no receiver.
    pub(super) fn send(&self, item: T) {
        let is_first = self.items.lock().as_mut().is_some_and(|items| {
            items.push(item);
            items.len() == 1
        });
        if is_first {
            let _ = self.wake_ups.send(());
        }
    }
}

impl<T> Receiver<T> {
    /// Waits for the first item since the last [`take`](Self::take). Returns `None` if the sender is dropped instead.
    pub(super) async fn wait(&mut self) -> Option<()> {
        self.wake_ups.recv().await
    }

    pub(super) fn take(&mut self) -> Vec<T> {
        let take = |items: &mut Vec<T>| std::mem::replace(items, Vec::with_capacity(items.len()));
        self.items.lock().as_mut().map(take).unwrap_or_default()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        *self.items.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_batch_wakes_the_receiver_once() {
        let (sender, mut receiver) = new();
        for batch in [vec![1, 2, 3], vec![4]] {
            assert_eq!(receiver.wait().now_or_never(), None);
            batch.iter().for_each(|item| sender.send(*item));
            assert_eq!((receiver.wait().now_or_never(), receiver.take()), (Some(Some(())), batch));
        }
        drop(sender);
        assert_eq!(receiver.wait().now_or_never(), Some(None));
    }

    #[test]
    fn no_item_outlives_the_receiver() {
        let ((sender, receiver), item) = (new(), Arc::new(()));
        sender.send(item.clone());
        drop(receiver);
        sender.send(item.clone());
        assert_eq!(Arc::strong_count(&item), 1);
    }
}
