//! The web page that managers serve: its files and their headers.
//!
//! The page is plain HTML, CSS and JavaScript without a build step. It has no data of its own:
//! everything that it shows or does goes through the HTTP API, with the permissions of its user. So
//! its files are public. `assets/app.js` is the best place to begin reading.
//!
//! This crate does not serve requests; `api` does.

/// A file of the page.
#[derive(Debug)]
pub struct Asset {
    /// Path of its URL.
    pub path: &'static str,
    pub content_type: &'static str,
    pub body: &'static [u8],
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// Headers of every file.
///
/// The page shows names and messages that other people chose. It escapes them; the policy is the
/// second barrier. It permits only scripts, styles and requests of the manager itself, and
/// `require-trusted-types-for` refuses text that is used as HTML.
pub const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    // After an upgrade, a browser must not combine old and new modules.
    ("cache-control", "no-store"),
];

macro_rules! assets {
    ($($path:literal: $content_type:ident = $file:literal;)*) => {
        /// All files of the page.
        pub static ASSETS: &[Asset] = &[$(Asset {
            path: $path,
            content_type: $content_type,
            body: include_bytes!(concat!("../assets/", $file)),
        },)*];
    };
}

assets! {
    "/": HTML = "index.html";
    "/web/style.css": CSS = "style.css";
    "/web/icon.svg": SVG = "icon.svg";
    "/web/app.js": JAVASCRIPT = "app.js";
    "/web/charts.js": JAVASCRIPT = "charts.js";
    "/web/console.js": JAVASCRIPT = "console.js";
    "/web/logs.js": JAVASCRIPT = "logs.js";
    "/web/ui.js": JAVASCRIPT = "ui.js";
    "/web/client.js": JAVASCRIPT = "client.js";
    "/web/cluster.js": JAVASCRIPT = "cluster.js";
    "/web/words.js": JAVASCRIPT = "words.js";
    "/web/parts.js": JAVASCRIPT = "parts.js";
    "/web/overview.js": JAVASCRIPT = "overview.js";
    "/web/services.js": JAVASCRIPT = "services.js";
    "/web/releases.js": JAVASCRIPT = "releases.js";
    "/web/restore.js": JAVASCRIPT = "restore.js";
    "/web/timeline.js": JAVASCRIPT = "timeline.js";
    "/web/stacks.js": JAVASCRIPT = "stacks.js";
    "/web/tasks.js": JAVASCRIPT = "tasks.js";
    "/web/nodes.js": JAVASCRIPT = "nodes.js";
    "/web/topics.js": JAVASCRIPT = "topics.js";
    "/web/traffic.js": JAVASCRIPT = "traffic.js";
    "/web/alerts.js": JAVASCRIPT = "alerts.js";
    "/web/alerts.md": TEXT = "../../../../docs/operate/handbook/alerts.md";
    "/web/events.js": JAVASCRIPT = "events.js";
    "/web/what-if.js": JAVASCRIPT = "what-if.js";
    "/web/actions.js": JAVASCRIPT = "actions.js";
    "/web/vendor/preact.js": JAVASCRIPT = "vendor/preact.js";
    "/web/vendor/hooks.js": JAVASCRIPT = "vendor/hooks.js";
    "/web/vendor/htm.js": JAVASCRIPT = "vendor/htm.js";
    "/web/vendor/xterm.js": JAVASCRIPT = "vendor/xterm.js";
}

/// The file at the path of a URL.
pub fn find(path: &str) -> Option<&'static Asset> {
    ASSETS.iter().find(|asset| asset.path == path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Maximum bytes of the whole page: it must appear at once, also over a slow connection.
    const BYTES_MAX: usize = 300_000;

    fn text(asset: &Asset) -> &'static str {
        std::str::from_utf8(asset.body).unwrap()
    }

    #[test]
    fn page_is_small() {
        // The terminal emulator is loaded only when a console opens.
        let eager = ASSETS
            .iter()
            .filter(|asset| !asset.path.ends_with("/xterm.js"));
        let bytes: usize = eager.map(|asset| asset.body.len()).sum();
        assert!(bytes < BYTES_MAX, "{bytes} bytes");
    }

    #[test]
    fn every_named_file_exists() {
        for asset in ASSETS {
            let folder = asset.path.rsplit_once('/').unwrap().0;
            let imports = text(asset).split("from").skip(1);
            let names = imports.filter_map(|rest| rest.trim_start().strip_prefix("\"./"));
            for name in names.map(|rest| rest.split('"').next().unwrap()) {
                let path = format!("{folder}/{name}");
                assert!(find(&path).is_some(), "{} imports {path}", asset.path);
            }
        }
        let page = text(find("/").unwrap());
        for name in page.split("=\"/").skip(1) {
            let path = format!("/{}", name.split('"').next().unwrap());
            assert!(find(&path).is_some(), "the page names {path}");
        }
    }

    /// The policy in [`HEADERS`] would refuse them, so the page would not work.
    #[test]
    fn page_has_no_inline_scripts_or_styles() {
        let page = text(find("/").unwrap());
        for forbidden in ["<style", "style=", "<script>", "onclick", "https:", "http:"] {
            assert!(!page.contains(forbidden), "{forbidden}");
        }
    }
}
