//! Parses image references, with the grammar of Docker's `distribution/reference`.

use regex_lite::Regex;

const DOCKER_HUB: &str = "docker.io";
const REPOSITORY_LEN_MAX: usize = 255;
/// A part of a host name.
const LABEL: &str = "[a-zA-Z0-9]+(-+[a-zA-Z0-9]+)*";
/// A part of a repository's path.
const PART: &str = "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*";
const TAG: &str = r"\w[\w.-]{0,127}";
const DIGEST: &str = "sha256:[a-fA-F0-9]{64}|sha384:[a-fA-F0-9]{96}|sha512:[a-fA-F0-9]{128}";

#[derive(Debug)]
pub(crate) struct Reference {
    /// `HOST[:PORT]`.
    pub(crate) registry: String,
    pub(crate) repository: String,
    tag: Option<String>,
    pub(crate) digest: Option<String>,
}

impl Reference {
    /// The server of its registry.
    pub(crate) fn host(&self) -> &str {
        match self.registry.as_str() {
            DOCKER_HUB => "index.docker.io",
            host => host,
        }
    }

    /// The digest, or else the tag.
    pub(crate) fn version(&self) -> &str {
        let version = self.digest.as_deref().or(self.tag.as_deref());
        version.unwrap_or("latest")
    }
}

/// Adds Docker's defaults: `redis` is `docker.io/library/redis:latest`.
pub(crate) fn parse(image: &str) -> Option<Reference> {
    let name = format!(r"({LABEL}(\.{LABEL})*(:\d+)?/)?{PART}(/{PART})*");
    let pattern = format!("^(?<name>{name})(:(?<tag>{TAG}))?(@(?<digest>{DIGEST}))?$");
    let grammar = Regex::new(&pattern).expect("the pattern is constant");
    let found = grammar.captures(image)?;
    let text = |group: &str| found.name(group).map(|part| part.as_str().to_owned());
    let (registry, repository) = split_name(&found["name"]);
    if repository.len() > REPOSITORY_LEN_MAX {
        return None;
    }
    Some(Reference {
        registry,
        repository,
        tag: text("tag"),
        digest: text("digest"),
    })
}

/// The registry and the repository.
fn split_name(name: &str) -> (String, String) {
    let (registry, path) = match name.split_once('/') {
        Some(("index.docker.io", path)) => (DOCKER_HUB, path),
        Some((host, path)) if host == "localhost" || host.contains(['.', ':']) => (host, path),
        _ => (DOCKER_HUB, name),
    };
    let is_official = registry == DOCKER_HUB && !path.contains('/');
    let prefix = if is_official { "library/" } else { "" };
    (registry.to_owned(), format!("{prefix}{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_get_the_defaults_of_docker() {
        let digest = format!("sha256:{}", "0f".repeat(32));
        for (image, expected) in [
            ("a", "index.docker.io library/a latest"),
            ("a.b:V1.0_-x", "index.docker.io library/a.b V1.0_-x"),
            ("docker.io/a__b/c--d", "index.docker.io a__b/c--d latest"),
            ("index.docker.io/a", "index.docker.io library/a latest"),
            ("localhost/a", "localhost a latest"),
            ("A--b.lan:5000/a/b:1", "A--b.lan:5000 a/b 1"),
            (&format!("a:1/b:2@{digest}"), &format!("a:1 b {digest}")),
        ] {
            let found = parse(image).unwrap();
            let parts = [found.host(), &found.repository, found.version()];
            assert_eq!(parts.join(" "), expected);
        }
    }

    #[test]
    fn a_reference_cannot_change_the_url() {
        let long = "a".repeat(256);
        let hex = "0f".repeat(32);
        let images = format!(
            " -a.b/c me@a.b/c a___b A a/../b a/ a?b {long} a: a:.1 a:{long} a@sha512:{hex} a@md5:{hex}"
        );
        for image in images.split(' ') {
            assert!(parse(image).is_none(), "{image}");
        }
    }
}
