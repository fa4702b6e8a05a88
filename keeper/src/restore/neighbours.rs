//! Turns off what a restored copy would do to other servers.
//!
//! A subscription would continue after the rows that the restore has taken back, since its publisher does not send them
//! again. In a second cluster it would also take them from the first one, and scheduled jobs would run twice.

use super::{CopyPurpose, RestoreError, RestoreJob};
use crate::roles::{self, superuser};

/// Overrides what the owner of a database can set for it, above all the functions that a superuser would call.
const OPTIONS: &str = "-csearch_path=pg_catalog -crole=none -csession_preload_libraries= -clocal_preload_libraries= \
    -cdefault_transaction_read_only=off -cstatement_timeout=0";

/// Names each subscription that was on, and the slot that it had.
const SUBSCRIPTIONS: &str = "\
    SELECT format('subscription %I in database %I (slot %s)', subname, datname, subslotname) \
      FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subenabled ORDER BY 1; \
    UPDATE pg_subscription SET subenabled = false WHERE subenabled;";
/// As `slot_name = NONE` does. `DROP SUBSCRIPTION` would otherwise drop the slot of the source.
const FORGET_SLOTS: &str = "UPDATE pg_subscription SET subslotname = NULL;";

/// Each database as a connection string, which is one line whatever its name is.
const DATABASES: &str = "\
    SELECT 'postgresql:///' || regexp_replace(encode(convert_to(datname, 'SQL_ASCII'), 'hex'), '..', '%\\&', 'g') \
      FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

/// The tables of extensions that have a row for each job, with the column that turns it on.
const JOBS: &str = "\
    SET session_replication_role = replica; \
    SELECT format('WITH off AS (UPDATE %s SET %I = false WHERE %2$I RETURNING %I AS id) \
                   SELECT format(''%%s %%s in database %%I'', %L, string_agg(id::text, '', '' ORDER BY id), current_database()) \
                     FROM off HAVING count(*) > 0', name, switch, id, what) \
      FROM (VALUES ('cron.job', 'active', 'jobid', 'pg_cron''s jobs'), \
                   ('_timescaledb_config.bgw_job', 'scheduled', 'id', 'TimescaleDB''s jobs'), \
                   ('_timescaledb_catalog.bgw_job', 'scheduled', 'id', 'TimescaleDB''s jobs'), \
                   ('pgagent.pga_job', 'jobenabled', 'jobid', 'pgAgent''s jobs'), \
                   ('pglogical.subscription', 'sub_enabled', 'sub_name', 'pglogical''s subscriptions') \
           ) AS known (name, switch, id, what) \
      JOIN pg_class c ON c.oid = to_regclass(name) AND relkind = 'r' \
      JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e' \\gexec";

impl RestoreJob<'_> {
    /// Returns a clause that names what was on.
    pub(super) async fn turn_off_neighbours(&self) -> Result<String, RestoreError> {
        let forget = match self.copy.purpose {
            CopyPurpose::Verify => return Ok(String::new()),
            CopyPurpose::Restore => "",
            CopyPurpose::Drill | CopyPurpose::NewGroup => FORGET_SLOTS,
        };
        let has_login_triggers = self.copy.instance.data_dir.major() >= Some(17);
        let options =
            format!("{OPTIONS}{}", if has_login_triggers { " -cevent_triggers=off" } else { "" });
        let options = format!("?options={}", options.replace(' ', "%20").replace('=', "%3D"));
        let own = format!("postgresql:///postgres{options}");
        let mut found = vec![self.ask(&own, &format!("{SUBSCRIPTIONS}{forget}")).await?];
        let mut unread = String::new();
        for database in self.ask(&own, DATABASES).await?.lines() {
            // One database, such as one whose locale this host lacks, must not fail the restore.
            match self.ask(&format!("{database}{options}"), JOBS).await {
                Ok(jobs) => found.push(jobs),
                Err(error) => {
                    unread =
                        format!("; warning: the jobs of a database are not turned off: {error}");
                }
            }
        }
        let found: Vec<_> = found.iter().flat_map(|lines| lines.lines()).collect();
        Ok(match found.as_slice() {
            [] => unread,
            all => format!(
                "; these stay off until you turn them on (docs/guides/restore.md): {}{unread}",
                all.join("; ")
            ),
        })
    }

    /// Runs statements in the promoted copy as a superuser.
    pub(super) async fn ask(&self, database: &str, sql: &str) -> Result<String, RestoreError> {
        let copy = &self.copy.instance;
        let error = match superuser::run(copy, roles::KEEPER, database, sql).await {
            Ok(rows) => return Ok(rows),
            Err(error) => error,
        };
        // Data from before the adoption lack that role. initdb names its superuser after the owner.
        let as_owner = superuser::run(copy, &copy.owner.name, database, sql).await;
        as_owner.map_err(|_| RestoreError::of(error))
    }
}
