//! Cloudflare's API for zones and DNS records, version 4.

use std::net::IpAddr;
use std::time::Duration;

use axum::http::{Method, Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use serde_json::{Value, json};
use wharfie_core::ingress::certificates::Credentials;
use wharfie_core::ingress::public_dns::{Edit, FoundRecords, Goal};
use wharfie_edge::zone::Name;
use wharfie_spawn::spawn_blocking;

use super::{Names, ProviderError};
use crate::context::now;
use crate::http_client::{self, AnyError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// The largest page that the list of zones has.
const PAGE_SIZE: usize = 50;
const MAX_PAGES: u64 = 100;
const RECORD_TTL: u32 = 120;
/// The only TTL that a proxied record can have.
const AUTOMATIC_TTL: u32 = 1;

/// The headers of a login.
type Login = Vec<(&'static str, String)>;

pub(in crate::ingress) struct Cloudflare<'c> {
    api: &'c str,
    for_records: Login,
    for_zones: Login,
}

/// The records of a name, with their ids.
pub(super) struct Listing {
    /// Of the records of its zone.
    path: String,
    marks: Vec<Value>,
    addresses: Vec<Value>,
}

fn plain(name: &Name) -> String {
    name.to_string().trim_end_matches('.').to_owned()
}

/// An id as a part of a path.
fn id_of(item: &Value) -> Option<&str> {
    item["id"]
        .as_str()
        .filter(|id| id.bytes().all(|b| b.is_ascii_alphanumeric()))
}

fn is_proxied(record: &Value) -> bool {
    record["proxied"] == true
}

fn reference(record: &Value) -> Value {
    json!({"id": record["id"]})
}

fn text_record(name: &str, text: &str) -> Value {
    json!({"type": "TXT", "name": name, "content": format!("\"{text}\""), "ttl": RECORD_TTL})
}

/// The content of a TXT record.
fn text_of(record: &Value) -> Option<&str> {
    let text = record["content"].as_str()?.trim_matches('"');
    (record["type"] == "TXT").then_some(text)
}

/// The content of an A or AAAA record.
fn address_of(record: &Value) -> Option<IpAddr> {
    let address = record["content"].as_str()?.parse().ok()?;
    (record["type"] == "A" || record["type"] == "AAAA").then_some(address)
}

impl<'c> Cloudflare<'c> {
    pub(in crate::ingress) fn new(
        api: &'c str,
        credentials: &Credentials,
    ) -> Result<Self, ProviderError> {
        let get = |name: &str| {
            ["CF", "CLOUDFLARE"]
                .iter()
                .find_map(|prefix| credentials.get(&format!("{prefix}_{name}")))
        };
        let token =
            |name| get(name).map(|token| vec![("authorization", format!("Bearer {token}"))]);
        let global_key = || {
            let mail = get("API_EMAIL").or(get("EMAIL"))?;
            Some(vec![
                ("x-auth-email", mail.clone()),
                ("x-auth-key", get("API_KEY")?.clone()),
            ])
        };
        let missing = || {
            ProviderError::Refused(
                "Cloudflare needs CF_DNS_API_TOKEN, or CF_API_EMAIL and CF_API_KEY".to_owned(),
            )
        };
        let for_records = token("DNS_API_TOKEN")
            .or_else(global_key)
            .ok_or_else(missing)?;
        Ok(Self {
            api: api.trim_end_matches('/'),
            for_zones: token("ZONE_API_TOKEN").unwrap_or_else(|| for_records.clone()),
            for_records,
        })
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        login: &Login,
        body: Option<Value>,
    ) -> Result<Value, ProviderError> {
        let exchange = async {
            let mut request = Request::builder()
                .method(method)
                .uri(format!("{}{path}", self.api));
            for (name, value) in login {
                request = request.header(*name, value);
            }
            let body = Full::new(Bytes::from(
                body.map(|body| body.to_string()).unwrap_or_default(),
            ));
            let request = request
                .header("content-type", "application/json")
                .header("user-agent", "wharfie")
                .body(body)?;
            let tls = spawn_blocking(|| http_client::connector(Vec::new())).await??;
            let (head, body) = http_client::send(Some(tls), request).await?.into_parts();
            Ok::<_, AnyError>((
                head,
                Limited::new(body, MAX_RESPONSE_BYTES)
                    .collect()
                    .await?
                    .to_bytes(),
            ))
        };
        let exchanged = tokio::time::timeout(REQUEST_TIMEOUT, exchange)
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let (head, body) = exchanged
            .map_err(|why| ProviderError::Delayed(format!("Cloudflare does not answer: {why}")))?;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        if head.status.is_success() && answer["success"] == true {
            return Ok(answer);
        }
        let errors = answer["errors"].as_array().into_iter().flatten();
        let errors = errors.map(|error| {
            format!(
                ": {} (code {})",
                error["message"].as_str().unwrap_or_default(),
                error["code"]
            )
        });
        let why = format!(
            "Cloudflare answers {}{}",
            head.status,
            String::from_iter(errors)
        );
        if head.status == StatusCode::TOO_MANY_REQUESTS || !head.status.is_client_error() {
            Err(match http_client::retry_at(&head.headers, now()) {
                Some(at) => ProviderError::Busy(why, at),
                None => ProviderError::Delayed(why),
            })
        } else {
            Err(ProviderError::Refused(why))
        }
    }

    /// The items of all pages that have a name.
    async fn named(
        &self,
        path: &str,
        login: &Login,
        name: &str,
    ) -> Result<Vec<Value>, ProviderError> {
        let mut items = Vec::new();
        for page in 1..=MAX_PAGES {
            let query = serde_urlencoded::to_string([("name", name)]).unwrap_or_default();
            let answer = self
                .call(
                    Method::GET,
                    &format!("{path}?{query}&per_page={PAGE_SIZE}&page={page}"),
                    login,
                    None,
                )
                .await?;
            let found = answer["result"].as_array().into_iter().flatten();
            items.extend(found.filter(|item| item["name"] == name).cloned());
            if answer["result_info"]["total_pages"]
                .as_u64()
                .is_none_or(|pages| page >= pages)
            {
                break;
            }
        }
        Ok(items)
    }

    /// The id of the nearest zone above a name.
    pub(in crate::ingress) async fn zone(
        &self,
        name: &Name,
    ) -> Result<Option<String>, ProviderError> {
        let above =
            std::iter::successors(Some(name.clone()), Name::parent).map(|zone| plain(&zone));
        for zone in
            Vec::from_iter(above.filter(|zone| zone.contains('.') && !zone.starts_with(['_', '*'])))
        {
            if let Some(id) = self
                .named("/zones", &self.for_zones, &zone)
                .await?
                .iter()
                .find_map(id_of)
            {
                return Ok(Some(id.to_owned()));
            }
        }
        Ok(None)
    }

    pub(in crate::ingress) async fn set_text(
        &self,
        name: &Name,
        value: &str,
        adds: bool,
    ) -> Result<(), ProviderError> {
        let Some(zone) = self.zone(name).await? else {
            return if adds {
                Err(ProviderError::Delayed(format!(
                    "Cloudflare has no zone for {name}"
                )))
            } else {
                Ok(())
            };
        };
        let path = format!("/zones/{zone}/dns_records");
        let login = &self.for_records;
        let name = plain(name);
        let mut records = self.named(&path, login, &name).await?;
        records.retain(|record| text_of(record) == Some(value));
        if adds && records.is_empty() {
            let record = text_record(&name, value);
            self.call(Method::POST, &path, login, Some(record)).await?;
        }
        if !adds {
            for id in Vec::from_iter(records.iter().filter_map(id_of)) {
                self.call(Method::DELETE, &format!("{path}/{id}"), login, None)
                    .await?;
            }
        }
        Ok(())
    }

    /// Reads the addresses and the marks of a name. `None` if Cloudflare has no zone for it.
    pub(super) async fn read(
        &self,
        names: &Names,
    ) -> Result<Option<(Listing, FoundRecords)>, ProviderError> {
        let Some(zone) = self.zone(&names.host).await? else {
            return Ok(None);
        };
        let path = format!("/zones/{zone}/dns_records");
        let mut marks = self
            .named(&path, &self.for_records, &plain(&names.mark))
            .await?;
        marks.retain(|record| text_of(record).is_some());
        let mut addresses = self
            .named(&path, &self.for_records, &plain(&names.host))
            .await?;
        let is_alias = addresses.iter().any(|record| record["type"] == "CNAME");
        addresses.retain(|record| address_of(record).is_some());
        let found = FoundRecords {
            marks: marks
                .iter()
                .filter_map(text_of)
                .map(str::to_owned)
                .collect(),
            addresses: addresses.iter().filter_map(address_of).collect(),
            is_alias,
            may_be_inherited: false,
        };
        Ok(Some((
            Listing {
                path,
                marks,
                addresses,
            },
            found,
        )))
    }

    /// Changes a name in one batch, which Cloudflare executes as a transaction.
    pub(super) async fn write(
        &self,
        listing: Listing,
        names: &Names,
        edit: &Edit,
        goal: &Goal,
    ) -> Result<(), ProviderError> {
        // A new record without Cloudflare's proxy would reveal what the others hide.
        let proxied = match edit {
            Edit::Claim(_) => self.is_wildcard_proxied(&listing, &names.host).await?,
            _ => listing.addresses.iter().any(is_proxied),
        };
        let (Edit::Claim(wanted) | Edit::Replace(wanted)) = edit else {
            // The next claim would not know that the name is to be hidden.
            if proxied && !self.is_wildcard_proxied(&listing, &names.host).await? {
                return Ok(());
            }
            let marks = listing
                .marks
                .iter()
                .filter(|record| text_of(record) == Some(&goal.mark));
            let deletes = Vec::from_iter(listing.addresses.iter().chain(marks).map(reference));
            return self.execute(&listing, json!({"deletes": deletes})).await;
        };
        let ttl = if proxied {
            AUTOMATIC_TTL
        } else {
            goal.publishing.ttl
        };
        let mut missing = wanted.clone();
        let mut deletes = Vec::new();
        let mut patches = Vec::new();
        for record in &listing.addresses {
            if address_of(record).is_some_and(|address| missing.remove(&address)) {
                // The batch fails if another publisher has deleted a record that it relies on.
                patches.push(json!({"id": record["id"], "ttl": ttl}));
            } else {
                deletes.push(reference(record));
            }
        }
        let mut posts = Vec::from_iter(missing.iter().map(|address| {
            let kind = if address.is_ipv4() { "A" } else { "AAAA" };
            json!({"type": kind, "name": plain(&names.host), "content": address, "ttl": ttl, "proxied": proxied})
        }));
        if let Edit::Claim(_) = edit {
            posts.push(text_record(&plain(&names.mark), &goal.mark));
        }
        self.execute(
            &listing,
            json!({"deletes": deletes, "patches": patches, "posts": posts}),
        )
        .await
    }

    /// Whether the nearest wildcard above a name is behind Cloudflare's proxy.
    async fn is_wildcard_proxied(
        &self,
        listing: &Listing,
        name: &Name,
    ) -> Result<bool, ProviderError> {
        let above = std::iter::successors(name.parent(), Name::parent).map(|parent| plain(&parent));
        let wildcards = above
            .filter(|parent| parent.contains('.'))
            .map(|parent| format!("*.{parent}"));
        for wildcard in Vec::from_iter(wildcards.filter(|wildcard| *wildcard != plain(name))) {
            let records = self
                .named(&listing.path, &self.for_records, &wildcard)
                .await?;
            if !records.is_empty() {
                return Ok(records.iter().any(is_proxied));
            }
        }
        Ok(false)
    }

    async fn execute(&self, listing: &Listing, batch: Value) -> Result<(), ProviderError> {
        let path = format!("{}/batch", listing.path);
        self.call(Method::POST, &path, &self.for_records, Some(batch))
            .await
            .map(drop)
    }
}
