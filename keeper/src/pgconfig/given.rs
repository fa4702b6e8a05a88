//! The operator's settings as the managed file has them.

use fsm::pgsettings::managed::MARK;
use postgres::config::ManagedConfig;
use shared::ids::Revision;
use shared::pgsettings::SettingValues;

/// The note in the managed file with the revision of the operator's settings.
const NOTE: &str = "settings";

/// The notes with the operator's access rules, and for [`GivenSettings::syncs_slots`].
const HBA_NOTE: &str = "hba";

const SLOTS_NOTE: &str = "logical slots";

/// Each other node has two replication slots here; the default limit of PostgreSQL is 10.
pub const SLOTS: &str = "max_replication_slots";

/// The operator's settings in the managed file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GivenSettings {
    /// The revision of the values; 0 if none has ever been set.
    pub revision: Revision,
    pub values: SettingValues,
    /// The access rules for all nodes.
    pub hba: Vec<String>,
    /// PostgreSQL can copy logical slots to the standbys.
    pub syncs_slots: bool,
    /// The file sets `fsync` to on after everything else.
    pub keeps_fsync: bool,
    /// The limit on replication slots, unless the operator sets one.
    pub slots: Option<String>,
}

impl GivenSettings {
    /// Reads a file that was written with [`Self::write`].
    pub fn read(config: &ManagedConfig) -> Self {
        let names = config.note(NOTE).unwrap_or_default().split(' ');
        let value = |name: &str| Some((name.to_owned(), config.setting(name)?.to_owned()));
        let values: SettingValues = names.filter_map(value).collect();
        let slots = if values.contains_key(SLOTS) { None } else { config.setting(SLOTS) };
        Self {
            revision: config.setting(MARK).and_then(|mark| mark.parse().ok()).unwrap_or_default(),
            hba: config
                .note(HBA_NOTE)
                .and_then(|it| serde_json::from_str(it).ok())
                .unwrap_or_default(),
            syncs_slots: config.note(SLOTS_NOTE).is_some(),
            keeps_fsync: config.setting("fsync").is_some(),
            slots: slots.map(str::to_owned),
            values,
        }
    }

    /// Adds them to the file. Settings of pgtandem itself are not overridden.
    pub fn write(&self, config: &mut ManagedConfig) {
        if let Some(slots) = self.slots.as_ref()
            && !self.values.contains_key(SLOTS)
        {
            config.set(SLOTS, slots);
        }
        if !self.hba.is_empty() {
            config.set_note(HBA_NOTE, serde_json::to_string(&self.hba).unwrap_or_default());
        }
        if self.syncs_slots {
            config.set_note(SLOTS_NOTE, "synchronized");
        }
        // A standby cluster may need higher values than anyone has set.
        if self.revision == Revision::default() && self.values.is_empty() {
            return;
        }
        let mut names = Vec::new();
        for (name, value) in &self.values {
            if config.setting(name).is_none() {
                config.set(name, value);
                names.push(name.as_str());
            }
        }
        config.set_note(NOTE, names.join(" "));
        config.set(MARK, self.revision.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read_back() {
        let mut config = ManagedConfig::default();
        config.set("port", "5432");
        GivenSettings::default().write(&mut config);
        assert_eq!(GivenSettings::read(&config), GivenSettings::default());
        assert_eq!((config.note(NOTE), config.setting(MARK)), (None, None));
        let values: SettingValues = [("port", "1"), ("work_mem", "8MB"), ("x.y", "it's")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let slots = Some("64".to_owned());
        GivenSettings { revision: Revision(7), values, slots, ..GivenSettings::default() }
            .write(&mut config);
        let read = GivenSettings::read(&ManagedConfig::parse(&config.render()).unwrap());
        assert_eq!((config.setting("port"), read.revision), (Some("5432"), Revision(7)));
        assert_eq!(read.slots.as_deref(), Some("64"));
        let names: Vec<_> = read.values.into_iter().collect();
        let text = |text: &str| text.to_owned();
        let expected = [(text("work_mem"), text("8MB")), (text("x.y"), text("it's"))];
        assert_eq!(names, expected);
    }
}
