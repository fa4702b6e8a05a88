//! `pgtandem token`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::text::{TextTable, or_dash};
use serde_json::json;
use shared::Timestamp;
use shared::api::{AccessToken, CreateToken, TokenRole};
use shared::settings::parse_duration;

/// Creates, lists and revokes tokens: of keepers and monitors that join, and of operators and programs
#[derive(Debug, clap::Args)]
pub struct TokenCommand {
    #[command(subcommand)]
    what: TokenAction,
}

#[derive(Debug, clap::Subcommand)]
enum TokenAction {
    /// Creates a token and prints it; it cannot be shown again
    Create {
        /// join: keepers may join the cluster. monitor: further monitors may join. viewer: may read. operator: may
        /// also change settings and the primary. admin: may also drop nodes, accept data loss and manage tokens
        #[arg(long, default_value_t = TokenRole::Join)]
        role: TokenRole,
        /// When it expires, such as 24h or 90d [default: never]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        expires: Option<u64>,
    },
    /// Lists the tokens by their ids
    List,
    /// Revokes a token; nodes that have already joined stay
    Revoke {
        /// Its id
        id: String,
    },
}

impl TokenCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (client, formation) = (context.client()?, &context.formation);
        match self.what {
            TokenAction::Create { role, expires } => {
                if role != TokenRole::Join {
                    context.target.refuse_formation(
                        "only a join token is for one cluster: this one would be valid for all",
                    )?;
                }
                let expires_in_s = expires.map(|ms| ms.div_ceil(1000));
                let wanted = CreateToken { role, expires_in_s };
                let created = client.create_token(formation, &wanted).await?;
                if role != TokenRole::Join && formation.as_str() != "default" {
                    output::note("note: this token is valid for all clusters of these monitors");
                }
                show_created(context, &created)?;
            }
            TokenAction::List => show(context, &client.tokens(formation).await?)?,
            TokenAction::Revoke { id } => {
                client.revoke_token(formation, &id).await?;
                if context.json {
                    output::json(&json!({ "revoked": id }))?;
                } else {
                    output::text(&format!("token {id} was revoked"))?;
                }
            }
        }
        Ok(CommandExit::Done)
    }
}

/// Prints only the token, so that scripts can use the output.
fn show_created(context: &CommandContext, created: &AccessToken) -> Result<(), CommandFailure> {
    program::output::protect();
    match (&created.token, context.json) {
        (_, true) => output::json(created),
        (Some(token), false) => output::text(token),
        (None, false) => {
            let message = "the monitor's answer has no token";
            Err(CommandFailure::new(CommandExit::Internal, "protocol", message))
        }
    }
}

fn show(context: &CommandContext, tokens: &[AccessToken]) -> Result<(), CommandFailure> {
    if context.json {
        return output::json(&tokens);
    }
    let mut table =
        TextTable::new(&["Id", "Role", "Created", "Expires", "Last used", "Created by"]);
    let time = |at: Timestamp| at.format("%Y-%m-%dT%H:%M:%SZ").to_string();
    for token in tokens {
        table.row(vec![
            token.id.clone(),
            token.role.to_string(),
            time(token.created_at),
            token.expires_at.map_or_else(|| "never".to_owned(), time),
            token.last_used_at.map_or_else(|| "never".to_owned(), time),
            or_dash(token.created_by.as_ref()),
        ]);
    }
    output::text(&table.render())
}
