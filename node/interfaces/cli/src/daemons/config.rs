//! `config`, and the settings of `server`: builds the configuration from flags, environment and
//! file, and reports all errors at once.

use crate::daemons::args::{Config as Verb, Server, Settings};
use crate::daemons::worker::{TOKEN_VARIABLE, read_token};
use crate::{CommandOutput, Context, Error, Exit, HostCommand, Output, table};
use base::config::keys::{Kind, variable};
use base::config::{
    Cluster, Config as BaseConfig, Finding, KEYS, Level, Loaded, Sources, TokenText, load,
};
use serde_json::{Value, json};

pub fn run(verb: Verb, context: &Context) -> Result<CommandOutput, Error> {
    match verb {
        Verb::Check(settings) => check(&settings, context),
        Verb::Show(settings) => Ok(settings_table(&loaded(&settings, context)?)),
        Verb::Keys => Ok(keys()),
    }
}

/// `server`: validates the configuration and hands it to the host.
pub async fn serve(server: &Server, context: &Context) -> Result<Exit, Error> {
    let settings = &server.settings;
    if server.validate {
        return context.print(Output::Table, &check(settings, context)?);
    }
    let mut config = loaded(settings, context)?.config;
    for warning in warnings(&config)? {
        context.note(&warning.to_string());
    }
    config.cluster.token = token(&config.cluster, context)?;
    config.cluster.token_file = None; // It has been read into `token`.
    context.host(HostCommand::Server(Box::new(config))).await
}

/// The valid configuration in `file`, or in the file that the environment names.
pub fn of_file(file: Option<String>, context: &Context) -> Result<BaseConfig, Error> {
    let settings = Settings {
        config: file,
        ..Settings::default()
    };
    let config = loaded(&settings, context)?.config;
    warnings(&config)?;
    Ok(config)
}

fn loaded(settings: &Settings, context: &Context) -> Result<Loaded, Error> {
    load(&sources(settings, context)?).map_err(|found| invalid_config(&found))
}

/// The findings of a configuration with which a manager starts; an error for any other.
fn warnings(config: &BaseConfig) -> Result<Vec<Finding>, Error> {
    let found = config.validate();
    if count(&found, Level::Error) > 0 {
        return Err(invalid_config(&found));
    }
    Ok(found)
}

fn count(found: &[Finding], level: Level) -> usize {
    let of_level = found.iter().filter(|finding| finding.level == level);
    of_level.count()
}

/// The join token: from the setting, the file or the environment. None if the node is a founding
/// member or was added by name.
fn token(cluster: &Cluster, context: &Context) -> Result<Option<TokenText>, Error> {
    if let Some(file) = &cluster.token_file {
        return Ok(Some(TokenText(read_token(file, context)?)));
    }
    let variable = context.variables.get(TOKEN_VARIABLE);
    let variable = variable.filter(|_| cluster.join).cloned().map(TokenText);
    Ok(cluster.token.clone().or(variable))
}

/// Collects the file, the environment variables and the flags of a configuration.
fn sources(settings: &Settings, context: &Context) -> Result<Sources, Error> {
    let named = settings
        .config
        .as_ref()
        .or_else(|| context.variables.get("SEAWORTHY_CONFIG"));
    let file = match named {
        None => None,
        Some(name) => {
            let text = String::from_utf8(context.read(name)?)
                .map_err(|_| Error::usage(format!("{name} is not UTF-8 text"), ""))?;
            Some((name.clone(), text))
        }
    };
    Ok(Sources {
        file,
        variables: context.variables.clone(),
        flags: flags(settings)?,
    })
}

/// The flags as (flag, key, value).
fn flags(settings: &Settings) -> Result<Vec<(String, String, String)>, Error> {
    let members = (!settings.member.is_empty()).then(|| settings.member.join(","));
    let join = settings.join.then(|| "true".to_owned());
    let named = [
        ("--name", "name", &settings.name),
        ("--data-dir", "data_dir", &settings.data_dir),
        ("--http", "listen.http", &settings.http),
        ("--peer", "listen.peer", &settings.peer),
        ("--kafka", "listen.kafka", &settings.kafka),
        ("--etcd", "listen.etcd", &settings.etcd),
        ("--zone", "cluster.zone", &settings.zone),
        ("--member", "cluster.members", &members),
        ("--join", "cluster.join", &join),
        ("--token", "cluster.token", &settings.token),
        ("--token-file", "cluster.token_file", &settings.token_file),
    ];
    let mut flags: Vec<(String, String, String)> = named
        .into_iter()
        .filter_map(|(flag, key, value)| Some((flag.into(), key.into(), value.clone()?)))
        .collect();
    for text in &settings.set {
        let Some((key, value)) = text.split_once('=') else {
            let message = format!("--set {text} has no value");
            return Err(Error::usage(message, "use --set KEY=VALUE"));
        };
        flags.push(("--set".into(), key.into(), value.into()));
    }
    Ok(flags)
}

/// One error for all findings of an invalid configuration.
fn invalid_config(found: &[Finding]) -> Error {
    let count = count(found, Level::Error);
    let indented = |finding: &Finding| format!("  {}", finding.to_string().replace('\n', "\n  "));
    let lines: Vec<String> = found.iter().map(indented).collect();
    let plural = if count == 1 { "error" } else { "errors" };
    Error::usage(
        format!(
            "invalid configuration: {count} {plural}\n{}",
            lines.join("\n")
        ),
        "correct it, then check it with `seaworthy config check`",
    )
}

fn check(settings: &Settings, context: &Context) -> Result<CommandOutput, Error> {
    let found = match load(&sources(settings, context)?) {
        Ok(loaded) => loaded.config.validate(),
        Err(found) => found,
    };
    let (errors, warnings) = (count(&found, Level::Error), count(&found, Level::Warning));
    let mut text: String = found.iter().map(|finding| format!("{finding}\n")).collect();
    text += &format!("{errors} errors, {warnings} warnings\n");
    if found.is_empty() {
        text = "the configuration is valid\n".to_owned();
    }
    let json = json!({ "errors": errors, "warnings": warnings, "findings": found });
    Ok(CommandOutput::of_check(json, text, errors == 0))
}

fn settings_table(loaded: &Loaded) -> CommandOutput {
    let rows = loaded.table();
    let json: serde_json::Map<String, Value> = rows
        .iter()
        .map(|(key, value, origin)| {
            let setting = json!({ "value": value, "from": origin.to_string() });
            ((*key).to_owned(), setting)
        })
        .collect();
    let rows = rows
        .into_iter()
        .map(|(key, value, origin)| vec![key.to_owned(), value, origin.to_string()]);
    CommandOutput::new(
        Value::Object(json),
        table::table(&["key", "value", "from"], rows),
    )
}

fn keys() -> CommandOutput {
    let rows = KEYS.iter().map(|key| {
        let kind = match key.kind {
            Kind::Text | Kind::Secret => "text".to_owned(),
            Kind::Number => "number".to_owned(),
            Kind::Flag => "true|false".to_owned(),
            Kind::Word(words) => words.join("|"),
            Kind::Members => "members".to_owned(),
        };
        let what = if key.required {
            format!("{} (required)", key.what)
        } else {
            key.what.to_owned()
        };
        vec![key.path.to_owned(), kind, variable(key.path), what]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    let json = rows
        .iter()
        .map(|row| json!({ "key": row[0], "kind": row[1], "variable": row[2], "what": row[3] }))
        .collect();
    let text = table::table(&["key", "type", "variable", "description"], rows);
    CommandOutput::new(json, text)
}
