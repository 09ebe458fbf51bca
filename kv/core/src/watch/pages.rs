//! Shares encoded pages of changes among watchers, and bounds the memory of the pages that wait for clients.
//!
//! Clients may read slowly or not at all, and one change may be as large as 1.5 MiB. Therefore:
//! - A page is read and encoded once for all watchers of the same range at the same position. It is freed when the last
//!   client has taken it.
//! - A page holds at most [`PAGE_BYTES_MAX`] of changes, and few watchers hold a page. So slow readers of
//!   small changes never block other readers.
//! - A larger change gets a page of its own, which is reserved from the memory pool for watches. A watcher waits for
//!   that memory before it reads the change. The servers disconnect clients that read nothing, which frees memory
//!   again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kv_api::{Change, KeyRange, WatchPosition};
use kv_machine::{ChangePosition, Changes, ScanLimits};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{PAGE_BYTES_MAX, Watches};
use crate::error::Error;
use crate::memory::Reservation;

/// Encoding a large change needs up to this many times its size: the value, its base64 form, and two buffers that
/// double as they grow.
const ENCODING_FACTOR: usize = 6;
/// Dropped pages are purged from the table when it reaches this size, or twice its size after the last purge if that is
/// larger.
const PURGE_MIN: usize = 1024;

/// How a front end encodes changes for its clients.
#[derive(Clone, Copy, Debug)]
pub struct Encoder {
    /// Watchers share their pages if their encoders have the same name.
    pub name: &'static str,
    /// Encodes the changes between a start position and an end position. Without changes, it encodes a progress event.
    pub encode: Encode,
}

type Encode = fn(WatchPosition, Vec<Change>, WatchPosition) -> Result<Vec<u8>, Error>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PageKey {
    pub(super) format: &'static str,
    pub(super) range: KeyRange,
    pub(super) from: WatchPosition,
}

impl PageKey {
    fn position(&self) -> ChangePosition {
        ChangePosition { revision: self.from.revision, changes_read: self.from.delivered }
    }
}

#[derive(Debug)]
struct Page {
    /// The encoded changes. This is empty if the range did not change.
    encoded: Vec<u8>,
    next: WatchPosition,
    more: bool,
    log_bytes: u64,
    /// The page's reservation. A page of up to [`PAGE_BYTES_MAX`] reserves nothing.
    _memory: Reservation,
}

#[derive(Debug)]
struct Table {
    pages: HashMap<PageKey, Weak<OnceCell<Page>>>,
    /// The size at which to remove dropped pages.
    purge_at: usize,
}

#[derive(Debug)]
pub(super) struct Pages(Mutex<Table>);

impl Default for Pages {
    fn default() -> Pages {
        Pages(Mutex::new(Table { pages: HashMap::new(), purge_at: PURGE_MIN }))
    }
}

impl Pages {
    fn cell(&self, key: &PageKey) -> Arc<OnceCell<Page>> {
        let mut table = self.0.lock();
        if let Some(cell) = table.pages.get(key).and_then(Weak::upgrade) {
            return cell;
        }
        if table.pages.len() >= table.purge_at {
            table.pages.retain(|_, page| page.strong_count() > 0);
            table.purge_at = PURGE_MIN.max(2 * table.pages.len());
        }
        let cell = Arc::default();
        table.pages.insert(key.clone(), Arc::downgrade(&cell));
        cell
    }
}

/// Why there is no page.
enum NoPage {
    /// There is no revision after the position. This result is not cached, because a revision may arrive at any time.
    NoNewRevision,
    Failed(Error),
}

impl From<Error> for NoPage {
    fn from(error: Error) -> NoPage {
        NoPage::Failed(error)
    }
}

impl Watches {
    /// Returns the changes after a position, or `None` if there is no newer revision. If another watcher is reading or
    /// sending that page, returns the same page, which may end before the newest revision.
    pub(super) async fn page(&self, key: PageKey, encoder: Encoder) -> Result<Option<SharedPage>, Error> {
        let cell = self.pages.cell(&key);
        match cell.get_or_try_init(|| self.read_page(&key, encoder)).await.map(drop) {
            Ok(()) => Ok(Some(SharedPage(cell))),
            Err(NoPage::NoNewRevision) => Ok(None),
            Err(NoPage::Failed(error)) => Err(error),
        }
    }

    async fn read_page(&self, key: &PageKey, encoder: Encoder) -> Result<Page, NoPage> {
        // The other watchers that the feed has woken join this read.
        tokio::task::yield_now().await;
        let (mut bytes_max, mut memory) = (PAGE_BYTES_MAX, Reservation::default());
        if let Some(changes) = self.source.backend.kv.changes_recent(&key.range, key.position(), limits(bytes_max))
            && let Read::Page(page) = encode(changes, key, encoder)?
        {
            return Ok(page);
        }
        loop {
            let (backend, key) = (self.source.backend.clone(), key.clone());
            // A read from the disk, or a large change, may take milliseconds, which is too long for a runtime thread.
            let read = runtime::task::spawn_blocking(move || {
                let changes = backend.kv.changes(&key.range, key.position(), limits(bytes_max));
                encode(changes.map_err(|error| backend.machine_error(error))?, &key, encoder)
            });
            let read = read.await;
            // The task fails only if the runtime shuts down.
            match read.map_err(|_| Error::stopping())?? {
                Read::Page(page) => {
                    memory.shrink_to(page.encoded.len());
                    return Ok(Page { _memory: memory, ..page });
                }
                Read::TooLarge { bytes } => {
                    // Release the memory of the previous attempt, or two watchers could wait for each other.
                    drop(memory);
                    (bytes_max, memory) = (bytes, self.reserve(bytes * ENCODING_FACTOR).await?);
                }
            }
        }
    }
}

enum Read {
    Page(Page),
    /// The next change exceeds the size limit by itself.
    TooLarge {
        bytes: usize,
    },
}

fn limits(bytes_max: usize) -> ScanLimits {
    ScanLimits { items_max: usize::MAX, bytes_max }
}

fn encode(changes: Changes, key: &PageKey, encoder: Encoder) -> Result<Read, NoPage> {
    let (from, position) = (&key.from, key.position());
    match changes {
        Changes::Compacted { first_revision } => Err(Error::Compacted { first_revision }.into()),
        Changes::TooLarge { bytes } => Ok(Read::TooLarge { bytes }),
        Changes::Page { next, .. } if next == position => Err(NoPage::NoNewRevision),
        Changes::Page { changes, next, more, log_bytes } => {
            let next = WatchPosition { revision: next.revision, delivered: next.changes_read, ..*from };
            let mut encoded = Vec::new();
            if !changes.is_empty() {
                encoded = (encoder.encode)(*from, changes, next)?;
                encoded.shrink_to_fit();
            }
            Ok(Read::Page(Page { encoded, next, more, log_bytes, _memory: Reservation::default() }))
        }
    }
}

/// A page that several watchers may be sending.
#[derive(Debug)]
pub(super) struct SharedPage(Arc<OnceCell<Page>>);

impl SharedPage {
    fn page(&self) -> &Page {
        self.0.get().unwrap_or_else(|| unreachable!("only read pages are shared"))
    }

    /// Returns whether the range did not change up to [`SharedPage::next`].
    pub(super) fn is_empty(&self) -> bool {
        self.page().encoded.is_empty()
    }

    pub(super) fn next(&self) -> WatchPosition {
        self.page().next
    }

    /// Returns whether more changes can be read at once.
    pub(super) fn has_more(&self) -> bool {
        self.page().more
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.page().log_bytes
    }

    /// Returns the encoded changes. The page lives until the last copy of these bytes is dropped.
    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for SharedPage {
    fn as_ref(&self) -> &[u8] {
        &self.page().encoded
    }
}
