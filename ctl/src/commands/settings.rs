//! `pgtandem settings`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::text::{self, TextTable};
use serde_json::{Value, json};
use shared::api::FormationSettings;
use shared::settings::FormationKey;

/// Shows the cluster's settings with the values in force
#[derive(Debug, clap::Args)]
pub struct SettingsCommand {}

impl SettingsCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let settings = context.client()?.settings(&context.formation).await?;
        if context.json {
            output::json(&settings)?;
        } else {
            output::text(&render(&settings))?;
        }
        Ok(CommandExit::Done)
    }
}

fn render(settings: &FormationSettings) -> String {
    let mut table = TextTable::new(&["Setting", "In force", "From", "Meaning"]);
    for key in FormationKey::ALL {
        let is_set = settings.settings.is_set(*key);
        table.row(vec![
            key.as_str().to_owned(),
            plain(&formation_value(settings, *key)),
            if is_set { "set" } else { "default" }.to_owned(),
            key.description().to_owned(),
        ]);
    }
    table.render()
}

/// The value in force, in the format of `pgtandem set`.
pub fn formation_value(settings: &FormationSettings, key: FormationKey) -> Value {
    if let Some(value) = settings.settings.text(key) {
        return json!(value);
    }
    let time = settings.timers.get(key);
    time.map_or_else(|| json!(settings.number_sync_standbys), |ms| json!(text::duration(ms)))
}

/// A value for display.
pub fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::settings::GroupSettings;

    #[test]
    fn distinguishes_set_and_derived_values() {
        let set = GroupSettings { lease_ms: Some(1500), ..GroupSettings::default() };
        let text = render(&FormationSettings {
            formation: "default".parse().unwrap(),
            timers: set.timers(),
            settings: set,
            number_sync_standbys: 1,
        });
        let row = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name)).unwrap();
            line.split_whitespace().skip(1).take(2).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(row("number-sync-standbys"), "1 default");
        assert_eq!(row("lease"), "1500ms set");
        assert_eq!(row("report-interval"), "500ms default");
        assert_eq!(row("drain-timeout"), "30s default");
    }
}
