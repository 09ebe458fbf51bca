//! Lists, raises and clears alarms.
//!
//! The alarms that admins raise are replicated. A node that has reached a limit of space also lists a NOSPACE alarm of
//! its own, which clears when its cause is gone.

use std::collections::BTreeSet;

use etcd_proto::{AlarmAction, AlarmMember, AlarmRequest, AlarmType};
use kv_api::mvcc::{AlarmKind, Command, MemberAlarm};
use kv_core::NoSpace;

use crate::convert::enum_value;
use crate::error::AdminError;
use crate::{Client, Need, Store};

/// Executes a request. Returns the alarms that it has listed, raised or cleared.
pub(super) async fn execute(client: &Client, request: AlarmRequest) -> Result<Vec<AlarmMember>, AdminError> {
    let kind = match enum_value("alarm", request.alarm)? {
        AlarmType::None => None,
        AlarmType::Nospace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    };
    let alarm = kind.map(|kind| MemberAlarm { kind, member: request.member_id });
    let alarms = match enum_value("action", request.action)? {
        AlarmAction::Get => {
            client.authorize(Need::User).await?;
            client.store.read_barrier().await?;
            list(&client.store).into_iter().filter(|alarm| kind.is_none_or(|kind| kind == alarm.kind)).collect()
        }
        AlarmAction::Activate => Vec::from_iter(client.administer("raise alarm", raise(client, alarm)).await?),
        AlarmAction::Deactivate => Vec::from_iter(client.administer("disarm", clear(client, alarm)).await?),
    };
    Ok(alarms.into_iter().map(message).collect())
}

/// Returns the alarms as the Status call shows them among its errors.
pub(super) fn status_errors(store: &Store) -> impl Iterator<Item = String> {
    list(store).into_iter().map(|MemberAlarm { kind, member }| match member {
        0 => format!("alarm:{} ", kind.name()),
        _ => format!("memberID:{member} alarm:{} ", kind.name()),
    })
}

fn list(store: &Store) -> BTreeSet<MemberAlarm> {
    let mut alarms = store.service.read().alarms();
    alarms
        .extend(reached_limit(store).map(|_| MemberAlarm { kind: AlarmKind::NoSpace, member: store.node().member_id }));
    alarms
}

fn reached_limit(store: &Store) -> Option<NoSpace> {
    store.service.status().check_space().err().filter(|reason| !matches!(reason, NoSpace::Raised(_)))
}

async fn raise(client: &Client, alarm: Option<MemberAlarm>) -> Result<Option<MemberAlarm>, AdminError> {
    if let Some(alarm) = alarm {
        client.write(Command::SetAlarm { alarm, is_raised: true }).await?;
    }
    Ok(alarm)
}

/// Returns the alarm if it was raised. Fails if the request can only mean a limit that is still reached.
async fn clear(client: &Client, alarm: Option<MemberAlarm>) -> Result<Option<MemberAlarm>, AdminError> {
    let (store, Some(alarm)) = (&client.store, alarm) else { return Ok(None) };
    store.read_barrier().await?;
    let listed = list(store).take(&alarm);
    if store.service.read().alarms().contains(&alarm) {
        client.write(Command::SetAlarm { alarm, is_raised: false }).await?;
    } else if alarm.kind == AlarmKind::NoSpace {
        store.service.admin().forget_rejected_writes();
        if let Some(reason) = reached_limit(store) {
            return Err(AdminError::Failed(reason.to_string()));
        }
    }
    Ok(listed)
}

fn message(MemberAlarm { kind, member }: MemberAlarm) -> AlarmMember {
    let kind = match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: member, alarm: kind.into() }
}
