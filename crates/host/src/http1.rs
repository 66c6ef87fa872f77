//! Sends one HTTP/1 request over a stream. All clients of Engines, agents and outside servers use it, so that hyper's
//! client is compiled once.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Incoming};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::task::AbortHandle;
use wharfie_spawn::spawn;

use crate::BoxedStream;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// The connection of a response. Dropping it closes the stream at once, even if the other side reads no more.
#[derive(Debug)]
pub struct Connection(Option<AbortHandle>);

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// Sends a request. The stream closes after the response, or is handed over if the response upgrades it.
///
/// # Errors
/// The stream ends before the head of the response, or does not speak HTTP.
pub async fn send<B>(stream: BoxedStream, request: Request<B>) -> hyper::Result<Response<Incoming>>
where
    B: Body<Data = Bytes, Error: Into<AnyError>> + Send + 'static,
{
    let (response, mut connection) = send_held(stream, request).await?;
    connection.0 = None;
    Ok(response)
}

/// The same, but the caller holds the connection for as long as it reads the response.
pub fn send_held<B>(
    stream: BoxedStream,
    request: Request<B>,
) -> BoxFuture<'static, hyper::Result<(Response<Incoming>, Connection)>>
where
    B: Body<Data = Bytes, Error: Into<AnyError>> + Send + 'static,
{
    exchange(
        stream,
        request.map(|body| body.map_err(Into::into).boxed_unsync()),
    )
}

fn exchange(
    stream: BoxedStream,
    request: Request<UnsyncBoxBody<Bytes, AnyError>>,
) -> BoxFuture<'static, hyper::Result<(Response<Incoming>, Connection)>> {
    Box::pin(async move {
        let (mut sender, driver) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // If the connection breaks, the response fails too.
        let task = spawn(driver.with_upgrades());
        let connection = Connection(Some(task.abort_handle()));
        Ok((sender.send_request(request).await?, connection))
    })
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    fn request() -> Request<Full<Bytes>> {
        Request::post("/").body(Full::from("hello")).unwrap()
    }

    async fn read_request(server: &mut DuplexStream) -> String {
        let mut read = Vec::new();
        while !read.ends_with(b"hello") {
            read.push(server.read_u8().await.unwrap());
        }
        String::from_utf8(read).unwrap()
    }

    #[tokio::test]
    async fn a_body_keeps_its_length_and_the_response_outlives_the_call() {
        let (client, mut server) = tokio::io::duplex(1024);
        let sent = tokio::spawn(send(Box::new(client), request()));
        let read = read_request(&mut server).await;
        assert!(read.contains("content-length: 5\r\n"), "{read}");
        let head = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n";
        server.write_all(head).await.unwrap();
        let response = sent.await.unwrap().unwrap();
        server.write_all(b"late").await.unwrap();
        assert_eq!(response.collect().await.unwrap().to_bytes(), "late");
    }

    #[tokio::test]
    async fn a_cancelled_request_closes_its_stream() {
        let (client, mut server) = tokio::io::duplex(1024);
        let sent = tokio::spawn(send(Box::new(client), request()));
        read_request(&mut server).await;
        sent.abort();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
    }
}
