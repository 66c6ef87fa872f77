//! Objects exactly as the Engine sends them. The client's types would drop unknown fields
//! and reorder the others.

use std::io;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::compiled_here;
use crate::{Engine, Error};

/// Largest accepted response.
const MAX_RESPONSE_BYTES: u64 = 64 << 20;

impl Engine {
    /// The body of `POST /containers/create` for a task of a service, without its references to other containers.
    #[must_use]
    pub fn describe_task(
        &self,
        project: &wharfie_compose::model::Project,
        service: &wharfie_compose::model::Service,
    ) -> Value {
        use std::collections::BTreeMap;
        let spec = crate::translate::ContainerSpec {
            bundle_paths: Default::default(),
            project,
            service,
            number: 1,
            oneoff: false,
            image: wharfie_core::Image::default(),
            others: &BTreeMap::new(),
            inherited: BTreeMap::new(),
            socket: self.socket(),
            given: BTreeMap::new(),
            contents: None,
            linked_ports: crate::links::LinkedPorts::new(),
        };
        let request = crate::translate::request(&spec, &service.name, self.api());
        serde_json::to_value(request.body).unwrap_or_default()
    }

    /// The Engine's full description of a container (`GET /containers/{id}/json`). With `size` it
    /// includes the container's disk usage, which takes the Engine a while.
    ///
    /// # Errors
    /// The Engine cannot be reached or has no such container.
    #[compiled_here]
    pub async fn inspect_raw(&self, id: &str, size: bool) -> Result<Value, Error> {
        let size = if size { "?size=1" } else { "" };
        let path = format!("/v{}/containers/{id}/json{size}", self.api());
        self.get_json(&path, &format!("cannot inspect {id}")).await
    }

    /// The Engine's full description of an image (`GET /images/{id}/json`).
    ///
    /// # Errors
    /// The Engine cannot be reached or has no such image.
    #[compiled_here]
    pub async fn inspect_image_raw(&self, id: &str) -> Result<Value, Error> {
        let path = format!("/v{}/images/{id}/json", self.api());
        self.get_json(&path, &format!("cannot inspect image {id}"))
            .await
    }

    /// All objects of a kind, such as `services` (`GET /{kind}`).
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn list_raw(&self, kind: &str) -> Result<Vec<Value>, Error> {
        let path = format!("/v{}/{kind}", self.api());
        match self.get_json(&path, &format!("cannot list {kind}")).await? {
            Value::Array(objects) => Ok(objects),
            _ => Ok(Vec::new()),
        }
    }

    /// Whether the Engine is a manager of a swarm. Only managers list its services.
    ///
    /// # Errors
    /// The Engine cannot be reached.
    #[compiled_here]
    pub async fn is_swarm_manager(&self) -> Result<bool, Error> {
        let path = format!("/v{}/info", self.api());
        let info = self.get_json(&path, "cannot describe the Engine").await?;
        Ok(info["Swarm"]["ControlAvailable"] == true)
    }

    /// Sends a `GET` request and parses the response as JSON.
    pub(crate) async fn get_json(&self, path: &str, context: &str) -> Result<Value, Error> {
        self.request_json("GET", path, "", context).await
    }

    /// Sends a `POST` request with a JSON body, and parses the response as JSON.
    pub(crate) async fn post_json(
        &self,
        path: &str,
        body: &Value,
        context: &str,
    ) -> Result<Value, Error> {
        let body = body.to_string();
        self.request_json("POST", path, &body, context).await
    }

    async fn request_json(
        &self,
        method: &str,
        path: &str,
        body: &str,
        context: &str,
    ) -> Result<Value, Error> {
        let answer = self.send_request(method, path, body).await;
        let answer = answer.map_err(|e| Error::Gone {
            reason: format!("{context}: {e}"),
        })?;
        let gone = |what: &str| Error::Gone {
            reason: format!("{context}: the answer {what}"),
        };
        let (status, body) = split_response(&answer).ok_or_else(|| gone("was cut off"))?;
        let body: Value = serde_json::from_slice(body).map_err(|_| gone("is not JSON"))?;
        match status {
            200 | 201 => Ok(body),
            status => Err(Error::Refused {
                context: context.to_owned(),
                message: body["message"].as_str().unwrap_or_default().to_owned(),
                status,
            }),
        }
    }

    /// Sends a request and reads the whole response. With HTTP 1.0 the response is not chunked, and
    /// ends when the Engine closes the connection.
    async fn send_request(&self, method: &str, path: &str, body: &str) -> io::Result<Vec<u8>> {
        let mut stream = self.dial().await?;
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.0\r\nHost: engine\r\n");
        let request = match length {
            0 => format!("{head}\r\n"),
            _ => format!(
                "{head}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
            ),
        };
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        stream
            .take(MAX_RESPONSE_BYTES)
            .read_to_end(&mut answer)
            .await?;
        Ok(answer)
    }
}

/// Splits a response into status and body.
fn split_response(answer: &[u8]) -> Option<(u16, &[u8])> {
    let end = answer.windows(4).position(|w| w == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?;
    let status = head.split_whitespace().nth(1)?.parse().ok()?;
    Some((status, &answer[end + 4..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_split() {
        let answer = b"HTTP/1.0 404 Not Found\r\nServer: x\r\n\r\n{\"a\":1}";
        assert_eq!(split_response(answer), Some((404, &b"{\"a\":1}"[..])));
        assert_eq!(split_response(b"HTTP/1.0 200 OK\r\n"), None);
    }
}
