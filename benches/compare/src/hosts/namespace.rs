//! Runs a program in a network namespace whose loopback interface has a chosen MTU.
//!
//! Loopback usually has an MTU of 64 KiB, so QUIC uses larger datagrams there than on Ethernet. The namespace limits the
//! packets of every program and protocol alike, without a setting of the nodes. It belongs to a new user namespace, so
//! it needs no root.

use std::path::Path;
use std::process::Command;

use compare::BoxError;

use crate::programs::output_of;

/// Returns the command that runs `program` in a new namespace. Further arguments go to `program`.
pub(super) fn command(mtu_bytes: u16, program: &Path) -> Command {
    // Some systems keep `ip` in a directory that is only in root's `PATH`.
    let script = format!(r#"PATH="$PATH:/usr/sbin:/sbin" ip link set lo mtu {mtu_bytes} up && exec "$@""#);
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "sh", "-c", &script, "sh"]).arg(program);
    command
}

/// Fails with the remedy if this machine cannot create such a namespace.
pub(crate) fn check_namespace(mtu_bytes: u16) -> Result<(), BoxError> {
    output_of(&mut command(mtu_bytes, Path::new("true"))).map(drop).map_err(|error| {
        format!("mtu_bytes needs a network namespace ({error}); install unshare and ip, and allow user namespaces")
            .into()
    })
}
