//! The console's static files, which are embedded in the binary.

use axum::response::{IntoResponse, Response};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, StatusCode};

/// The page may load only the files below, and may contact only its own origin. The hash allows the import map in
/// `index.html`. Trusted Types make the browser reject any attempt to parse a string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self' 'sha256-0mPbklZdgN0zNF8PKGg8HozEneLIJyVu8KYs8i214jU='; \
    style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";

/// A static file.
pub(super) struct Asset {
    path: &'static str,
    content: &'static [u8],
}

macro_rules! assets {
    ($($file:literal),* $(,)?) => {
        &[
            Asset { path: "/", content: include_bytes!("assets/index.html") },
            // The protobuf descriptors of the admin API, from which the page encodes and decodes messages.
            Asset { path: "/console/admin.schema", content: include_bytes!(concat!(env!("OUT_DIR"), "/admin.schema")) },
            $(Asset { path: concat!("/console/", $file), content: include_bytes!(concat!("assets/", $file)) }),*
        ]
    };
}

const ASSETS: &[Asset] = assets![
    "app.js",
    "icon.svg",
    "lib/api.js",
    "lib/charts.js",
    "lib/diff.js",
    "lib/disks.js",
    "lib/failovers.js",
    "lib/findings.js",
    "lib/format.js",
    "lib/hooks.js",
    "lib/live.js",
    "lib/map.js",
    "lib/protobuf.js",
    "lib/queries.js",
    "lib/settings.js",
    "lib/table.js",
    "lib/ui.js",
    "pages/access.js",
    "pages/audit.js",
    "pages/cluster.js",
    "pages/deleted.js",
    "pages/groups.js",
    "pages/history.js",
    "pages/login.js",
    "pages/mirrors.js",
    "pages/node.js",
    "pages/operations.js",
    "pages/produce.js",
    "pages/records.js",
    "pages/schemas.js",
    "pages/topic.js",
    "pages/topics.js",
    "pages/transactions.js",
    "style.css",
    "theme.js",
    "vendor/htm-3.1.1.js",
    "vendor/htm.LICENSE",
    "vendor/preact-11.3.0.js",
    "vendor/preact-hooks-11.3.0.js",
    "vendor/preact.LICENSE",
];

impl Asset {
    pub fn find(path: &str) -> Option<&'static Self> {
        ASSETS.iter().find(|asset| asset.path == path)
    }

    /// Returns the file, or 304 if the browser has it. The browser always revalidates, so it notices an upgrade.
    pub fn respond(&self, request: &HeaderMap) -> Response {
        let tag = format!("\"{:08x}\"", crc32c::crc32c(self.content));
        let is_cached = request.get(IF_NONE_MATCH).is_some_and(|cached| *cached == tag);
        let (status, content) =
            if is_cached { (StatusCode::NOT_MODIFIED, &[][..]) } else { (StatusCode::OK, self.content) };
        let headers = [
            (CONTENT_TYPE, self.content_type()),
            (ETAG, &tag),
            (CACHE_CONTROL, "no-cache"),
            (CONTENT_SECURITY_POLICY, POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "same-origin"),
        ];
        (status, headers, content).into_response()
    }

    fn content_type(&self) -> &'static str {
        match self.path.rsplit('.').next() {
            Some("/") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            Some("schema") => "application/octet-stream",
            _ => "text/plain; charset=utf-8",
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::{SHA256, digest};
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn all_assets_together_are_under_300_kb() {
        let bytes: usize = ASSETS.iter().map(|asset| asset.content.len()).sum();
        assert!(bytes < 300_000, "the assets have {bytes} bytes");
    }

    #[test]
    fn policy_allows_the_import_map() {
        let page = str::from_utf8(Asset::find("/").unwrap().content).unwrap();
        let map = page.split_once("\"importmap\">").unwrap().1.split_once("</script>").unwrap().0;
        let source = format!("'sha256-{}'", STANDARD.encode(digest(&SHA256, map.as_bytes())));
        assert!(POLICY.contains(&source), "the policy should contain {source}");
    }
}
