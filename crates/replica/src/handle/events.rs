//! The stream of a replica's events.

use consensus_api::{Event, EventStream};

use super::{Replica, SHUT_DOWN};

pub(super) fn subscribe(replica: &Replica) -> EventStream {
    let mut role = replica.shared.role.subscribe();
    role.mark_changed();
    let sources = (replica.stopped.clone(), role, replica.shared.is_quorum_silent.subscribe());
    Box::pin(futures_util::stream::unfold(Some(sources), |sources| async move {
        let (mut stopped, mut role, mut is_silent) = sources?;
        let event = tokio::select! {
            biased;
            ended = stopped.wait_for(Option::is_some) => {
                let error = ended.ok().and_then(|outcome| outcome.clone()?.err());
                let reason = error.map_or_else(|| SHUT_DOWN.into(), |error| error.to_string());
                return Some((Event::Stopped { reason }, None));
            }
            Ok(()) = role.changed() => Event::Role(*role.borrow_and_update()),
            Ok(()) = is_silent.changed() => Event::QuorumSilent(*is_silent.borrow_and_update()),
        };
        Some((event, Some((stopped, role, is_silent))))
    }))
}
