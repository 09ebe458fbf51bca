//! Rejects a request with too many parts before it is decoded. An empty comparison has two bytes on the wire, and more
//! than a hundred in memory, so the limit on the size of a request does not bound its memory.

use kv_api::Quantity;
use kv_api::mvcc::{Rejection, TXN_PARTS_MAX};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor};

use super::methods::Method;
use super::{PREFIX_BYTES, json};
use crate::Error;

/// The maximum number of elements in all lists of a request. Only a transaction has long lists.
const ELEMENTS_MAX: usize = TXN_PARTS_MAX;
/// The maximum nesting of messages, as in prost.
const DEPTH_MAX: usize = 100;

/// Checks the body of a call that has one request. A small body is left to the decoder, and gets its errors.
pub(super) fn check(method: Method, body: &[u8]) -> Result<(), Error> {
    let message = body.get(PREFIX_BYTES..).unwrap_or_default();
    let Some(descriptor) = (message.len() > 2 * ELEMENTS_MAX).then(|| json::describe(method)).flatten() else {
        return Ok(());
    };
    let malformed = || Error::Invalid("the request is not a valid protobuf message; check the client".into());
    let elements = count_elements(&descriptor.input(), message, DEPTH_MAX).ok_or_else(malformed)?;
    Ok(Rejection::check_size(Quantity::Operations, elements, ELEMENTS_MAX)?)
}

/// Returns the number of elements in all lists of a message, or `None` if the message is malformed.
fn count_elements(descriptor: &MessageDescriptor, mut rest: &[u8], depth_left: usize) -> Option<usize> {
    let mut elements = 0;
    while !rest.is_empty() && elements <= ELEMENTS_MAX {
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let field = descriptor.get_field(number);
        elements += usize::from(field.as_ref().is_some_and(|field| field.is_list()));
        match (field.map(|field| field.kind()), wire_type) {
            (Some(Kind::Message(inner)), WireType::LengthDelimited) => {
                let bytes = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                elements += count_elements(&inner, rest.split_off(..bytes)?, depth_left.checked_sub(1)?)?;
            }
            _ => skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?,
        }
    }
    Some(elements)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use etcd_proto::request_op::Request;
    use etcd_proto::{Compare, MemberAddRequest, PutRequest, RequestOp, TxnRequest};

    use super::super::direct::encode;
    use super::*;

    fn is_accepted(path: &str, request: &impl prost::Message) -> bool {
        check(Method::at_grpc_path(path).unwrap(), &encode(request)).is_ok()
    }

    #[test]
    fn the_elements_of_all_lists_count_and_the_bytes_of_a_value_do_not() {
        let txn = |comparisons: usize, request: Request| TxnRequest {
            compare: vec![Compare::default(); comparisons],
            success: vec![RequestOp { request: Some(request) }],
            failure: Vec::new(),
        };
        let put = Request::RequestPut(PutRequest { value: [10, 0].repeat(50_000).into(), ..PutRequest::default() });
        for (inner, expected) in [(TXN_PARTS_MAX - 102, true), (TXN_PARTS_MAX - 101, false)] {
            let nested = txn(100, Request::RequestTxn(txn(inner, put.clone())));
            assert_eq!(is_accepted("/etcdserverpb.KV/Txn", &nested), expected);
        }
        let urls = MemberAddRequest { peer_ur_ls: vec![String::new(); 10_000], ..MemberAddRequest::default() };
        assert!(!is_accepted("/etcdserverpb.Cluster/MemberAdd", &urls));
    }
}
