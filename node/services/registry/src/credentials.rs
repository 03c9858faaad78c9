//! Credentials for registries, in the file format of `docker login` and `podman login`
//! (`config.json`, `auth.json`).
//!
//! Credential helpers (`credsStore`, `credHelpers`) are not supported: the credentials must be in
//! the file.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The contents of a credentials file.
#[derive(Default, Deserialize)]
pub(crate) struct Credentials {
    /// By registry.
    #[serde(default)]
    auths: BTreeMap<String, Entry>,
}

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// The credentials for one registry.
#[derive(Default, Deserialize)]
struct Entry {
    /// `user:password` in base64. Alternative to `username` and `password`.
    #[serde(default)]
    auth: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
}

impl Credentials {
    /// Parses `text`. An error never contains any of it.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let parsed: Result<Self, _> = serde_json::from_str(text);
        // The error's own text may quote the contents.
        let credentials = parsed.map_err(|error| {
            let (line, column) = (error.line(), error.column());
            format!("line {line}, column {column} is not in the format of `docker login`: {{\"auths\": {{\"HOST\": {{\"auth\": \"...\"}}}}}}")
        })?;
        for (registry, entry) in &credentials.auths {
            entry.auth().map_err(|why| format!("{registry}: {why}"))?;
        }
        Ok(credentials)
    }

    /// The credentials for `registry` (`host` or `host:port`).
    pub(crate) fn of(&self, registry: &str) -> Option<Login> {
        let mut entries = self.auths.iter();
        let found = entries.find(|(name, _)| host(name) == host(registry));
        let auth = found.map(|(_, entry)| entry.auth());
        // Unreadable entries were already refused by `parse`.
        auth.and_then(Result::ok)
    }
}

impl Login {
    fn new(user: &str, password: &str) -> Self {
        Login {
            user: user.to_owned(),
            password: password.to_owned(),
        }
    }
}

impl Entry {
    fn auth(&self) -> Result<Login, &'static str> {
        if !self.username.is_empty() {
            return Ok(Login::new(&self.username, &self.password));
        }
        if self.auth.is_empty() {
            return Err(
                "it has neither `auth` nor `username`: credential helpers are not supported",
            );
        }
        let bytes = BASE64_STANDARD.decode(self.auth.trim_end_matches('\0'));
        let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
        match text.as_deref().and_then(|text| text.split_once(':')) {
            Some((user, password)) => Ok(Login::new(user, password)),
            None => Err("`auth` is not user:password in base64"),
        }
    }
}

/// The host in the name of a registry, which may be a URL. Docker Hub has several names.
fn host(name: &str) -> &str {
    let name = name.split_once("://").map_or(name, |(_, rest)| rest);
    match name.split('/').next().unwrap_or_default() {
        "docker.io" | "registry-1.docker.io" => "index.docker.io",
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_gets_its_own_credentials_and_no_other() {
        let text = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "bWU6c2VjcmV0"},
            "ghcr.io": {"username": "you", "password": "a:b"}}, "credsStore": "x"}"#;
        let credentials = Credentials::parse(text).unwrap();
        let login = |registry| {
            let login = credentials.of(registry)?;
            Some(format!("{} {}", login.user, login.password))
        };
        assert_eq!(login("index.docker.io").unwrap(), "me secret");
        assert_eq!(login("docker.io").unwrap(), "me secret");
        assert_eq!(login("ghcr.io").unwrap(), "you a:b");
        assert_eq!(login("ghcr.io:444"), None);
    }

    #[test]
    fn errors_never_contain_the_credentials() {
        for (text, expected) in [
            ("secret", "line 1"),
            (r#"{"auths": {"a.b": {}}}"#, "a.b: it has neither"),
            (r#"{"auths": {"a.b": {"auth": "secret"}}}"#, "base64"),
            (r#"{"auths": "secret"}"#, "line 1"),
        ] {
            let error = Credentials::parse(text).err().unwrap();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
