//! Converts an encoded message to JSON, one nested message at a time.
//!
//! prost-reflect needs hundreds of bytes for each decoded message, so a list of leases or of short keys would take dozens of
//! times its encoded size if it were decoded at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::DecodeError;
use prost::encoding::{self, DecodeContext};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde::ser::{Error, Serialize, SerializeMap, Serializer};

/// A message up to this size is decoded at once.
const WHOLE_BYTES_MAX: usize = 16 << 10;

/// An encoded message of etcd's API, which has no map fields.
pub(super) struct JsonMessage(pub(super) MessageDescriptor, pub(super) Bytes);

/// The nested messages of each field, by the number of the field.
type Nested = BTreeMap<u32, Vec<JsonMessage>>;

impl JsonMessage {
    fn serialize_whole<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let message = DynamicMessage::decode(self.0.clone(), self.1.clone()).map_err(S::Error::custom)?;
        message.serialize_with_options(serializer, &SerializeOptions::new().use_proto_field_name(true))
    }

    /// Separates the nested messages from the other fields.
    fn split(&self) -> Result<(Nested, JsonMessage), DecodeError> {
        let (mut rest, mut nested, mut others) = (self.1.clone(), Nested::new(), Vec::new());
        while !rest.is_empty() {
            let start = self.1.len() - rest.len();
            let (number, wire_type) = encoding::decode_key(&mut rest)?;
            if let Some(Kind::Message(descriptor)) = self.0.get_field(number).map(|field| field.kind()) {
                let mut encoded = Bytes::new();
                encoding::bytes::merge(wire_type, &mut encoded, &mut rest, DecodeContext::default())?;
                nested.entry(number).or_default().push(JsonMessage(descriptor, encoded));
            } else {
                encoding::skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
                others.extend_from_slice(&self.1[start..self.1.len() - rest.len()]);
            }
        }
        Ok((nested, JsonMessage(self.0.clone(), others.into())))
    }
}

impl Serialize for JsonMessage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.1.len() <= WHOLE_BYTES_MAX {
            return self.serialize_whole(serializer);
        }
        let (nested, others) = self.split().map_err(S::Error::custom)?;
        // Most of this message is bytes, which the conversion below would copy once more.
        if self.1.len() - others.1.len() <= WHOLE_BYTES_MAX {
            drop(others);
            return self.serialize_whole(serializer);
        }
        let others = others.serialize_whole(serde_json::value::Serializer).map_err(S::Error::custom)?;
        let mut object = serializer.serialize_map(None)?;
        for field in self.0.fields() {
            match (nested.get(&field.number()), others.get(field.name())) {
                (Some(messages), _) if field.is_list() => object.serialize_entry(field.name(), messages)?,
                (Some(messages), _) => object.serialize_entry(field.name(), &messages.last())?,
                (None, Some(value)) => object.serialize_entry(field.name(), value)?,
                (None, None) => {}
            }
        }
        object.end()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use etcd_proto::response_op::Response;
    use etcd_proto::{KeyValue, RangeResponse, ResponseOp, TxnResponse};
    use prost::Message;

    use super::*;
    use crate::server::json::DESCRIPTORS;

    #[test]
    fn a_large_message_has_the_same_text_as_if_it_were_decoded_at_once() {
        let item =
            |bytes| KeyValue { key: "key".into(), value: vec![7; bytes].into(), version: 2, ..Default::default() };
        let (header, kvs) = (Some(Default::default()), (0..300).chain([2 * WHOLE_BYTES_MAX]).map(item).collect());
        let response = Some(Response::ResponseRange(RangeResponse { header, kvs, more: true, count: 9 }));
        let txn =
            TxnResponse { header, succeeded: true, responses: vec![ResponseOp { response }, ResponseOp::default()] };
        let message = JsonMessage(
            DESCRIPTORS.get_message_by_name("etcdserverpb.TxnResponse").unwrap(),
            txn.encode_to_vec().into(),
        );
        let mut whole = Vec::new();
        message.serialize_whole(&mut serde_json::Serializer::new(&mut whole)).unwrap();
        assert_eq!(serde_json::to_string(&message).unwrap(), String::from_utf8(whole).unwrap());
    }
}
