//! Fills `docs/reference/limits.md` with the constants that enforce the limits, and with the shares of the memory.

use std::time::Duration;

use etcd_api::limits as etcd;
use kv_api::KvLimits;
use kv_core::fairness::{Account, AccountLimits};
use kv_core::listener::{self, AnonymousMemory, busy_max};
use kv_core::memory::{MemoryBudget, Share};
use kv_core::{Limit, auth, read, watch, write};
use kv_server::native;
use reference::{assert_current, fill, number, sentences};

fn size(bytes: usize) -> String {
    let (unit, name) = if bytes < 1 << 20 { (1 << 10, "KiB") } else { (1 << 20, "MiB") };
    format!("{} {name}", (bytes as f64 / f64::from(unit) * 10.0).round() / 10.0)
}

fn time(duration: Duration) -> String {
    format!("{} s", duration.as_secs())
}

fn time_per_mib(bytes_per_second: usize) -> String {
    format!("{} s per MiB", (1 << 20) / bytes_per_second)
}

/// Returns the part of a limit that one user may take.
fn of_user(limit: usize) -> usize {
    AccountLimits::new(limit).units_max(Account::User(1))
}

fn with_user(limit: usize) -> String {
    format!("{} on a node, and {} for one user", number(limit), number(of_user(limit)))
}

/// Describes the limits of a port on which this many connections may be open.
fn connections(open: usize) -> [String; 2] {
    // A port keeps one slot free for a new connection.
    let (total, per_address) = (busy_max(open - 1), busy_max(open / 2));
    let [total, per_address, per_user] = [total, per_address, of_user(total)].map(number);
    [
        format!("{} in total, and {} per address", number(open), number(open / 2)),
        format!("{total} in total, {per_address} per address, and {per_user} per user"),
    ]
}

fn of_data() -> Vec<(&'static str, String)> {
    let (applied, engine) = (KvLimits::APPLIED, consensus_api::Limits::default());
    vec![
        ("key", size(applied.key_bytes_max)),
        ("value", size(applied.value_bytes_max)),
        ("operations", number(applied.txn_operations_max)),
        ("txn result", size(kv_api::TXN_RESULT_BYTES_MAX)),
        ("txn ordered", size(kv_api::TXN_ORDERED_BYTES_MAX)),
        ("entry work", size(kv_api::BATCH_WRITTEN_BYTES_MAX)),
        ("page", number(read::PAGE_ITEMS_MAX)),
        ("deleted keys", number(write::DELETED_PAGE.items_max)),
        ("deleted bytes", size(write::DELETED_PAGE.bytes_max)),
        ("key overhead", number(kv_machine::change_bytes(b"", 0))),
        ("index", number(MemoryBudget::INDEX_MB_DEFAULT)),
        ("memory", number(MemoryBudget::MB_DEFAULT)),
        ("memory min", number(MemoryBudget::MB_MIN)),
        ("uncommitted entries", number(engine.uncommitted_entries_max)),
        ("uncommitted bytes", size(engine.uncommitted_bytes_max)),
        ("quorum reads", number(read::READS_MAX)),
        ("disk reads", number(read::WAITING_MAX)),
        ("members", number(consensus_api::MEMBERS_MAX)),
        ("users", number(auth::USERS_MAX)),
        ("grants", number(auth::GRANTS_MAX)),
        ("tokens", number(auth::TOKENS_MAX)),
        ("roles", number(auth::ROLES_MAX)),
        ("roles of user", number(auth::ROLES_PER_USER_MAX)),
    ]
}

fn of_sessions() -> Vec<(&'static str, String)> {
    vec![
        ("sessions", number(kv_machine::SESSIONS_MAX)),
        ("sessions of client", number(kv_machine::SESSIONS_PER_CLIENT_MAX)),
        ("session keys", number(kv_machine::SESSION_KEYS_MAX)),
        ("replies", size(kv_machine::SESSIONS_REPLY_BYTES_MAX)),
        ("replies of client", size(kv_machine::ACCOUNT_REPLY_BYTES_MAX)),
        ("replies of session", size(kv_machine::SESSION_REPLY_BYTES_MAX)),
        ("reply count", number(kv_machine::SESSION_REPLIES_MAX)),
        ("leases", number(kv_machine::LEASES_MAX)),
        ("leases of user", number(kv_machine::LEASES_PER_USER_MAX)),
        ("lease keys", number(kv_machine::LEASE_KEYS_MAX)),
        ("lease key bytes", size(kv_machine::LEASE_KEY_BYTES_MAX)),
    ]
}

fn of_connections() -> Vec<(&'static str, String)> {
    let [http, http_busy] = connections(listener::HTTP_CONNECTIONS_MAX);
    let [native, native_busy] = connections(listener::NATIVE_CONNECTIONS_MAX);
    vec![
        ("http", http),
        ("http busy", http_busy),
        ("native", native),
        ("native busy", native_busy),
        ("anonymous requests", number(listener::ANONYMOUS_REQUESTS_MAX)),
        ("anonymous memory", size(AnonymousMemory::bytes_max(MemoryBudget::default()))),
        ("quic", number(transport_quic::CONNECTIONS_MAX)),
        ("quic per address", number(transport_quic::CONNECTIONS_PER_ADDRESS_MAX)),
        ("head", size(listener::HEAD_BYTES_MAX)),
        ("handshake time", time(listener::SILENCE_MAX)),
        ("idle time", time(listener::IDLE_MAX)),
        ("stall time", time(listener::STALL_MAX)),
        ("native stall time", time(native::STALL_MAX)),
        ("small frame", size(native::SMALL_BYTES_MAX)),
        (
            "frame time",
            format!("{} plus {}", time(native::ARRIVAL_TIMEOUT), time_per_mib(native::BYTES_PER_SECOND_MIN)),
        ),
        ("frame memory time", time(native::MEMORY_TIMEOUT)),
        ("watch connections", with_user(watch::WATCH_CONNECTIONS_MAX)),
        ("watches of connection", number(kv_api::wire::shared_watches::WATCHES_MAX)),
        ("watcher", size(watch::WATCHER_BYTES)),
        ("watch memory time", time(watch::MEMORY_TIMEOUT)),
    ]
}

fn of_etcd() -> Vec<(&'static str, String)> {
    vec![
        ("etcd request", size(etcd_api::REQUEST_BYTES_MAX)),
        ("etcd txn parts", number(kv_api::mvcc::TXN_PARTS_MAX)),
        ("etcd read result", size(kv_machine::mvcc::READ_RESULT_BYTES_MAX)),
        ("etcd key work", number(kv_api::mvcc::KEY_WORK_BYTES)),
        ("etcd watches", with_user(etcd::NODE_WATCHES_MAX)),
        ("etcd stream watches", number(etcd::STREAM_WATCHES_MAX)),
        ("etcd streams", with_user(etcd::STREAMS_MAX)),
        ("etcd queue", size(etcd::QUEUE_BYTES_MAX as usize)),
        ("etcd waiters", with_user(etcd::WAITERS_MAX)),
        ("etcd calls", number(etcd::CALLS_MAX)),
        ("etcd own calls", number(listener::OWN_REQUESTS)),
        ("etcd shared calls", with_user(listener::SHARED_REQUESTS_MAX)),
        ("etcd read time", time_per_mib(etcd::BYTES_PER_SECOND_MIN)),
    ]
}

fn table_of_shares() -> String {
    let (min, default) = (MemoryBudget::MB_MIN, MemoryBudget::MB_DEFAULT);
    let row = |(share, name)| {
        let [min, default, larger] =
            [min, default, default + 1024].map(|mb| MemoryBudget::from_mb(mb, 1).bytes(share) >> 20);
        format!("| `{name}` | {min} | {default} | {} |\n", larger - default)
    };
    let head = format!("| share | of {} | of {} | per further GiB |\n", number(min), number(default));
    head + "| --- | ---: | ---: | ---: |\n" + &Share::all().map(row).collect::<String>()
}

#[test]
fn the_reference_of_the_limits_is_current() {
    let table = vec![("table of shares", table_of_shares())];
    let constants = [of_data(), of_sessions(), of_connections(), of_etcd(), table].concat();
    let shares = Share::all().map(|(_, name)| (format!("share {name}"), format!("`{name}`")));
    let remedies = Limit::remedies()
        .map(|(label, remedy)| (format!("limit {label}"), format!("Remedy (`{label}`): {}", sentences(remedy))));
    let values = constants.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(shares).chain(remedies);
    assert_current("docs/reference/limits.md", &fill("limits", values));
}
