//! Membership and leadership.
//!
//! Membership changes are idempotent, so they are sent again if a response is lost, and a caller may repeat them.

use std::time::Duration;

use hyper::Method;
use runtime::time::{Instant, sleep};

use super::call::{Call, Retry};
use super::client::{HttpClient, json_of, push_parameter};
use crate::error::HttpError;
use crate::protocol::{
    ErrorCode, FORCE_PARAMETER, MemberAddedReply, MemberRequest, MembersReply, REDIRECT_PARAMETER, TransferReply,
};

/// How long [`HttpClient::members`] waits for the leader before it also asks any node.
const LEADER_WAIT: Duration = Duration::from_millis(400);
const MEMBERS_PATH: &str = "/v1/members";
const TRANSFER_PATH: &str = "/v1/leader/transfer";
const TO_PARAMETER: &str = "to";

/// The result of removing a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The member was removed. The response lists the remaining members.
    Done(MembersReply),
    /// There was no such member.
    NoMember,
}

impl HttpClient {
    /// Returns the members and their progress. The client asks the leader, and falls back to any node if the leader
    /// cannot be reached, or takes 400 ms longer than three requests to that node.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use kv_client::{HttpError, HttpClient};
    /// # async fn example() -> Result<(), HttpError> {
    /// let client = HttpClient::new(["127.0.0.1:8001", "127.0.0.1:8002"])?;
    /// for member in client.members(Duration::from_secs(5)).await?.members {
    ///     match member.behind {
    ///         Some(behind) => println!("{} at {}: {behind} entries behind", member.id, member.address),
    ///         None => println!("{} at {}", member.id, member.address),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn members(&self, timeout: Duration) -> Result<MembersReply, HttpError> {
        let mut to_leader = MEMBERS_PATH.to_owned();
        push_parameter(&mut to_leader, REDIRECT_PARAMETER, b"1");
        // Use half of the timeout, so that time is left for the fallback if the leader cannot be reached.
        let to_leader = Call::idempotent(Method::GET, to_leader, timeout / 2);
        let to_any_node = Call::idempotent(Method::GET, MEMBERS_PATH.to_owned(), timeout / 2);
        let instead_of_late_leader = async {
            sleep(LEADER_WAIT).await;
            let since = Instant::now();
            let response = self.endpoints.send_once(&to_any_node).await;
            sleep(2 * since.elapsed()).await;
            response
        };
        let response = tokio::select! {
            biased;
            response = self.endpoints.send_once(&to_leader) => response,
            Ok(response) = instead_of_late_leader => Ok(response),
        };
        match response {
            Ok(response) => json_of(&response),
            Err(_) => json_of(&self.endpoints.send(&to_any_node).await?),
        }
    }

    /// Adds a member, promotes a learner, or changes a member's address; see [`MemberRequest`]. A new voter starts as a
    /// learner and is promoted once it has caught up.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use kv_client::{HttpError, HttpClient};
    /// use kv_client::protocol::{ErrorCode, MemberRequest};
    ///
    /// # async fn example(client: HttpClient) -> Result<(), HttpError> {
    /// let fourth = MemberRequest {
    ///     id: 4,
    ///     address: Some("10.0.0.4:7001".to_owned()),
    ///     store: Some("5e1f20c8a94b4c0f8d7e6a5b4c3d2e1f".to_owned()),
    ///     ..MemberRequest::default()
    /// };
    /// match client.add_member(&fourth, Duration::from_secs(30)).await {
    ///     Ok(reply) => println!("node 4 votes; the members are at version {}", reply.members.version),
    ///     Err(error) if error.code() == Some(ErrorCode::LearnerLags) => println!("node 4 is not ready: {error}"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// * [`ErrorCode::LearnerLags`], [`ErrorCode::ChangePending`]: retry later.
    /// * [`ErrorCode::MembersChanged`]: read the members, then decide again.
    /// * [`ErrorCode::NoLiveMajority`]: start the voters that do not respond, or remove them instead.
    /// * [`ErrorCode::IdInUse`]: remove the member with that id if there is one, and use an id that was never used.
    ///
    /// After an error or a timeout the change may have been applied in part or in full. Read the members, or repeat the
    /// request.
    pub async fn add_member(&self, request: &MemberRequest, timeout: Duration) -> Result<MemberAddedReply, HttpError> {
        self.json(Retry::Safe, Method::POST, MEMBERS_PATH.to_owned(), Some(request), timeout, None).await
    }

    /// Removes a member. If the member is the leader, it transfers leadership first.
    ///
    /// # Errors
    /// [`ErrorCode::NoLiveMajority`] if the member is a working voter and another voter is down, or if the remaining
    /// voters have no quorum.
    pub async fn remove_member(&self, id: u64, timeout: Duration) -> Result<Removal, HttpError> {
        self.remove(format!("{MEMBERS_PATH}/{id}"), timeout).await
    }

    /// Works like [`remove_member`](Self::remove_member), but also removes a working voter while another is down. The
    /// remaining voters must have a quorum anyway.
    pub async fn force_remove_member(&self, id: u64, timeout: Duration) -> Result<Removal, HttpError> {
        self.remove(format!("{MEMBERS_PATH}/{id}?{FORCE_PARAMETER}=1"), timeout).await
    }

    async fn remove(&self, path_and_query: String, timeout: Duration) -> Result<Removal, HttpError> {
        let removed = self.endpoints.send(&Call::idempotent(Method::DELETE, path_and_query, timeout)).await;
        match removed {
            Ok(response) => json_of(&response).map(Removal::Done),
            Err(error) if error.code() == Some(ErrorCode::NotFound) => Ok(Removal::NoMember),
            Err(error) => Err(error),
        }
    }

    /// Transfers leadership to `to`, or to the most advanced voter. Returns the new leader.
    ///
    /// # Errors
    /// [`ErrorCode::TransferFailed`] if no node took over in time; [`ErrorCode::BadInput`] if `to` does not vote;
    /// [`HttpError::Unknown`] only without `to`, because a second transfer could go to another node.
    pub async fn transfer(&self, to: Option<u64>, timeout: Duration) -> Result<TransferReply, HttpError> {
        let mut path_and_query = TRANSFER_PATH.to_owned();
        if let Some(to) = to {
            push_parameter(&mut path_and_query, TO_PARAMETER, to.to_string().as_bytes());
        }
        let retry = if to.is_some() { Retry::Safe } else { Retry::Unsafe };
        self.json(retry, Method::POST, path_and_query, None::<&()>, timeout, None).await
    }
}
