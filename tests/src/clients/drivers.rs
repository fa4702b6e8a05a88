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

/// The same for programs with a query timeout of a second. Each inserts the numbers from 1 on into `orders`, and repeats
/// one with `ON CONFLICT DO NOTHING` until that succeeds. It prints `stored` or `failed` with the number for each
/// statement, and ends if it cannot connect. All accept a URI with one host.
pub const RETRYING: [(&str, &str); 7] = [
    ("jdbc", r#"exec java -cp /usr/share/java/postgresql.jar JdbcOrders.java "jdbc:$1""#),
    ("jdbc_newest", r#"exec java -cp "$NEWEST/pgjdbc/postgresql.jar" JdbcOrders.java "jdbc:$1""#),
    ("pq", r#"GOPATH=/usr/share/gocode go build -o "$0" pq_orders.go && exec "$0" "$1""#),
    ("pgx", r#"GOPATH=/usr/share/gocode go build -o "$0" pgx_orders.go && exec "$0" "$1""#),
    (
        "pgx_newest",
        r#"sed s,pgx/v4,pgx/v5, pgx_orders.go >"$0.go" &&
           GOPATH="$NEWEST/pgx/share/gocode" "$NEWEST"/pgx/lib/go-*/bin/go build -o "$0" "$0.go" && exec "$0" "$1""#,
    ),
    ("psycopg", r#"PYTHONPATH="$NEWEST/clients/python" exec python3 async_orders.py psycopg "$1""#),
    ("asyncpg", r#"exec /usr/bin/python3 async_orders.py asyncpg "$1""#),
];

/// Runs a script of [`PROGRAMS`] or [`RETRYING`], which may compile its program to `built`.
pub fn command(script: &str, built: &Path, uri: &str) -> Command {
    let mut program = Command::new("sh");
    program.args(["-c", script]).arg(built).arg(uri);
    program.env("NEWEST", NEWEST).env("GO111MODULE", "off");
    program.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"));
    program
}
