//! The encoded changes that wait for clients, with one limit for the memory of all watchers.
//!
//! Clients may read slowly, or not at all, and one change may have a megabyte. So:
//! - A page is read and encoded once for all watchers of the same range at the same position. It lives until the last
//!   client has taken it.
//! - A page has at most [`PAGE_BYTES_MAX`], and the number of watchers is limited. So slow readers of small changes never
//!   keep others from reading.
//! - A single larger change is a page of its own, and all such pages share [`LARGE_BYTES_MAX`]. A watcher waits for
//!   memory before it reads such a change. The servers disconnect clients that read nothing, which frees memory again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use kv_client::WatchPosition;
use kv_machine::{ChangePosition, Changes, KeyRange, KvReader, ScanLimits};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use super::{WatchError, WatchFormat};

/// The size of a page, unless a single change is larger.
const PAGE_BYTES_MAX: usize = 64 << 10;
/// The memory for larger changes. One permit per byte.
pub(super) const LARGE_BYTES_MAX: usize = 64 << 20;
/// A large change takes up to this many times its size while it is encoded: the value, its base64, and two buffers that
/// double as they grow.
const ENCODING_FACTOR: usize = 6;
/// How long to wait for memory before the client is sent to another node. It is longer than the servers wait for a
/// client that reads nothing (30 s), so that such clients are disconnected first.
const ROOM_TIMEOUT: Duration = Duration::from_secs(40);
/// The table of pages is searched for dropped ones when it has grown to this size, or to twice the pages in use.
const PURGE_MIN: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PageKey {
    pub(super) format: WatchFormat,
    pub(super) range: KeyRange,
    pub(super) from: WatchPosition,
}

#[derive(Debug)]
struct Page {
    /// Empty if the range did not change.
    encoded: Vec<u8>,
    next: WatchPosition,
    more: bool,
    log_bytes: u64,
    /// Its share of [`LARGE_BYTES_MAX`]; `None` for a page of up to [`PAGE_BYTES_MAX`].
    _room: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
struct Table {
    pages: HashMap<PageKey, Weak<OnceCell<Page>>>,
    /// The size at which to remove dropped pages.
    purge_at: usize,
}

#[derive(Debug)]
pub(super) struct Pages {
    table: Mutex<Table>,
    room: Arc<Semaphore>,
}

impl Default for Pages {
    fn default() -> Pages {
        let table = Mutex::new(Table { pages: HashMap::new(), purge_at: PURGE_MIN });
        Pages { table, room: Arc::new(Semaphore::new(LARGE_BYTES_MAX)) }
    }
}

/// Why there is no page.
enum NoPage {
    /// There is no revision after the position. This is not shared: it may change at any time.
    NoNewRevision,
    Failed(WatchError),
}

impl Pages {
    /// Returns the changes after a position, or `None` if there is no newer revision. If another watcher is reading or
    /// sending that page, returns the same page, which may end before the newest revision.
    pub(super) async fn get(&self, kv: &KvReader, key: PageKey) -> Result<Option<SharedPage>, WatchError> {
        let cell = self.cell(&key);
        match cell.get_or_try_init(|| self.read(kv, &key)).await.map(drop) {
            Ok(()) => Ok(Some(SharedPage(cell))),
            Err(NoPage::NoNewRevision) => Ok(None),
            Err(NoPage::Failed(error)) => Err(error),
        }
    }

    fn cell(&self, key: &PageKey) -> Arc<OnceCell<Page>> {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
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

    async fn read(&self, kv: &KvReader, key: &PageKey) -> Result<Page, NoPage> {
        let (mut bytes_max, mut room) = (PAGE_BYTES_MAX, None);
        loop {
            let (kv, key) = (kv.clone(), key.clone());
            // A page may take milliseconds, too long for the runtime's threads.
            let read = tokio::task::spawn_blocking(move || read_page(&kv, &key, bytes_max)).await;
            // The task fails only if the runtime shuts down.
            match read.map_err(|_| NoPage::Failed(WatchError::Stopping))?? {
                Read::Page(page) => {
                    return Ok(Page { _room: room.map(|room| shrink(room, page.encoded.len())), ..page });
                }
                Read::TooLarge { bytes } => {
                    // Release the memory of the previous attempt, or two watchers could wait for each other.
                    drop(room.take());
                    (bytes_max, room) = (bytes, Some(self.reserve(bytes * ENCODING_FACTOR).await?));
                }
            }
        }
    }

    async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, NoPage> {
        // The cast is exact: at most LARGE_BYTES_MAX.
        let room = self.room.clone().acquire_many_owned(bytes.min(LARGE_BYTES_MAX) as u32);
        let room = tokio::time::timeout(ROOM_TIMEOUT, room).await.ok().and_then(Result::ok);
        room.ok_or(NoPage::Failed(WatchError::NoMemory))
    }
}

/// Releases the reserved memory beyond `bytes`.
fn shrink(mut room: OwnedSemaphorePermit, bytes: usize) -> OwnedSemaphorePermit {
    drop(room.split(room.num_permits().saturating_sub(bytes)));
    room
}

enum Read {
    Page(Page),
    /// The next change alone has more bytes than the limit.
    TooLarge {
        bytes: usize,
    },
}

fn read_page(kv: &KvReader, key: &PageKey, bytes_max: usize) -> Result<Read, NoPage> {
    let PageKey { format, range, from } = key;
    let position = ChangePosition { revision: from.revision, changes_read: from.delivered };
    let limits = ScanLimits { items_max: usize::MAX, bytes_max };
    let failed = |error: WatchError| NoPage::Failed(error);
    match kv.changes(range, position, limits).map_err(|error| failed(error.into()))? {
        Changes::Compacted { first_revision } => Err(failed(WatchError::Compacted { first_revision })),
        Changes::TooLarge { bytes } => Ok(Read::TooLarge { bytes }),
        Changes::Page { next, .. } if next == position => Err(NoPage::NoNewRevision),
        Changes::Page { changes, next, more, log_bytes } => {
            let next = WatchPosition { revision: next.revision, delivered: next.changes_read, ..*from };
            let mut encoded = Vec::new();
            if !changes.is_empty() {
                encoded = format.encode(*from, changes, next).map_err(|error| failed(error.into()))?;
                encoded.shrink_to_fit();
            }
            Ok(Read::Page(Page { encoded, next, more, log_bytes, _room: None }))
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
