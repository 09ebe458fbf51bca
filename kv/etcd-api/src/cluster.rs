//! The Cluster service. A member's id is its node id. As in etcd, the headers have no revision.

mod members;

use std::sync::Arc;

use etcd_proto::cluster_server::Cluster;
use etcd_proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use tonic::{Request, Response, Result};

use crate::backend::split;
use crate::convert::header;
use crate::error::AdminError;
use crate::{Error, Store};
use members::MemberCall;

pub(crate) struct ClusterService {
    store: Arc<Store>,
}

impl ClusterService {
    pub(crate) fn new(store: Arc<Store>) -> ClusterService {
        ClusterService { store }
    }
}

impl Cluster for ClusterService {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>> {
        if request.get_ref().linearizable {
            self.store.read_barrier().await?;
        }
        // This call needs no user, because Patroni lists the members before it logs in.
        let members = members::list(&self.store.service);
        Ok(Response::new(MemberListResponse { header: header(&self.store, 0), members }))
    }

    /// Adds a member, always as a learner. The node's own flags decide whether it then requests promotion to voter.
    async fn member_add(&self, request: Request<MemberAddRequest>) -> Result<Response<MemberAddResponse>> {
        let (client, request) = split(request);
        let (address, is_http) = peer_address(&request.peer_ur_ls)?;
        let members = members::change(&client, MemberCall::Add { address: address.clone() }).await?;
        let id = member_at(&members, &address)?.id;
        let members = members::record_scheme(&client, id, is_http).await;
        let member = Some(member_at(&members, &address)?.clone());
        Ok(Response::new(MemberAddResponse { header: header(&self.store, 0), member, members }))
    }

    async fn member_promote(&self, request: Request<MemberPromoteRequest>) -> Result<Response<MemberPromoteResponse>> {
        let (client, request) = split(request);
        let members = members::change(&client, MemberCall::Promote { id: request.id }).await?;
        Ok(Response::new(MemberPromoteResponse { header: header(&self.store, 0), members }))
    }

    async fn member_update(&self, request: Request<MemberUpdateRequest>) -> Result<Response<MemberUpdateResponse>> {
        let (client, request) = split(request);
        let (address, is_http) = peer_address(&request.peer_ur_ls)?;
        members::change(&client, MemberCall::Update { id: request.id, address }).await?;
        let members = members::record_scheme(&client, request.id, is_http).await;
        Ok(Response::new(MemberUpdateResponse { header: header(&self.store, 0), members }))
    }

    async fn member_remove(&self, request: Request<MemberRemoveRequest>) -> Result<Response<MemberRemoveResponse>> {
        let (client, request) = split(request);
        let members = members::change(&client, MemberCall::Remove { id: request.id }).await?;
        Ok(Response::new(MemberRemoveResponse { header: header(&self.store, 0), members }))
    }
}

/// Finds the member that was just added with this `host:port`.
fn member_at<'a>(members: &'a [Member], address: &str) -> Result<&'a Member, Error> {
    let is_at = |member: &&Member| peer_address(&member.peer_ur_ls).is_ok_and(|(found, _)| found == address);
    members.iter().find(is_at).ok_or_else(|| Error::Unknown("the members have changed again".to_owned()))
}

/// Returns the `host:port` of the only URL, and whether its scheme is `http`. The membership change validates the
/// address itself.
fn peer_address(urls: &[String]) -> Result<(String, bool), AdminError> {
    if urls.len() > 1 {
        let text = "several peerURLs are not supported; give one, with the address that the node advertises";
        return Err(Error::Unimplemented(text.to_owned()).into());
    }
    match urls.first().and_then(|url| url.split_once("://")) {
        Some((scheme @ ("http" | "https"), address)) if !address.contains(['/', '@', '?', '#']) => {
            Ok((address.to_owned(), scheme == "http"))
        }
        _ => Err(AdminError::InvalidUrls),
    }
}
