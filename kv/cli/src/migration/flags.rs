//! The flags that name servers of etcd's API, with their certificates and their user.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use etcd_proto::AuthenticateRequest;

use super::etcd::Etcd;
use crate::commands::credentials::{ask, password_in};
use crate::error::CliError;
use crate::grpc_tls::connector;

/// Declares the flags for one side of a copy. clap cannot add a prefix to the flags of a flattened struct.
macro_rules! etcd_flags {
    ($name:ident, $side:literal, $variable:literal, $help:literal) => {
        #[derive(Args, Clone, Debug)]
        pub(super) struct $name {
            #[arg(id = concat!($side, "_etcd"), long = concat!($side, "-etcd"), help = $help)]
            #[arg(value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
            endpoints: Vec<String>,
            /// Use TLS for these endpoints: the certificate of their authority
            #[arg(id = concat!($side, "_cacert"), long = concat!($side, "-cacert"), value_name = "FILE")]
            cacert: Option<PathBuf>,
            /// The client certificate for these endpoints
            #[arg(id = concat!($side, "_cert"), long = concat!($side, "-cert"), value_name = "FILE")]
            #[arg(requires = concat!($side, "_key"), requires = concat!($side, "_cacert"))]
            cert: Option<PathBuf>,
            /// The private key of that certificate
            #[arg(id = concat!($side, "_key"), long = concat!($side, "-key"), value_name = "FILE")]
            #[arg(requires = concat!($side, "_cert"))]
            key: Option<PathBuf>,
            #[arg(id = concat!($side, "_user"), long = concat!($side, "-user"), value_name = "NAME")]
            #[arg(help = concat!("The user at these endpoints; the password is ", $variable, ", or is prompted for"))]
            user: Option<String>,
        }

        impl $name {
            /// Creates the client. It sends no request, but may prompt for a password.
            pub(super) fn client(self) -> Result<Etcd, CliError> {
                let identity = self.cert.as_deref().zip(self.key.as_deref());
                let tls = self.cacert.as_deref().map(|cacert| connector(cacert, identity)).transpose()?;
                let login = self.user.map(|name| login(name, $variable)).transpose()?;
                Etcd::new($side, self.endpoints, tls, login)
            }
        }
    };
}

etcd_flags!(SourceArgs, "from", "QUORATE_FROM_PASSWORD", "The addresses at which the source serves etcd's API");
etcd_flags!(TargetArgs, "to", "QUORATE_TO_PASSWORD", "The client addresses of the etcd that receives the keys");

fn login(name: String, variable: &str) -> Result<AuthenticateRequest, CliError> {
    let password = match password_in(variable)? {
        Some(password) => password,
        None if io::stdin().is_terminal() => ask(&format!("Password of {name} for etcd's API: "))?,
        None => return Err(CliError::Usage(format!("the user {name} needs a password; set {variable}"))),
    };
    Ok(AuthenticateRequest { name, password })
}
