//! The form in which the index stores an item. It exists only in memory.
//!
//! ```text
//!   has an owner │ owner │ hash │ number │ version │ create revision │ mod revision │ length of the value
//!        1        0 or 16    8    └──────────── LEB128: one byte for every seven bits ──────────────────┘
//! ```
//!
//! Every field keeps its whole range, so an item has 14 to 70 bytes.

use kv_api::SessionId;

use super::packed_list::PackedValue;
use crate::state::IndexedItem;
use crate::state::owner::Owner;
use crate::tables::leb128;

/// The size of a permanent item whose number and revisions are below 2^28, whose version is below 128, and whose value
/// is shorter than 16 KiB. Lower numbers take less.
pub(in crate::state) const TYPICAL_ITEM_BYTES: usize = 24;

#[inline]
pub(in crate::state) fn pack(item: &IndexedItem) -> PackedValue {
    let mut packed = PackedValue::new(&[u8::from(item.owner.is_some())]);
    if let Some(owner) = item.owner {
        packed.append(&owner.to_stored().0.to_le_bytes());
    }
    packed.append(&item.hash.to_le_bytes());
    for number in [item.number, item.version, item.create_revision, item.mod_revision, u64::from(item.value_bytes)] {
        leb128::put(number, |byte| packed.append(&[byte]));
    }
    packed
}

#[inline]
pub(in crate::state) fn unpack(mut packed: &[u8]) -> IndexedItem {
    let owner = take_owner(&mut packed);
    let hash = u64::from_le_bytes(take_bytes(&mut packed));
    let number = take_number(&mut packed);
    let version = take_number(&mut packed);
    let create_revision = take_number(&mut packed);
    let mod_revision = take_number(&mut packed);
    // The cast is exact: this field was packed from the same type.
    let value_bytes = take_number(&mut packed) as u32;
    IndexedItem { number, version, create_revision, mod_revision, hash, owner, value_bytes }
}

/// Unpacks only the owner.
#[inline]
pub(in crate::state) fn unpack_owner(mut packed: &[u8]) -> Option<Owner> {
    take_owner(&mut packed)
}

#[inline]
fn take_owner(rest: &mut &[u8]) -> Option<Owner> {
    let [has_owner] = take_bytes::<1>(rest);
    (has_owner != 0).then(|| Owner::from_stored(SessionId(u128::from_le_bytes(take_bytes(rest)))))
}

#[inline]
fn take_number(rest: &mut &[u8]) -> u64 {
    leb128::take(rest).unwrap_or_else(|| unreachable!("a packed item is too short"))
}

#[inline]
fn take_bytes<const N: usize>(rest: &mut &[u8]) -> [u8; N] {
    let Some((first, after)) = rest.split_first_chunk::<N>() else { unreachable!("a packed item is too short") };
    *rest = after;
    *first
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(in crate::state) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates numbers of every length, often at the limits of that length.
    fn any_number() -> impl Strategy<Value = u64> {
        (prop_oneof![Just(u64::MAX), Just(1_u64 << 63), any::<u64>()], 0_u32..=64)
            .prop_map(|(bits, shift)| bits.checked_shr(shift).unwrap_or(0))
    }

    pub(in crate::state) fn any_item() -> impl Strategy<Value = IndexedItem> {
        let numbers = (any_number(), any_number(), any_number(), any_number(), any_number());
        (numbers, any::<u64>(), any::<Option<u128>>()).prop_map(|(numbers, hash, owner)| {
            let (number, version, create_revision, mod_revision, value_bytes) = numbers;
            let (owner, value_bytes) = (owner.map(|id| Owner::from_stored(SessionId(id))), value_bytes as u32);
            IndexedItem { number, version, create_revision, mod_revision, hash, owner, value_bytes }
        })
    }

    proptest! {
        #[test]
        fn packing_loses_nothing(item in any_item()) {
            prop_assert_eq!(unpack(&pack(&item)), item);
            prop_assert_eq!(unpack_owner(&pack(&item)), item.owner);
        }
    }

    #[test]
    fn the_smallest_a_typical_and_the_largest_item_have_the_stated_sizes() {
        let item = |number: u64, version: u64, value_bytes: u32, owner: Option<Owner>| {
            let (create_revision, mod_revision) = (number, number);
            IndexedItem { number, version, create_revision, mod_revision, hash: u64::MAX, owner, value_bytes }
        };
        let largest = item(u64::MAX, u64::MAX, u32::MAX, Some(Owner::from_stored(SessionId(u128::MAX))));
        let items = [item(0, 0, 0, None), item(10_000_000, 1, 256, None), largest];
        assert_eq!(items.map(|item| pack(&item).len()), [14, TYPICAL_ITEM_BYTES, 70]);
        assert_eq!(items.map(|item| unpack(&pack(&item))), items);
    }
}
