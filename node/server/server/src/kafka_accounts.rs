//! The keys and settings of the cluster, for the Kafka server.

use access::{AccessSettings, AuthMode};
use base::types::Consistency;
use identity::ApiKey;
use manager_api::Handle;
use manager_api::security::builtin::Builtin;
use rt::Stream;
use rt::net::BoxFuture;
use std::sync::Arc;
use tls::Tls;
use tls::builtin::{ProxyRequest, Tenant};
use tls::clients::ClientCertificate;

pub(crate) struct ClusterAccounts(pub(crate) Handle);

impl kafka::access::Accounts for ClusterAccounts {
    fn tls(&self) -> Option<Tls> {
        self.0.tls().cloned()
    }

    fn mode(&self) -> AuthMode {
        self.0.auth_mode()
    }

    fn access(&self) -> Arc<AccessSettings> {
        Arc::clone(&self.0.cluster().access.settings)
    }

    fn key(&self, id: &str) -> Option<ApiKey> {
        self.0.cluster().access.api_keys.get(id).cloned()
    }

    fn key_of_certificate(&self, certificate: &ClientCertificate) -> Option<ApiKey> {
        self.0.key_of_certificate(certificate)
    }

    fn is_admin_key(&self, text: &str) -> bool {
        self.0.check_admin_key(text).is_ok()
    }

    fn admit_proxy<'a>(
        &'a self,
        stream: &'a mut Stream,
        request: ProxyRequest,
        is_container: bool,
    ) -> BoxFuture<'a, Result<Option<Arc<Tenant>>, String>> {
        Box::pin(
            self.0
                .admit_proxy(stream, request, Builtin::Kafka, is_container),
        )
    }

    fn accepts_tenant(&self, tenant: &Tenant) -> bool {
        self.0.accepts_tenant(tenant)
    }

    fn now_ms(&self) -> u64 {
        self.0.log_time_ms()
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), String>> {
        let reading = self.0.read_cluster(Consistency::Linearizable, None);
        Box::pin(async { reading.await.map(drop).map_err(unconfirmed) })
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.0.confirm_permissions(None).await.map_err(unconfirmed) })
    }
}

fn unconfirmed(error: base::error::Error) -> String {
    format!("this manager may not have the newest API keys: {error}")
}
