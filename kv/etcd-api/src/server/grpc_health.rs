//! gRPC's health service. As in etcd, it knows only the empty service name, and reports `SERVING` even without a
//! leader.

use etcd_proto::health::health_server::Health;
use etcd_proto::health::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tonic::{Request, Response, Status};

type Responses = BoxStream<'static, Result<HealthCheckResponse, Status>>;

pub(super) struct HealthService;

fn status_of(request: &HealthCheckRequest) -> ServingStatus {
    if request.service.is_empty() { ServingStatus::Serving } else { ServingStatus::ServiceUnknown }
}

impl Health for HealthService {
    type WatchStream = Responses;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        match status_of(request.get_ref()) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    /// Sends the status once, because it never changes. The server ends the stream when it stops.
    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Responses>, Status> {
        let response = HealthCheckResponse { status: status_of(request.get_ref()).into() };
        Ok(Response::new(stream::iter([Ok::<_, Status>(response)]).chain(stream::pending()).boxed()))
    }
}
