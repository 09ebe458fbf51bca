//! Deleting the keys with a prefix.

use kv_api::{Command, Operation, Txn};
use kv_core::write::DELETED_PAGE;
use serde_json::json;

use super::*;

#[tokio::test]
async fn a_repeated_request_has_its_first_reply_and_the_pages_remove_exactly_the_prefix() {
    let node = HttpFixture::new();
    for first in (0..DELETED_PAGE.items_max + 100).step_by(100) {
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
    let first = json!({"deleted": DELETED_PAGE.items_max, "more": true, "revision": revision + 1});
    assert_eq!([delete("1").await, delete("1").await], [first.clone(), first]);
    let last = json!({"deleted": 100, "more": false, "revision": revision + 2});
    assert_eq!(delete("2").await, last);
    node.put("/v1/kv/d/later", "v").await.ok();
    node.post("/v1/compact", "").await.ok();
    assert_eq!(delete("2").await, last);
    assert_eq!(node.get("/v1/kv").await.ok().json()["items"].as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn a_page_is_limited_by_its_values_but_has_at_least_one_key() {
    let node = HttpFixture::new();
    for (number, thirds) in [3, 1, 1, 1].into_iter().enumerate() {
        node.put(&format!("/v1/kv/d{number}"), vec![0; DELETED_PAGE.bytes_max / 3 * thirds]).await.ok();
    }
    for (deleted, more, revision) in [(1, true, 5), (2, true, 6), (1, false, 7), (0, false, 7)] {
        let page = node.delete("/v1/kv?prefix=d").await.ok().json();
        assert_eq!(page, json!({"deleted": deleted, "more": more, "revision": revision}));
    }
}

#[tokio::test]
async fn a_prefix_without_keys_leaves_a_blank_store_blank() {
    let node = HttpFixture::new();
    assert_eq!(node.delete("/v1/kv?prefix=d").await.ok().json(), json!({"deleted": 0, "more": false, "revision": 0}));
    assert!(!node.log.kv.uses_mvcc());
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
