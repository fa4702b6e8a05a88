use super::*;

fn options(text: &str) -> String {
    format!("{:?}", ClusterFile::parse(text).unwrap().options)
}

fn fault(text: &str) -> String {
    ClusterFile::parse(&format!("hosts = ['a']\n{text}")).unwrap_err()
}

#[test]
fn the_lists_of_earlier_files_mean_the_same_as_tables() {
    let earlier = r#"hosts = "db.1=a,b"
        rest_port = "8009"
        adopt = "yes"
        settings = ["node_timeout=4s", "node-timeout=5s"]
        parameters = ["Work_mem=8MB", "app.x=' 1.10'"]
        nodes = ["db.1.zone=x", "db.1.serve-reads=false"]
        pgbackrest = ["repo1-path=/b", "exclude=a", "exclude=b", "delta=y"]"#;
    let present = r#"hosts = ["db.1=a", "b"]
        rest-port = 8009
        adopt = true
        settings.node-timeout = "5s"
        parameters = { work_mem = "8MB", app.x = " 1.10" }
        [nodes.db.1]
        zone = "x"
        serve-reads = false
        [pgbackrest]
        repo1-path = "/b"
        exclude = ["a", "b"]
        delta = true"#;
    assert_eq!(options(earlier), options(present));
    assert!(options("parameters.app.version = 1.10").contains("\"1.10\""));
}

#[test]
fn what_is_not_toml_is_refused_with_its_spelling() {
    for (text, right) in [
        ("[settings]\nnode-timeout = 5s # a", r#"line 3, node-timeout: node-timeout = "5s""#),
        ("pgdata = /srv/a b", r#"line 2, pgdata: pgdata = "/srv/a b""#),
        ("adopt = True", "line 2, adopt: adopt = true"),
        ("monitors = [10.0.0.1, b]", r#"line 2, monitors: monitors = ["10.0.0.1", "b"]"#),
        ("repo1-cipher-pass = sesame", r#"line 2, repo1-cipher-pass: repo1-cipher-pass = "...""#),
        ("[environment]\nA = sesame", r#"line 3, A: A = "...""#),
    ] {
        assert_eq!(fault(text), right.replacen(": ", ": this is not TOML: write ", 1));
    }
}

#[test]
fn each_mistake_has_its_line() {
    for (text, why) in [
        ("port = 70000", "line 2, port: invalid value: integer `70000`"),
        ("pgdata = 'data'", "line 2, pgdata: a path must begin with /"),
        ("monitors = ['a', 'b c']", "line 2, monitors: 'b c': it is neither"),
        ("balancr = 'db'", "line 2, balancr: there is no such option; is it balancer?"),
        ("rest_port = 1\nrest-port = 2", "line 3, rest-port: this key is there twice"),
        ("[settings]\nlease = 'soon'", "line 3, lease: "),
        ("[nodes.node1]\nserve-reads = 1", "line 3, serve-reads: serve-reads must be"),
        ("keeper = 1", "line 2, keeper: this is a table"),
    ] {
        assert!(fault(text).starts_with(why), "{}", fault(text));
    }
}

#[test]
fn the_schema_describes_each_key() {
    let schema = schema::of_file();
    assert_eq!(schema["additionalProperties"], false);
    for (key, property) in schema["properties"].as_object().unwrap() {
        assert!(property["description"].is_string() && !property["type"].is_null(), "{key}");
    }
    assert!(schema["properties"]["settings"]["properties"]["node-timeout"].is_object());
}
