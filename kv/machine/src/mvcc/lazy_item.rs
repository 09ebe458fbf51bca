//! An item whose value is read from the store only if it is needed.

use consensus_api::Data;
use kv_api::Item;
use std::sync::Arc;
use twox_hash::XxHash3_64;

use super::overlay::ItemMeta;
use crate::state::IndexedItem;
use crate::state::derived::DerivedItem;
use crate::state::scan::Located;
use crate::state::store::{ReadError, Store, locate};
use crate::tables::record::item_hash;

/// An item whose value is read only if it is needed.
pub(crate) enum LazyItem {
    Loaded(Item),
    Stored(IndexedItem),
    /// An item that the current command has staged.
    Derived(Arc<DerivedItem>),
}

impl From<Located> for LazyItem {
    fn from(located: Located) -> LazyItem {
        match located {
            Located::Here(item) => LazyItem::Loaded(item),
            Located::InTable(indexed) => LazyItem::Stored(indexed),
            Located::Derived(derived) => LazyItem::Derived(derived),
        }
    }
}

impl LazyItem {
    pub(crate) fn meta(&self) -> ItemMeta {
        match self {
            LazyItem::Loaded(item) => item.into(),
            LazyItem::Stored(indexed) => indexed.into(),
            LazyItem::Derived(derived) => (&derived.indexed).into(),
        }
    }

    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            LazyItem::Loaded(item) => item.value.len(),
            LazyItem::Stored(indexed) => indexed.value_bytes(),
            LazyItem::Derived(derived) => derived.indexed.value_bytes(),
        }
    }

    pub(super) fn without_value(self) -> Item {
        match self {
            LazyItem::Loaded(item) => Item { value: Data::default(), ..item },
            LazyItem::Stored(indexed) => indexed.with_value(Data::default()),
            LazyItem::Derived(derived) => derived.indexed.with_value(Data::default()),
        }
    }

    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        match self {
            LazyItem::Loaded(item) => item_hash(key, item, XxHash3_64::oneshot(&item.value)),
            LazyItem::Stored(indexed) => indexed.hash,
            LazyItem::Derived(derived) => derived.indexed.hash,
        }
    }

    pub(super) fn load(self, store: &Store, key: &[u8]) -> Result<Item, ReadError> {
        match self {
            LazyItem::Loaded(item) => Ok(item),
            LazyItem::Derived(derived) => store.fetch_derived(key, derived),
            LazyItem::Stored(indexed) => {
                let located = locate(&store.read(), &indexed);
                store.fetch(key, located)
            }
        }
    }
}
