//! `config`, and the settings of `server`: builds the configuration from flags, environment and
//! file, and reports all errors at once.

use crate::Error;
use crate::args::Output;
use crate::context::{CommandOutput, Context, HostCommand};
use crate::daemons::args::{Config as Verb, Server, Settings};
use crate::exit::Exit;
use crate::table;
use base::config::keys::{Kind, variable};
use base::config::{
    Cluster, Config as BaseConfig, Finding, KEYS, Level, Loaded, Sources, TokenText, load,
};
use serde_json::{Value, json};

pub async fn run(verb: Verb, output: Output, context: &Context) -> Result<Exit, Error> {
    match verb {
        Verb::Check(settings) => check(&settings, output, context),
        Verb::Show(settings) => show(&settings, output, context),
        Verb::Keys => keys(output, context),
    }
}

/// `server`: validates the configuration and hands it to the host.
pub async fn serve(server: &Server, context: &Context) -> Result<Exit, Error> {
    let settings = &server.settings;
    if server.validate {
        return check(settings, Output::Table, context);
    }
    let loaded = load(&sources(settings, context)?).map_err(|found| invalid_config(&found))?;
    let found = loaded.config.validate();
    if found.iter().any(|finding| finding.level == Level::Error) {
        return Err(invalid_config(&found));
    }
    for warning in &found {
        context.err(&format!("{warning}\n"));
    }
    let mut config = loaded.config;
    config.cluster.token = token(&config.cluster, context)?;
    config.cluster.token_file = None; // It has been read into `token`.
    context.host(HostCommand::Server(Box::new(config))).await
}

/// The valid configuration in `file`, or in the file that the environment names.
pub(crate) fn of_file(file: Option<String>, context: &Context) -> Result<BaseConfig, Error> {
    let settings = Settings {
        config: file,
        ..Settings::default()
    };
    let loaded = load(&sources(&settings, context)?).map_err(|found| invalid_config(&found))?;
    let found = loaded.config.validate();
    if found.iter().any(|finding| finding.level == Level::Error) {
        return Err(invalid_config(&found));
    }
    Ok(loaded.config)
}

/// The join token: from the setting, the file or the environment. None if the node is a founding
/// member or was added by name.
fn token(cluster: &Cluster, context: &Context) -> Result<Option<TokenText>, Error> {
    let configured = cluster.token.clone();
    if let Some(file) = &cluster.token_file {
        return Ok(Some(TokenText(crate::daemons::worker::read_token(
            file, context,
        )?)));
    }
    let around = context
        .variables
        .get(crate::daemons::worker::TOKEN_VARIABLE);
    Ok(configured.or_else(|| around.filter(|_| cluster.join).cloned().map(TokenText)))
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
    let count = found
        .iter()
        .filter(|finding| finding.level == Level::Error)
        .count();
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

fn check(settings: &Settings, output: Output, context: &Context) -> Result<Exit, Error> {
    let found = match load(&sources(settings, context)?) {
        Ok(loaded) => loaded.config.validate(),
        Err(found) => found,
    };
    let count = |level| {
        found
            .iter()
            .filter(|finding| finding.level == level)
            .count()
    };
    let (errors, warnings) = (count(Level::Error), count(Level::Warning));
    let mut text: String = found.iter().map(|finding| format!("{finding}\n")).collect();
    text += &format!("{errors} errors, {warnings} warnings\n");
    if found.is_empty() {
        text = "the configuration is valid\n".to_owned();
    }
    let json = json!({ "errors": errors, "warnings": warnings, "findings": found });
    context.print(output, &CommandOutput { json, text })?;
    Ok(if errors == 0 {
        Exit::Ok
    } else {
        Exit::CheckFailed
    })
}

fn show(settings: &Settings, output: Output, context: &Context) -> Result<Exit, Error> {
    let loaded = load(&sources(settings, context)?).map_err(|found| invalid_config(&found))?;
    context.print(output, &settings_table(&loaded))?;
    Ok(Exit::Ok)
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
    CommandOutput {
        json: Value::Object(json),
        text: table::table(&["key", "value", "from"], rows),
    }
}

fn keys(output: Output, context: &Context) -> Result<Exit, Error> {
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
    context.print(output, &CommandOutput { json, text })?;
    Ok(Exit::Ok)
}
