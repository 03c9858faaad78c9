//! Parses image references.
//!
//! The parser of `oci-client` allows 128 Unicode letters in a tag. Compiling that pattern takes
//! about 15 MiB, which a worker never gets back. The OCI specification allows only ASCII.

use oci_client::Reference;
use regex_lite::Regex;

const DOCKER_HUB: &str = "docker.io";
const REPOSITORY_LEN_MAX: usize = 255;
/// A part of a host name.
const LABEL: &str = "[a-zA-Z0-9]+(-+[a-zA-Z0-9]+)*";
/// A part of a repository's path.
const PART: &str = "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*";
const TAG: &str = r"\w[\w.-]{0,127}";
const DIGEST: &str = "sha256:[a-fA-F0-9]{64}|sha384:[a-fA-F0-9]{96}|sha512:[a-fA-F0-9]{128}";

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
    Some(match (text("tag"), text("digest")) {
        (Some(tag), Some(digest)) => {
            Reference::with_tag_and_digest(registry, repository, tag, digest)
        }
        (None, Some(digest)) => Reference::with_digest(registry, repository, digest),
        (Some(tag), None) => Reference::with_tag(registry, repository, tag),
        (None, None) => Reference::with_tag(registry, repository, "latest".to_owned()),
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
    fn references_mean_the_same_as_to_the_library() {
        let hosts = " docker.io/ index.docker.io/ localhost/ A--b.lan:5000/ a:1/ -a.b/ me@a.b/";
        let (long, hex) = ("a".repeat(250), "0f".repeat(32));
        let paths = format!(
            " a a/b a.b a__b/c--d a___b A a/../b a/ a?b {long} a:V1.0_-x a: a:.1 a:{long} \
             a@sha256:{hex} a:1@sha512:{hex}{hex} a@sha512:{hex} a@md5:{hex}"
        );
        for host in hosts.split(' ') {
            for path in paths.split(' ') {
                let image = format!("{host}{path}");
                assert_eq!(parse(&image), image.parse::<Reference>().ok(), "{image}");
            }
        }
    }
}
