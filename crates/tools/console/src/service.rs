//! Answers the requests of the page.

use std::convert::Infallible;

use bytes::Bytes;
use ferrite_client::{Client, Status};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::{HeaderMap, Method, Request, StatusCode};
use serde_json::{Value, json};

use crate::Options;
use crate::access::{Access, Admission};
use crate::api::{self, Response};
use crate::members::{MEMBER_TIMEOUT, Members};
use crate::{findings, kubernetes, load, page, usage, waits};

/// Maximum size of a request in bytes. It is large enough for etcd's largest request in base64.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Headers of all responses. Scripts and styles are loaded only from this server, and no other site may embed the page.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // The path is secret, so other sites must not receive it in the `Referer` header.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// The state that all connections share.
#[derive(Debug)]
pub struct Service {
    pub access: Access,
    pub client: Client,
    pub members: Members,
    pub options: Options,
}

impl Service {
    /// Answers a request.
    pub async fn respond(&self, request: Request<Incoming>) -> Result<Response, Infallible> {
        let (parts, body) = request.into_parts();
        let mut response = match self.access.admit(&parts.method, &parts.uri, &parts.headers) {
            Err(refusal) => text(StatusCode::FORBIDDEN, refusal.text()),
            Ok(Admission::Enter(path)) => redirect(&path),
            Ok(Admission::Path(path)) => {
                self.serve(
                    &parts.method,
                    path,
                    parts.uri.query().unwrap_or_default(),
                    body,
                )
                .await
            }
        };
        set_headers(response.headers_mut());
        Ok(response)
    }

    async fn serve(&self, method: &Method, path: &str, query: &str, body: Incoming) -> Response {
        if method == Method::GET {
            if path == "session" {
                return api::json_body(self.session().to_string().into_bytes());
            }
            if let Some(id) = path
                .strip_prefix("members/")
                .and_then(|p| p.strip_suffix("/metrics"))
            {
                return self.metrics(id, query).await;
            }
            return match page::file(path) {
                Some(file) => {
                    let mut response = text(StatusCode::OK, file.text);
                    let kind = HeaderValue::from_static(file.content_type);
                    response.headers_mut().insert(CONTENT_TYPE, kind);
                    response
                }
                None => text(StatusCode::NOT_FOUND, "There is no such file.\n"),
            };
        }
        if method != Method::POST {
            return text(
                StatusCode::METHOD_NOT_ALLOWED,
                "Only GET and POST are served.\n",
            );
        }
        let response = match path.strip_prefix("console/") {
            Some(name) => self.compute(name, body).await,
            None => self.call(path, body).await,
        };
        response.unwrap_or_else(|status| api::failure(&status))
    }

    /// Answers a request for which etcd's JSON API has no method (`console/…`).
    async fn compute(&self, name: &str, body: Incoming) -> Result<Response, Status> {
        let request: Value = serde_json::from_slice(&read(body).await?)
            .map_err(|e| Status::invalid_argument(format!("the request is not JSON: {e}")))?;
        let response = match name {
            "findings" => findings::answer(&self.members, &self.options).await?,
            "kubernetes/object" => kubernetes::object(&request)?,
            "kubernetes/titles" => kubernetes::titles(&request)?,
            "load" => load::answer(&self.members, &request).await?,
            "usage" => usage::answer(&self.client, &self.members, &request).await?,
            "waits" => waits::answer(&self.members, &self.options, &request).await?,
            _ => return Err(Status::not_found("the console has no such method")),
        };
        Ok(api::json_body(response.to_string().into_bytes()))
    }

    /// Forwards a call to the cluster (`v3/…`) or to one member (`members/<ID>/v3/…`).
    async fn call(&self, path: &str, body: Incoming) -> Result<Response, Status> {
        let (member, path) = match path
            .strip_prefix("members/")
            .and_then(|p| p.split_once('/'))
        {
            Some((id, path)) => (Some(id), path),
            None => (None, path),
        };
        let path = path.strip_prefix("v3/").unwrap_or_default();
        let route = api::route(path, self.options.write)?;
        let json = read(body).await?;
        let Some(id) = member else {
            return Ok(api::call(&self.client, route, &json, None).await);
        };
        let member = self.members.find(id).await?;
        Ok(api::call(&member.client, route, &json, Some(MEMBER_TIMEOUT)).await)
    }

    async fn metrics(&self, id: &str, query: &str) -> Response {
        let names: Vec<&str> = query
            .strip_prefix("names=")
            .unwrap_or_default()
            .split(',')
            .collect();
        let page = async {
            let member = self.members.find(id).await?;
            member
                .metrics(&names, self.options.http_tls.as_deref())
                .await
        };
        match page.await {
            Ok(page) => text(StatusCode::OK, page),
            Err(status) => api::failure(&status),
        }
    }

    /// Returns the settings of this process that the page needs.
    fn session(&self) -> Value {
        json!({
            "endpoints": self.options.endpoints,
            "user": self.options.user,
            "write": self.options.write,
            "version": env!("CARGO_PKG_VERSION"),
        })
    }
}

async fn read(body: Incoming) -> Result<Bytes, Status> {
    match Limited::new(body, REQUEST_BYTES_MAX).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(e) => Err(Status::invalid_argument(format!(
            "cannot read the request: {e}"
        ))),
    }
}

fn set_headers(headers: &mut HeaderMap) {
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(text.into()).boxed_unsync());
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

fn redirect(path: &str) -> Response {
    let mut response = text(StatusCode::SEE_OTHER, "");
    if let Ok(path) = HeaderValue::from_bytes(path.as_bytes()) {
        response.headers_mut().insert(LOCATION, path);
    }
    response
}
