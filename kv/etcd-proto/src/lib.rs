//! The messages, servers and clients of etcd's v3 API, generated from `proto/`.
//!
//! The protocol fixes the names of packages, services and methods, the numbers of fields and, for JSON, the names of
//! fields and of enum values. The files have only the calls and fields that `etcd-api` serves.
//!
//! The code in `generated/` is committed, so that a program builds without the generator. After you edit `proto/`, run
//! `make reference`.

mod codec;
pub mod socket;

pub use etcdserverpb::*;

/// An encoded `FileDescriptorSet` of all files.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");

mod etcdserverpb {
    include!("../generated/etcdserverpb.rs");
}

pub mod election {
    include!("../generated/v3electionpb.rs");
}

pub mod health {
    include!("../generated/grpc.health.v1.rs");
}

pub mod lock {
    include!("../generated/v3lockpb.rs");
}
