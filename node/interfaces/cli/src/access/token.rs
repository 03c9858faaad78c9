//! `cluster token`: creates, lists and revokes join tokens for workers and managers.

use crate::access::args::Token;
use crate::args::to_millis;
use crate::{CommandOutput, Context, Error, Exit, Output, table};
use access::TokenRole;
use api_types::Call;
use api_types::operations::{CreateToken, ListTokens, RevokeToken};
use api_types::params::TOKEN;
use api_types::tokens::TokenRequest;
use client::remote::Remote;
use serde_json::Value;

/// Default time to live of a token, milliseconds: 24 hours.
const TTL_MS: u64 = 24 * 3_600_000;

/// Runs a subcommand of `cluster token`; without one, creates a token for workers.
pub(crate) async fn run(
    verb: Option<Token>,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let (role, ttl_ms) = match verb {
        None => (TokenRole::Worker, TTL_MS),
        Some(Token::Create { role, ttl }) => (role, to_millis(ttl)),
        Some(Token::Ls) => return context.print(output, &list(remote, context).await?),
        Some(Token::Rm { ids }) => {
            for id in ids {
                let json = remote
                    .send(Call::<RevokeToken>::new().with(&TOKEN, id))
                    .await?;
                let text =
                    format!("token {id} revoked; nodes that joined with it are not affected\n");
                context.print(output, &CommandOutput::new(json, text))?;
            }
            return Ok(Exit::Ok);
        }
    };
    let (token, advice) = create(role, ttl_ms, remote).await?;
    let exit = context.print(output, &token)?;
    if output == Output::Table {
        context.err(&advice); // A script gets only the token.
    }
    Ok(exit)
}

/// Returns the token, and how to use it.
async fn create(
    role: TokenRole,
    ttl_ms: u64,
    remote: &Remote,
) -> Result<(CommandOutput, String), Error> {
    let ttl_ms = Some(ttl_ms);
    let call = Call::<CreateToken>::new().body(&TokenRequest { role, ttl_ms });
    let (made, json) = remote.call(call).await?;
    let how = match role {
        TokenRole::Worker => format!(
            "seaworthy worker start --name NAME --data-dir DIR --listen HOST:PORT \\\n    \
             --join {} \\\n    --token {}",
            remote.endpoints.join(","),
            made.token
        ),
        TokenRole::Manager => manager_start_command(&made.token, remote).await,
    };
    let advice = format!(
        "\ntoken {} is valid until {} and will not be shown again. To start a {} with it:\n  \
         {how}\n",
        made.id,
        table::time(made.expires_ms),
        role,
    );
    Ok((CommandOutput::new(json, made.token + "\n"), advice))
}

/// The command that starts a manager with `token`. Unknown values are left as placeholders: the
/// token exists already, so this must not fail.
async fn manager_start_command(token: &str, remote: &Remote) -> String {
    let (_, members) = remote.members().await.unwrap_or_default();
    let member = |member: &Value| {
        let field = |key| table::field(member, key);
        let (name, peer, http) = (field("name"), field("peer"), field("http"));
        format!("--member {name}={peer}/{http}")
    };
    let mut known: Vec<String> = members.iter().map(member).collect();
    if known.is_empty() {
        known.push("--member NAME=PEER/HTTP".to_owned());
    }
    format!(
        "seaworthy server --name NAME --data-dir DIR --http HOST:PORT --peer HOST:PORT \\\n    \
         --join {} \\\n    --token {token}\n\
         Use the same profile as the other managers, such as --set profile=lan (default: edge). The new\n\
         manager becomes a voter when it has caught up; to check, run: seaworthy cluster members",
        known.join(" ")
    )
}

async fn list(remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.list(Call::<ListTokens>::new()).await?;
    let now_ms = context.env.clock.wall_ms();
    let rows = answer.tokens.iter().map(|token| {
        let state = if token.expires_ms <= now_ms {
            "expired"
        } else {
            "valid"
        };
        vec![
            token.id.to_string(),
            token.role.to_string(),
            state.to_owned(),
            table::time(token.expires_ms),
            token.used.to_string(),
            table::time(token.created_ms),
        ]
    });
    let text = table::table(&["id", "role", "state", "expires", "used", "created"], rows);
    Ok(CommandOutput::new(json, text))
}
