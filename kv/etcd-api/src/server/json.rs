//! The JSON form of messages and errors, matching etcd's gateway.

use std::fmt::Display;
use std::sync::LazyLock;

use bytes::{Buf, BufMut, Bytes};
use http::StatusCode;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::{Deserializer, Value, json};
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status};

use super::PREFIX_BYTES;
use super::json_message::JsonMessage;
use super::methods::Method;
use crate::{Error, REQUEST_BYTES_MAX};

/// The maximum memory for the parsed structure of a request. The largest transaction needs about half of it.
const STRUCTURE_BYTES_MAX: usize = 32 << 20;

pub(super) static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(etcd_proto::DESCRIPTORS).unwrap_or_else(|error| unreachable!("the build made them: {error}"))
});

pub(super) fn describe(method: Method) -> Option<MethodDescriptor> {
    DESCRIPTORS.get_service_by_name(method.service)?.methods().find(|found| found.name() == method.name)
}

pub(super) fn invalid(reason: impl Display) -> Error {
    // The reason may quote a long value.
    Error::Invalid(format!("invalid JSON request: {:.200}; correct it", reason.to_string()))
}

/// Estimates the memory for the objects, arrays and elements of a text, which can be a hundred times its length.
fn structure_bytes(text: &[u8]) -> usize {
    let bytes_of = |byte: &u8| -> usize {
        match byte {
            b'{' => 640,
            b'[' => 128,
            b',' => 64,
            _ => 0,
        }
    };
    text.iter().map(bytes_of).sum()
}

/// Converts the first JSON value of a text to a gRPC message with its prefix. `null` or no value is the empty message.
pub(super) fn to_grpc(descriptor: &MessageDescriptor, text: &[u8]) -> Result<Bytes, Error> {
    let text = &*input::text::decode_slice(text);
    if structure_bytes(text) > STRUCTURE_BYTES_MAX {
        return Err(Error::RequestTooLarge);
    }
    let first = Deserializer::from_slice(text).into_iter::<Value>().next().transpose().map_err(invalid)?;
    let mut request = first.unwrap_or(Value::Null);
    remove_unknown_fields(descriptor, &mut request);
    let message = match request {
        Value::Null => DynamicMessage::new(descriptor.clone()),
        request => DynamicMessage::deserialize(descriptor.clone(), request).map_err(invalid)?,
    };
    let length = message.encoded_len();
    if length > REQUEST_BYTES_MAX {
        return Err(Error::RequestTooLarge);
    }
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    // The cast is exact: at most REQUEST_BYTES_MAX.
    bytes.put_u32(length as u32);
    message.encode(&mut bytes).map_err(invalid)?;
    Ok(bytes.into())
}

/// Removes unknown fields. etcd ignores unknown fields, but rejects unknown enum values. prost-reflect has a single
/// option for both, which would make a misspelt `NOT_EQUAL` mean `EQUAL`. serde_json limits the recursion depth.
fn remove_unknown_fields(descriptor: &MessageDescriptor, value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| remove_unknown_fields(descriptor, item)),
        Value::Object(fields) => fields.retain(|name, value| {
            let field = descriptor.get_field_by_name(name).or_else(|| descriptor.get_field_by_json_name(name));
            let Some(field) = field else { return false };
            if let Some(inner) = field.kind().as_message() {
                remove_unknown_fields(inner, value);
            }
            true
        }),
        _ => {}
    }
}

/// Splits a gRPC body into its messages, without decoding them.
pub(super) struct EncodedMessages;

impl Decoder for EncodedMessages {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let length = bytes.remaining();
        Ok(Some(bytes.copy_to_bytes(length)))
    }
}

/// Converts an encoded response of a method to JSON text. Each response of a stream is a line.
pub(super) fn to_text(method: &MethodDescriptor, encoded: Bytes) -> Result<Bytes, Error> {
    let (before, after) = if method.is_server_streaming() { ("{\"result\":", "}\n") } else { ("", "") };
    let mut text = Vec::from(before);
    let written = serde_json::to_writer(&mut text, &JsonMessage(method.output(), encoded));
    written.map_err(|error| Error::Unknown(format!("the response has no JSON form ({error})")))?;
    text.extend_from_slice(after.as_bytes());
    Ok(text.into())
}

/// Formats an error as JSON. Older clients read `error`, and newer clients read `message`.
pub(super) fn error(status: &Status) -> String {
    json!({ "error": status.message(), "message": status.message(), "code": status.code() as i32 }).to_string()
}

/// Returns the last line of a stream that has failed.
pub(super) fn stream_error(status: &Status) -> String {
    let (code, http) = (status.code() as i32, http_status(status.code()));
    let error = json!({
        "code": code,
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason(),
        "message": status.message(),
    });
    format!("{{\"error\":{error}}}\n")
}

/// Maps a gRPC code to an HTTP status, as etcd 3.5 does.
pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
