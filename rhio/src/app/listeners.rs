//! The TCP ports of the API and the S3 gateway, which share an address and a certificate.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use rhio_config::Config;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::certificate::Certificate;
use crate::server::http::{self, BindError};
use crate::status::overview::Overview;

pub struct Listeners {
    api: Option<TcpListener>,
    gateway: Option<TcpListener>,
    certificate: Option<Arc<Certificate>>,
    tls: Option<TlsAcceptor>,
}

impl Listeners {
    pub fn bind(config: &Config) -> Result<Self> {
        let address = config.http_bind_address;
        let api = match config.http_bind_port {
            0 => None,
            port => Some(http::bind(address, port)?),
        };
        let gateway = config.s3_gateway.as_ref().map(|settings| http::bind(address, settings.bind_port));
        let gateway = gateway.transpose().map_err(gateway_error)?;
        let tls_files = config.api_tls.as_ref().filter(|_| api.is_some() || gateway.is_some());
        let certificate = tls_files.map(|files| Certificate::load("api.tls", files)).transpose()?;
        let tls = certificate.as_ref().map(Certificate::acceptor).transpose()?;
        Ok(Self { api, gateway, certificate, tls })
    }

    pub fn spawn(self, tasks: &TaskTracker, overview: &Arc<Overview>, stop: &CancellationToken) {
        if let Some(listener) = self.api {
            tasks.spawn(http::run(listener, self.tls.clone(), Arc::clone(overview), stop.clone()));
        }
        if let Some(listener) = self.gateway {
            tasks.spawn(http::run_s3_gateway(listener, self.tls, Arc::clone(overview), stop.clone()));
        }
        if let Some(certificate) = self.certificate {
            tasks.spawn(http::reload_certificate(certificate, stop.clone()));
        }
    }
}

fn gateway_error(BindError { address, reason }: BindError) -> anyhow::Error {
    anyhow!("failed to bind S3 gateway address {address}: {reason}; free the port or change s3_gateway.bind_port")
}
