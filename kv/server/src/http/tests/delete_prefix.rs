//! Deleting the keys with a prefix.

use kv_api::{Command, Operation, Txn};
use kv_core::write::DELETED_KEYS_MAX;
use serde_json::json;

use super::*;

#[tokio::test]
async fn a_repeated_request_has_its_first_reply_and_the_pages_remove_exactly_the_prefix() {
    let node = HttpFixture::new();
    for first in (0..DELETED_KEYS_MAX + 100).step_by(100) {
        let puts = (first..first + 100).map(|number| Operation::put(format!("d/{number}"), "v"));
        node.log.apply_command(Command::Txn(puts.fold(Txn::new(), Txn::then)).encode().unwrap());
    }
    node.put("/v1/kv/d", "before").await.ok();
    let revision = node.put("/v1/kv/d0", "after").await.ok().json()["revision"].as_u64().unwrap();
    let id = sessions::open(&node, "").await;
    let delete = async |number: &str| {
        let session = [("quorate-session", &*id), ("quorate-request", number)];
        node.ask_with(Method::DELETE, "/v1/kv?prefix=d/", &session, "").await.ok().json()
    };
    let first = json!({"deleted": DELETED_KEYS_MAX, "more": true, "revision": revision + 1});
    assert_eq!([delete("1").await, delete("1").await], [first.clone(), first]);
    let last = json!({"deleted": 100, "more": false, "revision": revision + 2});
    assert_eq!(delete("2").await, last);
    node.put("/v1/kv/d/later", "v").await.ok();
    assert_eq!(delete("2").await, last);
    assert_eq!(node.get("/v1/kv").await.ok().json()["items"].as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn a_request_without_a_prefix_or_with_a_condition_deletes_nothing() {
    let node = HttpFixture::new();
    node.put("/v1/kv/k", "v").await.ok();
    for path in ["/v1/kv", "/v1/kv?prefix=", "/v1/kv?prefix=k&end=l"] {
        node.delete(path).await.is_error(400, ErrorCode::BadInput);
    }
    node.ask_if(Method::DELETE, "/v1/kv?prefix=k", ("if-match", "\"7\""), "").await.is_error(400, ErrorCode::BadInput);
    node.get("/v1/kv/k").await.ok();
}
