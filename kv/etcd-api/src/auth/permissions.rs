//! Converts between etcd's permissions and grants.

use bytes::Bytes;
use etcd_proto::Permission;
use etcd_proto::permission::Type;
use kv_api::{Grant, Scope, UserRole};
use kv_core::auth::RoleRequest;

use super::calls::INVALID_MANAGEMENT;
use crate::Error;
use crate::convert::{enum_value, key_range};

/// As a key, this is the lowest key. As the end of a range, it means that the range has no end.
const ZERO: &[u8] = &[0];
/// The maximum number of bytes of a key in an audit line. No granted key is longer.
const QUOTED_BYTES_MAX: usize = 255;

/// Converts the range of a permission. etcd has no empty key, so its range of all keys begins at the lowest key.
pub(super) fn scope(key: Bytes, range_end: Bytes) -> Scope {
    match (&key[..], &range_end[..]) {
        (ZERO, ZERO) => Scope::ALL,
        // No permission is granted on the empty key, so a revocation that names this key matches none.
        ([], _) | (_, []) => Scope::key(key),
        _ => Scope::range(key_range(key, range_end)),
    }
}

/// Converts the request to grant a permission to a role.
pub(super) fn grant(role: String, permission: Option<Permission>) -> Result<RoleRequest, Error> {
    let Some(Permission { perm_type, key, range_end }) = permission else {
        return Err(Error::Invalid("etcdserver: permission not given".to_owned()));
    };
    let access = match enum_value::<Type>("permType", perm_type)? {
        Type::Read => vec![UserRole::Read],
        Type::Write => vec![UserRole::Write],
        Type::Readwrite => vec![UserRole::Read, UserRole::Write],
    };
    let has_end = !range_end.is_empty() && &range_end[..] != ZERO;
    if key.is_empty() || (has_end && range_end <= key) {
        return Err(Error::Invalid(INVALID_MANAGEMENT.to_owned()));
    }
    Ok(RoleRequest::SetPermission { role, scope: scope(key, range_end), access })
}

/// Returns one permission for each scope of the grants, sorted by key and then by age. The role `admin` appears as
/// `READWRITE`.
pub(super) fn of_grants(grants: &[Grant]) -> Vec<Permission> {
    let mut types: Vec<(&Scope, Type)> = Vec::new();
    for grant in grants {
        let granted = match grant.role {
            UserRole::Read => Type::Read,
            UserRole::Write => Type::Write,
            UserRole::Admin => Type::Readwrite,
        };
        match types.iter_mut().find(|(scope, _)| **scope == grant.scope) {
            Some((_, merged)) if *merged != granted => *merged = Type::Readwrite,
            Some(_) => {}
            None => types.push((&grant.scope, granted)),
        }
    }
    let mut permissions: Vec<_> = types.into_iter().map(|(scope, granted)| on_scope(scope, granted)).collect();
    permissions.sort_by(|left, right| left.key.cmp(&right.key));
    permissions
}

fn on_scope(scope: &Scope, granted: Type) -> Permission {
    let keys = scope.keys().clone();
    let key = if keys.start.is_empty() { Bytes::from_static(ZERO) } else { keys.start.0 };
    let end = keys.end.map_or(Bytes::from_static(ZERO), |end| end.0);
    Permission { perm_type: granted.into(), key, range_end: if scope.is_single_key() { Bytes::new() } else { end } }
}

/// Describes a permission for the audit log.
pub(super) fn describe(permission: &Permission) -> String {
    let name = Type::try_from(permission.perm_type).map_or("?", |known| known.as_str_name());
    format!("{name} on {}", describe_keys(&permission.key, &permission.range_end))
}

/// Describes the range of a permission for the audit log.
pub(super) fn describe_keys(key: &[u8], range_end: &[u8]) -> String {
    let quote = |bytes: &[u8]| bytes[..bytes.len().min(QUOTED_BYTES_MAX)].escape_ascii().to_string();
    format!("['{}', '{}')", quote(key), quote(range_end))
}
