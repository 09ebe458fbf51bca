//! The Cluster service. A member's id is its node id. As in etcd, the headers have no revision.

use std::sync::Arc;

use async_trait::async_trait;
use etcd_proto::cluster_server::Cluster;
use etcd_proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use tonic::{Request, Response, Result};

use crate::admin::{AdminError, MemberChange, MemberInfo};
use crate::backend::split;
use crate::convert::header;
use crate::{Error, Store};

pub(crate) struct ClusterService {
    store: Arc<dyn Store>,
}

impl ClusterService {
    pub(crate) fn new(store: Arc<dyn Store>) -> ClusterService {
        ClusterService { store }
    }
}

#[async_trait]
impl Cluster for ClusterService {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>> {
        let (client, request) = split(request);
        if request.linearizable {
            self.store.read_barrier().await?;
        }
        let members = messages(&client.admin()?.members());
        Ok(Response::new(MemberListResponse { header: header(&*self.store, 0), members }))
    }

    /// Adds a member, always as a learner. The flags of its node decide whether it requests a vote.
    async fn member_add(&self, request: Request<MemberAddRequest>) -> Result<Response<MemberAddResponse>> {
        let (client, request) = split(request);
        let address = peer_address(&request.peer_ur_ls)?;
        let members = client.admin()?.change_member(MemberChange::Add { address: address.clone() }).await?;
        let added = members.iter().find(|member| member.address == address);
        let added = added.ok_or_else(|| Error::Unknown("the members have changed again".to_owned()))?;
        let (member, members) = (Some(message(added)), messages(&members));
        Ok(Response::new(MemberAddResponse { header: header(&*self.store, 0), member, members }))
    }

    async fn member_promote(&self, request: Request<MemberPromoteRequest>) -> Result<Response<MemberPromoteResponse>> {
        let (client, request) = split(request);
        let members = messages(&client.admin()?.change_member(MemberChange::Promote { id: request.id }).await?);
        Ok(Response::new(MemberPromoteResponse { header: header(&*self.store, 0), members }))
    }

    async fn member_update(&self, request: Request<MemberUpdateRequest>) -> Result<Response<MemberUpdateResponse>> {
        let (client, request) = split(request);
        let change = MemberChange::Update { id: request.id, address: peer_address(&request.peer_ur_ls)? };
        let members = messages(&client.admin()?.change_member(change).await?);
        Ok(Response::new(MemberUpdateResponse { header: header(&*self.store, 0), members }))
    }

    async fn member_remove(&self, request: Request<MemberRemoveRequest>) -> Result<Response<MemberRemoveResponse>> {
        let (client, request) = split(request);
        let members = messages(&client.admin()?.change_member(MemberChange::Remove { id: request.id }).await?);
        Ok(Response::new(MemberRemoveResponse { header: header(&*self.store, 0), members }))
    }
}

fn messages(members: &[MemberInfo]) -> Vec<Member> {
    members.iter().map(message).collect()
}

/// Converts a member to its message. Clients recognize an unstarted member by its empty name. Peers speak QUIC with
/// TLS, but tools accept only etcd's schemes.
fn message(member: &MemberInfo) -> Member {
    Member {
        id: member.id,
        name: if member.is_started { format!("node{}", member.id) } else { String::new() },
        peer_ur_ls: vec![format!("https://{}", member.address)],
        client_ur_ls: member.client_url.iter().cloned().collect(),
        is_learner: member.is_learner,
    }
}

/// Returns the `host:port` of the only URL. The node checks its form.
fn peer_address(urls: &[String]) -> Result<String, AdminError> {
    if urls.len() > 1 {
        let text = "several peerURLs are not supported; give one, with the address that the node advertises";
        return Err(Error::Unimplemented(text.to_owned()).into());
    }
    match urls.first().and_then(|url| url.split_once("://")) {
        Some(("http" | "https", address)) if !address.contains(['/', '@', '?', '#']) => Ok(address.to_owned()),
        _ => Err(AdminError::InvalidUrls),
    }
}
