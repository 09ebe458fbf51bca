//! `POST /v1/txn`: runs a transaction.

use std::sync::Arc;

use axum::extract::{Request, State};
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use kv_api::protocol::{ErrorCode, REDIRECT_PARAMETER};
use kv_api::{Command, Reply, SessionTag, Txn, TxnReply};

use super::context::{ApiResult, Context, SharedContext, write_response};
use super::errors::ApiError;
use super::memory::hold;
use super::query::Query;
use super::{redirect, sessions};

/// The maximum size of the body. After base64 decoding, at most 6 MiB of keys and values remain, so a transaction fits
/// into a message between nodes.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The maximum number of JSON objects in a body that is parsed. A valid transaction has far fewer.
const OBJECTS_MAX: usize = 8192;

pub(super) async fn txn(State(context): SharedContext, request: Request) -> ApiResult {
    let session = match check_head(&context, &request) {
        Ok(session) => session,
        Err(error) => return Err(context.reject_after_body(request, error).await),
    };
    let body = context.body(request, BODY_BYTES_MAX).await?;
    // An operation takes far more memory than its shortest text. Base64 has no braces.
    if body.iter().filter(|byte| **byte == b'{').nth(OBJECTS_MAX).is_some() {
        let message = format!("the transaction has more than {OBJECTS_MAX} objects; split it");
        return Err(context.error(kv_core::Error::refused(ErrorCode::TooLarge, message)));
    }
    let txn: Txn =
        super::json_body::parse(&body).map_err(|error| ApiError::bad_input(format!("invalid transaction: {error}")))?;
    let command = Command::Txn(txn);
    // Reserve memory before the transaction is applied, because afterwards the request can no longer be rejected.
    // Base64 encodes three bytes as four.
    let reservation = context.memory.wait(command.result_bytes_max() / 3 * 4, context.timeout()).await?;
    match context.write(command, session).await? {
        Reply::Txn { succeeded, revision, results } => {
            Ok(hold(write_response(&TxnReply { succeeded, revision, results })?, reservation))
        }
        other => Err(ApiError::unexpected_reply(&other, session)),
    }
}

/// Checks everything before the body. Returns the transaction's session and number, if it has them.
fn check_head(context: &Arc<Context>, request: &Request) -> Result<Option<SessionTag>, ApiError> {
    let query = Query::parse(request.uri(), &[REDIRECT_PARAMETER])?;
    if request.headers().contains_key(IF_MATCH) || request.headers().contains_key(IF_NONE_MATCH) {
        let message = "a transaction takes no If-Match or If-None-Match; use \"compare\" instead";
        return Err(ApiError::bad_input(message));
    }
    let session = sessions::tag(request.headers())?;
    redirect::unless_leader(context, request, &query)?;
    Ok(session)
}
