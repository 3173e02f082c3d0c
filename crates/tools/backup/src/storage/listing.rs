//! Removes objects from the listings of a bucket whose names `object_store` cannot represent, such as `a//b`. It would
//! fail the whole listing for one of them. No file of a backup has such a name.

use http::{Method, header};
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse};
use object_store::path::Path;

/// The XML of a provider's listing.
struct Dialect {
    /// The parameter of the query that requests a listing.
    parameter: &'static str,
    /// The tags around an object.
    object: [&'static str; 2],
    /// The tags around its name.
    name: [&'static str; 2],
}

/// S3 and Google, and Azure.
const DIALECTS: [Dialect; 2] = [
    Dialect {
        parameter: "list-type=2",
        object: ["<Contents>", "</Contents>"],
        name: ["<Key>", "</Key>"],
    },
    Dialect {
        parameter: "comp=list",
        object: ["<Blob>", "</Blob>"],
        name: ["<Name>", "</Name>"],
    },
];

/// Executes a request, and filters the response if it is a listing.
pub async fn execute(client: &HttpClient, request: HttpRequest) -> Result<HttpResponse, HttpError> {
    let query = request.uri().query().unwrap_or_default();
    let dialect = DIALECTS.iter().find(|dialect| {
        request.method() == Method::GET && query.split('&').any(|one| one == dialect.parameter)
    });
    let response = client.execute(request).await?;
    let Some(dialect) = dialect.filter(|_| response.status().is_success()) else {
        return Ok(response);
    };
    let (mut head, body) = response.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    let kept = dialect.filter(&String::from_utf8_lossy(&body.bytes().await?));
    Ok(HttpResponse::from_parts(head, kept.into()))
}

impl Dialect {
    /// Copies a listing without the objects that have invalid names. Names are escaped, so that they contain no tags.
    fn filter(&self, listing: &str) -> String {
        let [open, close] = self.object;
        let mut kept = String::with_capacity(listing.len());
        for part in listing.split_inclusive(close) {
            kept.push_str(match part.split_once(open) {
                Some((before, object)) if part.ends_with(close) && self.is_invalid(object) => {
                    before
                }
                _ => part,
            });
        }
        kept
    }

    fn is_invalid(&self, object: &str) -> bool {
        let [open, close] = self.name;
        let name = object
            .split_once(open)
            .and_then(|(_, rest)| rest.split_once(close));
        name.is_some_and(|(name, _)| {
            !quick_xml::escape::unescape(name).is_ok_and(|name| Path::parse(name).is_ok())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listings_drop_only_invalid_object_names() {
        for dialect in DIALECTS {
            let ([open, close], [before, after]) = (dialect.object, dialect.name);
            let listing = |names: &[&str]| {
                let object = |name| format!("{open}{before}{name}{after}<Size>1</Size>{close}");
                let objects: String = names.iter().map(object).collect();
                format!("<List><Name>//</Name>{objects}<Next>a//b</Next></List>")
            };
            let all = ["a//b", "a/1", "a/../b", "a/&#10;", "a&amp;b/", "a/&#0;"];
            assert_eq!(
                dialect.filter(&listing(&all)),
                listing(&["a/1", "a&amp;b/"])
            );
        }
    }
}
