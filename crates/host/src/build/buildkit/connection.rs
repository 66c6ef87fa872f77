//! Opens the two connections of a build: on one we call BuildKit, and on the other BuildKit calls
//! us.
//!
//! Newer Engines accept gRPC directly on their socket. There, the second connection is tunnelled
//! through a call on the first. Older Engines hand over connections instead (`POST /grpc`,
//! `POST /session`), which newer ones may no longer support.

use std::future::Future;
use std::pin::Pin;

use wharfie_spawn::spawn;

use super::grpc::{self, Client, RpcError, code};
use crate::Engine;
use crate::dial::BoxedStream;

const SESSION: &str = "/moby.buildkit.v1.Control/Session";

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Both connections, and the futures that must be polled to drive them.
pub(super) struct Connections {
    pub(super) client: Client,
    pub(super) session: BoxedStream,
    pub(super) work: Vec<Work>,
}

/// Opens both connections. `headers` list the methods that BuildKit may call.
pub(super) async fn open(
    engine: &Engine,
    headers: &[(&str, String)],
) -> Result<Connections, RpcError> {
    let api = engine.api();
    match grpc::upgrade(engine, &format!("/v{api}/session"), headers).await {
        Ok(session) => {
            let stream = grpc::upgrade(engine, &format!("/v{api}/grpc"), &[]).await?;
            let (client, connection) = Client::new(stream).await?;
            Ok(Connections {
                client,
                session,
                work: vec![Box::pin(connection)],
            })
        }
        Err(error) if error.code == code::NOT_FOUND => {
            let (client, connection) = Client::new(engine.dial().await?).await?;
            let connection = spawn(connection);
            let opened = client.tunnel(SESSION, headers).await;
            let (session, forwarding) = opened.inspect_err(|_| connection.abort())?;
            Ok(Connections {
                client,
                session,
                work: vec![
                    Box::pin(async { drop(connection.await) }),
                    Box::pin(forwarding),
                ],
            })
        }
        Err(error) => Err(error),
    }
}
