//! A scan as a stream of items, read page by page.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use kv_api::{KeyRange, ScanItem};

use super::request_tracker::RequestKind;
use super::{Client, ClientError, unexpected_read_response};
use crate::protocol::Consistency;
use crate::wire::{Request, Response};

const PAGE_ITEMS: u32 = 1000;

/// The items of a page, and the rest of the range.
type Page = Result<(Vec<ScanItem>, Option<KeyRange>), ClientError>;

/// A stream of the keys of a range, in order; see [`Client::scan`]. The stream ends after an error.
pub struct Scan {
    client: Client,
    /// The part of the range that was not requested yet.
    rest: Option<KeyRange>,
    reading: Option<Pin<Box<dyn Future<Output = Page> + Send>>>,
    items: VecDeque<ScanItem>,
}

impl Scan {
    pub(super) fn new(client: Client, range: KeyRange) -> Scan {
        Scan { client, rest: Some(range), reading: None, items: VecDeque::new() }
    }

    /// Returns the next item, or `None` at the end of the range or after an error. Pages hold up to 1,000 items.
    pub async fn next(&mut self) -> Option<Result<ScanItem, ClientError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").field("rest", &self.rest).field("items", &self.items.len()).finish_non_exhaustive()
    }
}

impl Stream for Scan {
    type Item = Result<ScanItem, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(item) = self.items.pop_front() {
                return Poll::Ready(Some(Ok(item)));
            }
            if let Some(reading) = &mut self.reading {
                let Poll::Ready(page) = reading.as_mut().poll(context) else { return Poll::Pending };
                self.reading = None;
                match page {
                    Ok((items, rest)) => (self.items, self.rest) = (items.into(), rest),
                    Err(error) => return Poll::Ready(Some(Err(error))),
                }
                continue;
            }
            let Some(range) = self.rest.take() else { return Poll::Ready(None) };
            self.reading = Some(Box::pin(read(self.client.clone(), range)));
        }
    }
}

async fn read(client: Client, range: KeyRange) -> Page {
    let request = Request::Scan { range: range.clone(), limit: PAGE_ITEMS, consistency: Consistency::Linearizable };
    match client.send(RequestKind::Read(request)).await? {
        Response::Scanned(page) => {
            let rest = page.items.last().filter(|_| page.more).map(|last| range.after(&last.key));
            Ok((page.items, rest))
        }
        other => Err(unexpected_read_response(&other)),
    }
}
