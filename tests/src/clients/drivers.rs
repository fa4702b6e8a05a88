//! The example clients that need `.ci/setup drivers`.

use std::path::Path;
use std::process::Command;

/// Where `.ci/setup drivers` unpacks the newest drivers.
pub const NEWEST: &str = "/opt/pgtandem-test";

/// The name and the command of each program, for Debian's release of its driver and for the newest. It inserts the numbers from 1 on, and
/// prints those that were acknowledged with the server's port.
pub const PROGRAMS: [(&str, &str); 6] = [
    ("jdbc", r#"exec java -cp /usr/share/java/postgresql.jar JdbcRows.java "$1""#),
    ("jdbc_newest", r#"exec java -cp "$NEWEST/pgjdbc/postgresql.jar" JdbcRows.java "$1""#),
    ("sqlalchemy", r#"exec /usr/bin/python3 sqlalchemy_rows.py "$1""#),
    (
        "sqlalchemy_newest",
        r#"PYTHONPATH="$NEWEST/clients/python" exec /usr/bin/python3 sqlalchemy_rows.py "$1""#,
    ),
    ("pgx", r#"GOPATH=/usr/share/gocode go build -o "$0" pgx_rows.go && exec "$0" "$1""#),
    (
        "pgx_newest",
        r#"sed s,pgx/v4,pgx/v5, pgx_rows.go >"$0.go" &&
           GOPATH="$NEWEST/pgx/share/gocode" "$NEWEST"/pgx/lib/go-*/bin/go build -o "$0" "$0.go" && exec "$0" "$1""#,
    ),
];

/// Runs a script of [`PROGRAMS`], which may compile its program to `built`.
pub fn command(script: &str, built: &Path, uri: &str) -> Command {
    let mut program = Command::new("sh");
    program.args(["-c", script]).arg(built).arg(uri);
    program.env("NEWEST", NEWEST).env("GO111MODULE", "off");
    program.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"));
    program
}
