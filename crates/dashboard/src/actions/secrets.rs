//! Creates a secret.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use wharfie_api::routes;
use wharfie_api::secrets::PutSecret;
use wharfie_client::failure::Failure;

use super::done;
use crate::sse::Update;
use crate::view::View;

pub(super) async fn create(view: &View) -> Result<Update, Failure> {
    let name = view.params.get("name").trim();
    // Browsers may send the line ends of a text area as CRLF.
    let content = view.params.get("content").replace("\r\n", "\n");
    if content.is_empty() {
        return Err(Failure::usage("the secret has no content"));
    }
    let request = PutSecret {
        name: name.to_owned(),
        content: STANDARD.encode(content),
        change: false,
        labels: Default::default(),
    };
    view.api
        .send(routes::SECRET_PUT.at(["secret"]), &request)
        .await?;
    Ok(done(
        &format!("Secret {name}"),
        "the secret is stored. A compose file uses it with `external: true`.",
    ))
}
