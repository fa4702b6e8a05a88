//! The roles of pgtandem in PostgreSQL: their names, their rights, and the statements that create them.

pub mod lock_waits;
pub(crate) mod stand_in;
pub(crate) mod superuser;

use postgres::instance::ServerInstance;
use postgres::scram;
use postgres::session::STOP_LOGGING;
use postgres::session::SessionTarget;
use postgres::session::conditions::RoleNeeds;
use postgres::session::primary::WalsenderRow;
use shared::api::RolePasswords;
use shared::ids::NodeId;
use tokio::sync::watch;

/// The role for WAL receivers, copies, rewinds and admission slots.
pub const REPLICATOR: &str = "pgtandem_replicator";

/// The keeper's own role; it connects only over the Unix socket.
pub const KEEPER: &str = "pgtandem_keeper";

/// The role for the monitor's probe.
pub const MONITOR: &str = "pgtandem_monitor";

/// The target for the keeper's own sessions.
pub fn keeper_at(instance: &ServerInstance, logins: &KnownLogins) -> SessionTarget {
    if let Some(superuser) = &logins.stand_in {
        return SessionTarget::socket(instance, superuser, "postgres");
    }
    let passwords = logins.passwords.iter().map(|set| set.keeper.clone());
    SessionTarget::socket(instance, KEEPER, "postgres").passwords(passwords)
}

/// The roles, each with its password.
pub fn role_list(passwords: &RolePasswords) -> [(RoleNeeds, &str); 3] {
    let plain = RoleNeeds { name: MONITOR, attribute: "", member_of: &[], functions: &[] };
    let replicator = RoleNeeds {
        name: REPLICATOR,
        attribute: "REPLICATION",
        // For the sizes of tablespaces before a copy.
        member_of: &["pg_read_all_stats"],
        // Those that pg_rewind's documentation lists for a role without superuser rights.
        functions: &[
            "pg_ls_dir(text, boolean, boolean)",
            "pg_stat_file(text, boolean)",
            "pg_read_binary_file(text)",
            "pg_read_binary_file(text, bigint, bigint, boolean)",
        ],
    };
    [
        (RoleNeeds { name: KEEPER, attribute: "SUPERUSER", ..plain }, &passwords.keeper),
        (replicator, &passwords.replicator),
        (RoleNeeds { member_of: &["pg_monitor"], ..plain }, &passwords.monitor),
    ]
}

/// The statements that create the roles, one per line; they can be repeated. They do not wait for standbys, since a
/// newly adopted primary acknowledges nothing yet. The server gets only the SCRAM verifier of each password, whatever
/// its `password_encryption` is: an adopted cluster may log its statements.
pub fn create_sql(passwords: &RolePasswords) -> String {
    // Enough for psql, which sends each statement by itself.
    let mut sql = format!("{STOP_LOGGING}\nSET synchronous_commit = local;\n");
    for (RoleNeeds { name, attribute, member_of, functions }, password) in role_list(passwords) {
        let verifier = scram::verifier(password, &rand::random::<[u8; 16]>());
        sql += &format!(
            "DO $do$ BEGIN IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = '{name}') THEN CREATE ROLE {name}; END IF; END $do$;\n\
             ALTER ROLE {name} LOGIN INHERIT {attribute} CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '{verifier}';\n\
             GRANT CONNECT ON DATABASE postgres TO {name};\n"
        );
        for role in member_of {
            sql += &format!("GRANT {role} TO {name};\n");
        }
        for function in functions {
            sql += &format!("GRANT EXECUTE ON FUNCTION pg_catalog.{function} TO {name};\n");
        }
    }
    sql
}

/// A psql script that creates the database for the keepers and the monitor if it was dropped.
pub const OWN_DATABASE: &str = "\
    SET synchronous_commit = local;\n\
    SELECT 'CREATE DATABASE postgres' \
     WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_database WHERE datname = 'postgres') \\gexec\n";

/// Creates a database of a new cluster, after other statements. In single-user mode, an empty line ends a
/// transaction, and `CREATE DATABASE` cannot run in one with other statements.
pub fn database(name: &str) -> String {
    format!("\nCREATE DATABASE \"{}\";\n", name.replace('"', "\"\""))
}

/// The member with this walsender name.
pub fn member_of(application_name: &str) -> Option<NodeId> {
    NodeId::from_application_name(&application_name.to_ascii_lowercase())
}

/// How the keeper logs in.
#[derive(Clone, Debug, Default)]
pub struct KnownLogins {
    /// The sets of passwords, the newest first.
    pub passwords: Vec<RolePasswords>,
    /// The superuser that takes the place of the keeper's role ([`stand_in`]).
    pub stand_in: Option<String>,
}

/// The same for the tasks beside the agent.
pub type KnownPasswords = watch::Receiver<KnownLogins>;

/// The group members among these walsenders.
pub(crate) fn streaming(
    walsenders: &[WalsenderRow],
) -> impl Iterator<Item = (NodeId, &WalsenderRow)> {
    let streams = walsenders.iter().filter(|sender| sender.state == "streaming");
    streams.filter_map(|sender| Some((member_of(&sender.application_name)?, sender)))
}
