//! `context`: names for clusters, with their endpoints and credentials, as `kubectl` has them. Also
//! selects the cluster of every other command.
//!
//! The contexts are in one file, which only the user can read because it has API keys.

use crate::access::args::Contexts as Verb;
use crate::access::discovery::Cache;
use crate::args::{ENDPOINTS, Global, to_millis};
use crate::{CommandOutput, Context, Error, table};
use api_types::Call;
use api_types::access::ApiKeyRequest;
use api_types::cluster::Discovery;
use api_types::operations::{CreateApiKey, ShowCluster};
use api_types::params::LINEARIZABLE;
use base::config::TokenText;
use client::remote::{Remote, address};
use identity::Grants;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The file with the contexts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contexts {
    /// The context of commands that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    clusters: BTreeMap<String, Cluster>,
}

/// Where a cluster is, and how a caller proves who it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cluster {
    pub(crate) endpoints: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) api_key: Option<TokenText>,
    /// Path of a file from `api-key certificate`. It is used if there is no API key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) certificate: Option<String>,
    /// Fingerprint of the cluster's certificate authority; TLS is used with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authority: Option<String>,
}

impl Cluster {
    /// Fills in the CA and the credentials of an `earlier` context, unless this is another CA.
    fn inherit(&mut self, earlier: Cluster) {
        if self.authority.is_some() && self.authority != earlier.authority {
            return;
        }
        self.authority = earlier.authority;
        if self.api_key.is_none() && self.certificate.is_none() {
            (self.api_key, self.certificate) = (earlier.api_key, earlier.certificate);
        }
    }

    /// The CA turns TLS on, whatever the scheme. Without one, `https://` must not mean plaintext.
    fn resolve_https(&mut self) -> Result<(), Error> {
        for url in &mut self.endpoints {
            let Some(rest) = url.trim().strip_prefix("https://") else {
                continue;
            };
            if self.authority.is_none() && self.certificate.is_none() {
                return Err(Error::usage(
                    format!("cannot verify {url} without the cluster's CA"),
                    "set SEAWORTHY_AUTHORITY to the fingerprint from `seaworthy cluster auth`",
                ));
            }
            *url = rest.to_owned();
        }
        Ok(())
    }
}

/// The cluster of a command: of `--context`, of the endpoints in flags or variables, or of the
/// current context. The credentials of a context are never sent to other endpoints, and those in
/// variables never to the cluster of `--context`.
pub(crate) fn select(global: &Global, context: &Context) -> Result<Cluster, Error> {
    Ok(select_with_cache(global, context)?.0)
}

/// As [`select`]. A context also has a cache, whose CA replaces the saved one.
pub(crate) fn select_with_cache(
    global: &Global,
    context: &Context,
) -> Result<(Cluster, Option<Cache>), Error> {
    let (mut cluster, cache) = configured(global, context)?;
    cluster.resolve_https()?;
    Ok((cluster, cache))
}

fn configured(global: &Global, context: &Context) -> Result<(Cluster, Option<Cache>), Error> {
    let variable = |name: &str| variable(context, name);
    let api_key = variable("SEAWORTHY_API_KEY").map(|key| TokenText(key.to_owned()));
    // A context is also used in other directories.
    let absolute = |path: &str| {
        std::path::absolute(path)
            .map_or_else(|_| path.to_owned(), |path| path.display().to_string())
    };
    let certificate = variable("SEAWORTHY_CERTIFICATE").map(absolute);
    let given = Cluster {
        endpoints: if global.endpoints.is_empty() {
            split(variable("SEAWORTHY_ENDPOINTS").unwrap_or_default())
        } else {
            global.endpoints.clone()
        },
        api_key,
        certificate,
        authority: variable("SEAWORTHY_AUTHORITY").map(str::to_owned),
    };
    if global.context.is_none() && !given.endpoints.is_empty() {
        return Ok((given, None));
    }
    if global.context.is_some() && !global.endpoints.is_empty() {
        let message = "--context and --endpoints both select a cluster";
        return Err(Error::usage(message, "use only one of them"));
    }
    let contexts = load(context)?;
    let Some(name) = global.context.as_ref().or(contexts.current.as_ref()) else {
        let endpoints = split(ENDPOINTS);
        return Ok((Cluster { endpoints, ..given }, None));
    };
    let mut named = contexts.find(name)?.clone();
    let cache = Cache::of(&named, context);
    // Only a CA that was learned over TLS can be trusted.
    if let Some(cache) = cache.as_ref().filter(|_| named.authority.is_some()) {
        named.authority = cache.load(context).authority.or(named.authority);
    }
    if global.context.is_some() {
        return Ok((named, cache));
    }
    let cluster = Cluster {
        endpoints: named.endpoints,
        api_key: given
            .api_key
            .or(named.api_key.filter(|_| given.certificate.is_none())),
        certificate: given.certificate.or(named.certificate),
        authority: given.authority.or(named.authority),
    };
    Ok((cluster, cache))
}

pub(crate) async fn run(
    verb: Verb,
    global: &Global,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let mut contexts = load(context)?;
    let text = match verb {
        Verb::Set { name } => {
            let (mut cluster, mut copied) = configured(global, context)?;
            let has_endpoints =
                !global.endpoints.is_empty() || variable(context, "SEAWORTHY_ENDPOINTS").is_some();
            if has_endpoints
                && global.context.is_none()
                && let Some(mut earlier) = contexts.clusters.remove(&name)
            {
                let cache = Cache::of(&earlier, context);
                add_learned(&mut earlier, context);
                // Only the same CA shows that the learned managers belong to this cluster.
                copied =
                    cache.filter(|_| earlier.authority.is_some() && cluster.authority.is_none());
                cluster.inherit(earlier);
            }
            cluster.resolve_https()?;
            if let Some(cache) = Cache::of(&cluster, context) {
                // A restore may have brought back an older CA than the learned one.
                let mut known = copied.map(|cache| cache.load(context)).unwrap_or_default();
                known.authority = None;
                cache.store(&known, context).await?;
            }
            contexts.insert(name, cluster)
        }
        Verb::Export {
            user,
            mut grants,
            ttl,
        } => {
            if grants.is_empty() {
                grants = Grants::all().iter().map(ToString::to_string).collect();
            }
            let request = ApiKeyRequest {
                user,
                grants,
                ttl_ms: ttl.map(to_millis),
                member: None,
            };
            let remote = crate::connect::connect(global, context)?;
            return export(&request, &remote).await;
        }
        Verb::Import { name, file } => {
            let cluster: Cluster = serde_json::from_slice(&context.read(&file)?).map_err(|_| {
                let hint = "use the output of `seaworthy context export USER`";
                Error::usage("the input is not a context", hint)
            })?;
            if let Some(cache) = Cache::of(&cluster, context) {
                cache.store(&Discovery::default(), context).await?;
            }
            contexts.insert(name, cluster)
        }
        Verb::Use { name } => {
            contexts.find(&name)?;
            let text = format!("context {name} selected\n");
            contexts.current = Some(name);
            text
        }
        Verb::Rm { name } => {
            contexts.find(&name)?;
            contexts.clusters.remove(&name);
            contexts.current = contexts.current.filter(|current| *current != name);
            format!("context {name} removed\n")
        }
        Verb::Ls => {
            for cluster in contexts.clusters.values_mut() {
                add_learned(cluster, context);
            }
            return Ok(contexts.list());
        }
    };
    save(&contexts, context).await?;
    let json = json!({ "current": contexts.current });
    Ok(CommandOutput::new(json, text))
}

/// A context with a new API key. The key belongs to no machine, so it outlives them all.
async fn export(request: &ApiKeyRequest, remote: &Remote) -> Result<CommandOutput, Error> {
    let call = Call::<ShowCluster>::new().with(&LINEARIZABLE, true);
    let members = remote.call(call).await?.0.members;
    let (created, _) = remote
        .call(Call::<CreateApiKey>::new().body(request))
        .await?;
    let cluster = Cluster {
        endpoints: members.into_iter().map(|member| member.http).collect(),
        api_key: Some(TokenText(created.key)),
        certificate: None,
        authority: created.authority,
    };
    let json = json!(cluster);
    let text = format!("{json}\n");
    Ok(CommandOutput::new(json, text))
}

/// Updates the context of the machine `name`, if it exists, without selecting it.
pub async fn update(
    name: &str,
    endpoints: Vec<String>,
    authority: &str,
    drops_key: bool,
    context: &Context,
) -> Result<(), Error> {
    let mut contexts = load(context)?;
    let Some(cluster) = contexts.clusters.get_mut(name) else {
        return Ok(());
    };
    let before = cluster.clone();
    cluster.endpoints = endpoints;
    cluster.authority = Some(authority.to_owned());
    if drops_key {
        cluster.api_key = None;
    }
    if *cluster == before {
        return Ok(());
    }
    save(&contexts, context).await
}

fn add_learned(cluster: &mut Cluster, context: &Context) {
    let Some(mut learned) = Cache::of(cluster, context).map(|cache| cache.load(context)) else {
        return;
    };
    let saved = Vec::from_iter(cluster.endpoints.iter().flat_map(|url| address(url)));
    learned.endpoints.retain(|member| !saved.contains(member));
    cluster.endpoints.extend(learned.endpoints);
    if let (Some(saved), Some(learned)) = (&mut cluster.authority, learned.authority) {
        *saved = learned;
    }
}

impl Contexts {
    /// Adds and selects a context. Returns the line for the user.
    fn insert(&mut self, name: String, cluster: Cluster) -> String {
        let text = format!("context {name} saved and selected\n");
        self.clusters.insert(name.clone(), cluster);
        self.current = Some(name);
        text
    }

    fn find(&self, name: &str) -> Result<&Cluster, Error> {
        self.clusters.get(name).ok_or_else(|| {
            let message = format!("context {name} not found");
            Error::usage(message, "list them with `seaworthy context ls`")
        })
    }

    /// All contexts, without their API keys.
    fn list(&self) -> CommandOutput {
        let is_current = |name: &String| self.current.as_ref() == Some(name);
        let rows = self.clusters.iter().map(|(name, cluster)| {
            let mark = if is_current(name) { "*" } else { "" };
            let tls = if cluster.authority.is_some() || cluster.certificate.is_some() {
                "yes"
            } else {
                "no"
            };
            let endpoints = cluster.endpoints.join(",");
            vec![mark.to_owned(), name.clone(), endpoints, tls.to_owned()]
        });
        let text = table::table(&["current", "name", "endpoints", "tls"], rows);
        let clusters = self.clusters.iter().map(|(name, cluster)| {
            json!({
                "name": name,
                "current": is_current(name),
                "endpoints": cluster.endpoints,
                "authority": cluster.authority,
                "certificate": cluster.certificate,
            })
        });
        let json = json!({ "contexts": clusters.collect::<Vec<_>>() });
        CommandOutput::new(json, text)
    }
}

/// A variable that is set and not empty.
pub(crate) fn variable<'a>(context: &'a Context, name: &str) -> Option<&'a str> {
    let text = context.variables.get(name)?.trim();
    (!text.is_empty()).then_some(text)
}

fn split(urls: &str) -> Vec<String> {
    let urls = urls.split(',').filter(|url| !url.is_empty());
    urls.map(str::to_owned).collect()
}

/// Where the contexts are; none without a home directory.
fn path(context: &Context) -> Option<String> {
    let directory = match variable(context, "XDG_CONFIG_HOME") {
        Some(directory) => directory.to_owned(),
        None => format!("{}/.config", variable(context, "HOME")?),
    };
    Some(format!("{directory}/seaworthy/contexts.toml"))
}

fn load(context: &Context) -> Result<Contexts, Error> {
    let Some(path) = path(context) else {
        return Ok(Contexts::default());
    };
    let Some(bytes) = context.read_if_exists(&path)? else {
        return Ok(Contexts::default());
    };
    // The whole error would show a line of the file, perhaps the one with an API key.
    toml::from_slice(&bytes).map_err(|error| {
        let message = format!("cannot read {path}: {}", error.message());
        Error::local(message, "correct the file, or remove it")
    })
}

async fn save(contexts: &Contexts, context: &Context) -> Result<(), Error> {
    let path = path(context);
    let path = path.ok_or_else(|| Error::local("cannot find the home directory", "set HOME"))?;
    let text = toml::to_string(contexts)
        .map_err(|error| Error::local(format!("cannot write {path}: {error}"), ""))?;
    context.save_private(path, text).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_inherited_only_under_the_same_ca() {
        let with_ca = |authority: Option<&str>| Cluster {
            authority: authority.map(str::to_owned),
            ..Cluster::default()
        };
        let mut earlier = with_ca(Some("a"));
        earlier.api_key = Some(TokenText("swk-1-2".to_owned()));
        for (authority, keeps_key) in [(None, true), (Some("a"), true), (Some("b"), false)] {
            let mut cluster = with_ca(authority);
            cluster.inherit(earlier.clone());
            assert_eq!(cluster.api_key.is_some(), keeps_key);
            assert_eq!(cluster.authority.as_deref(), authority.or(Some("a")));
        }
    }

    #[test]
    fn https_never_falls_back_to_plaintext() {
        let mut cluster = Cluster {
            endpoints: vec!["https://a:1".to_owned()],
            ..Cluster::default()
        };
        assert!(cluster.resolve_https().is_err());
        cluster.authority = Some("a".to_owned());
        cluster.resolve_https().unwrap();
        assert_eq!(cluster.endpoints, ["a:1"]);
    }

    #[test]
    fn file_has_one_table_per_cluster() {
        let cluster = Cluster {
            endpoints: vec!["http://a:1".to_owned()],
            api_key: Some(TokenText("swk-1-2".to_owned())),
            certificate: Some("/certificates/ann.pem".to_owned()),
            authority: None,
        };
        let contexts = Contexts {
            current: Some("prod".to_owned()),
            clusters: [("prod".to_owned(), cluster)].into(),
        };
        let text = toml::to_string(&contexts).unwrap();
        assert!(text.contains("[clusters.prod]"), "{text}");
        assert_eq!(toml::from_str::<Contexts>(&text).unwrap(), contexts);
        let shown = contexts.list();
        assert!(!format!("{}{}", shown.text, shown.json).contains("swk-"));
    }
}
