//! Connects the SDK to a server, with or without TLS.

use std::path::PathBuf;

use iggy::clients::client_builder::TcpClientBuilder;
use iggy::prelude::*;

use crate::{PASSWORD, USER};

/// The transport of the client port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Plain TCP.
    Tcp,
    /// TLS, with a certificate of a new CA.
    Tls,
}

/// Generates the tests `NAME::tcp` and `NAME::tls` for each `async fn NAME(Transport)`.
#[macro_export]
macro_rules! over_tcp_and_tls {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            #[tokio::test]
            async fn tcp() {
                super::$name($crate::Transport::Tcp).await;
            }

            #[tokio::test]
            async fn tls() {
                super::$name($crate::Transport::Tls).await;
            }
        }
    )+};
}

/// The address and TLS settings that clients need to connect to a server.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// Host and port.
    pub address: String,
    /// The CA to trust; without one, clients use plain TCP.
    pub ca: Option<PathBuf>,
}

impl Endpoint {
    /// Returns a client builder for this endpoint, with the SDK's defaults for all other settings.
    pub fn builder(&self) -> TcpClientBuilder {
        let builder = IggyClient::builder().with_tcp().with_server_address(self.address.clone());
        match &self.ca {
            Some(ca) => builder.with_tls_enabled(true).with_tls_ca_file(ca.display().to_string()),
            None => builder,
        }
    }

    /// Returns a client with the SDK's defaults that is connected and logged in as root.
    ///
    /// # Panics
    /// When the connection or the login fails.
    pub async fn root_client(&self) -> IggyClient {
        let client = self.builder().build().unwrap();
        client.connect().await.unwrap();
        client.login_user(USER, PASSWORD).await.unwrap();
        client
    }

    /// Connects and logs in with a password.
    ///
    /// # Errors
    /// The SDK's error if the connection or the login fails.
    pub async fn login(&self, user: &str, password: &str) -> Result<IggyClient, IggyError> {
        let client = connect_without_retries(self.builder()).await?;
        client.login_user(user, password).await?;
        Ok(client)
    }

    /// Connects and logs in with a personal access token.
    ///
    /// # Errors
    /// The SDK's error if the connection or the login fails.
    pub async fn login_with_token(&self, token: &str) -> Result<IggyClient, IggyError> {
        let client = connect_without_retries(self.builder()).await?;
        client.login_with_personal_access_token(token).await?;
        Ok(client)
    }
}

/// Connects a client with retries disabled. By default the SDK would wait and reconnect.
///
/// # Errors
/// The SDK's error if the connection fails.
pub async fn connect_without_retries(builder: TcpClientBuilder) -> Result<IggyClient, IggyError> {
    let builder = builder.with_reconnection_max_retries(Some(0));
    let client = builder.with_reestablish_after(IggyDuration::from(0)).build()?;
    client.connect().await?;
    Ok(client)
}
