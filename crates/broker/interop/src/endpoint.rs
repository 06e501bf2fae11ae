//! How the SDK reaches a server, with or without TLS.

use std::path::PathBuf;

use iggy::clients::client_builder::TcpClientBuilder;
use iggy::prelude::*;

use crate::{PASSWORD, USER};

/// What the client port speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Plain TCP.
    Tcp,
    /// TLS, with a certificate of a new CA.
    Tls,
}

/// Makes the tests `NAME::tcp` and `NAME::tls` of each `async fn NAME(Transport)`.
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

/// A server as its clients know it.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// Host and port.
    pub address: String,
    /// The CA to trust; without one, clients use plain TCP.
    pub ca: Option<PathBuf>,
}

impl Endpoint {
    /// A builder with the SDK's defaults for everything else.
    pub fn builder(&self) -> TcpClientBuilder {
        let builder = IggyClient::builder().with_tcp().with_server_address(self.address.clone());
        match &self.ca {
            Some(ca) => builder.with_tls_enabled(true).with_tls_ca_file(ca.display().to_string()),
            None => builder,
        }
    }

    /// A client with the SDK's defaults that has connected and logged in as root.
    ///
    /// # Panics
    /// When it is not let in.
    pub async fn root_client(&self) -> IggyClient {
        let client = self.builder().build().unwrap();
        client.connect().await.unwrap();
        client.login_user(USER, PASSWORD).await.unwrap();
        client
    }

    /// A client that has logged in with a password.
    ///
    /// # Errors
    /// The SDK's.
    pub async fn login(&self, user: &str, password: &str) -> Result<IggyClient, IggyError> {
        let client = connect_once(self.builder()).await?;
        client.login_user(user, password).await?;
        Ok(client)
    }

    /// A client that has logged in with a personal access token.
    ///
    /// # Errors
    /// The SDK's.
    pub async fn login_with_token(&self, token: &str) -> Result<IggyClient, IggyError> {
        let client = connect_once(self.builder()).await?;
        client.login_with_personal_access_token(token).await?;
        Ok(client)
    }
}

/// Connects a client that fails at once where the SDK's default is to wait and try again.
///
/// # Errors
/// The SDK's.
pub async fn connect_once(builder: TcpClientBuilder) -> Result<IggyClient, IggyError> {
    let builder = builder.with_reconnection_max_retries(Some(0));
    let client = builder.with_reestablish_after(IggyDuration::from(0)).build()?;
    client.connect().await?;
    Ok(client)
}
