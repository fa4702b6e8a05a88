//! The syntax of the access rules that operators set for all nodes: lines of `pg_hba.conf`. Each server checks them
//! again, since only it knows the options of its methods.

use shared::application::{ApplicationLogin, OWN_NETWORKS, SqlName};
use std::net::IpAddr;

/// PostgreSQL reads the rules for each connection, and each assignment contains them.
pub const MOST_RULES: usize = 1000;
/// Enough for a rule with the options of LDAP.
const LONGEST_RULE: usize = 2000;

const TYPES: [&str; 6] = ["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];
const METHODS: [&str; 13] = [
    "scram-sha-256",
    "md5",
    "password",
    "cert",
    "peer",
    "ident",
    "trust",
    "reject",
    "gss",
    "ldap",
    "radius",
    "pam",
    "oauth",
];

/// Returns a rule as it is stored, with one space between its fields, or what is wrong with it.
pub fn check_rule(text: &str) -> Result<String, String> {
    if text.len() > LONGEST_RULE {
        return Err(format!("a rule has at most {LONGEST_RULE} bytes"));
    }
    if text.contains(|c: char| c.is_control() && c != '\t') || text.trim_end().ends_with('\\') {
        return Err("a rule is one line".to_owned());
    }
    let (fields, comment) = fields(text)?;
    check_fields(&fields.iter().map(String::as_str).collect::<Vec<_>>())?;
    Ok(format!("{} {comment}", fields.join(" ")).trim_end().to_owned())
}

/// The rules that admit an application from these addresses, or else from the networks of the node.
pub fn application_rules(
    login: &ApplicationLogin,
    from: &[String],
    needs_tls: bool,
) -> Result<Vec<String>, String> {
    let (ApplicationLogin { user, database, .. }, kind) =
        (login, if needs_tls { "hostssl" } else { "host" });
    let rule = |address: &str| {
        let mask =
            address.parse::<IpAddr>().map_or("", |ip| if ip.is_ipv4() { "/32" } else { "/128" });
        if address.is_empty() || address.contains(|c: char| c.is_whitespace() || c == '#') {
            return Err(format!("'{address}' is not one network, such as 10.0.0.0/24"));
        }
        check_rule(&format!("{kind} {database} {user} {address}{mask} scram-sha-256"))
    };
    let addresses = from.iter().map(|address| address.trim());
    addresses.chain(from.is_empty().then_some(OWN_NETWORKS)).map(rule).collect()
}

/// The rules that name exactly this role.
pub fn rules_of<'a>(rules: &'a [String], user: &SqlName) -> Vec<&'a str> {
    let user = user.to_string();
    let names_it = |rule: &&str| rule.split_whitespace().nth(2) == Some(&user);
    rules.iter().map(String::as_str).filter(names_it).collect()
}

/// Whether two rules differ only by spaces and comments.
pub fn is_same_rule(one: &str, other: &str) -> bool {
    matches!((fields(one), fields(other)), (Ok((one, _)), Ok((other, _))) if one == other)
}

/// The fields and the comment. A list continues after a comma, also beyond spaces.
fn fields(text: &str) -> Result<(Vec<String>, &str), String> {
    let (mut fields, mut field, mut is_quoted, mut comment) =
        (Vec::new(), String::new(), false, "");
    for (index, c) in text.char_indices() {
        is_quoted ^= c == '"';
        match c {
            '#' if !is_quoted => {
                comment = text.get(index..).unwrap_or_default();
                break;
            }
            ' ' | '\t' | '\u{a0}' if !is_quoted && (field.is_empty() || field.ends_with(',')) => {}
            ' ' | '\t' | '\u{a0}' if !is_quoted => fields.push(std::mem::take(&mut field)),
            other => field.push(other),
        }
    }
    if is_quoted {
        return Err("a quotation mark is not closed".to_owned());
    }
    fields.extend((!field.is_empty()).then_some(field));
    Ok((fields, comment))
}

fn check_fields(fields: &[&str]) -> Result<(), String> {
    let is_ip = |text: &str| text.parse::<IpAddr>().is_ok();
    let (kind, rest) = match fields {
        [kind, ..] if !TYPES.contains(kind) => {
            return Err(format!("'{kind}' is no type of connection: use {}", TYPES.join(", ")));
        }
        [kind @ "local", _, _, rest @ ..] => (*kind, rest),
        [kind, _, _, address, mask, rest @ ..] if is_ip(address) && is_ip(mask) => (*kind, rest),
        [kind, _, _, address, rest @ ..] if !rest.is_empty() => {
            check_address(address)?;
            (*kind, rest)
        }
        _ => ("", [].as_slice()),
    };
    if fields.iter().take(4).flat_map(|field| field.split(',')).any(|it| it.starts_with('@')) {
        return Err("@ refers to a file, which not every node may have: list the names".to_owned());
    }
    let [method, options @ ..] = rest else {
        return Err(
            "a rule is TYPE DATABASE USER ADDRESS METHOD, without ADDRESS for local".to_owned()
        );
    };
    match *method {
        _ if !METHODS.contains(method) => {
            Err(format!("'{method}' is no method: use {}", METHODS.join(", ")))
        }
        "peer" if kind != "local" => Err("the method peer needs the type local".to_owned()),
        "cert" if kind != "hostssl" => Err("the method cert needs the type hostssl".to_owned()),
        _ => match options.iter().find(|option| !option.contains('=')) {
            Some(option) => Err(format!("the option '{option}' is not NAME=VALUE")),
            None => Ok(()),
        },
    }
}

fn check_address(address: &str) -> Result<(), String> {
    let bits = |ip: IpAddr| if ip.is_ipv4() { 32 } else { 128 };
    if let Ok(ip) = address.parse() {
        return Err(format!("the address needs the length of its mask: {address}/{}", bits(ip)));
    }
    let is_valid = match address.split_once('/') {
        Some((ip, length)) => {
            ip.parse().is_ok_and(|ip| length.parse().is_ok_and(|length: u8| length <= bits(ip)))
        }
        None => address.contains(char::is_alphabetic) && !address.contains([',', '*', ':']),
    };
    let why = || format!("'{address}' is neither a network such as 10.0.0.0/24 nor a host name");
    is_valid.then_some(()).ok_or_else(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_stored_with_single_spaces() {
        for (given, stored) in [
            ("host\tapp  a, b 10.0.0.0/8 md5", "host app a,b 10.0.0.0/8 md5"),
            (" local all \"a  #b\" peer map=x  # why ", "local all \"a  #b\" peer map=x # why"),
            ("host a b 10.0.0.0 255.0.0.0 reject", "host a b 10.0.0.0 255.0.0.0 reject"),
            ("hostssl a +b .example.org cert", "hostssl a +b .example.org cert"),
            ("host all all ::1/128 trust", "host all all ::1/128 trust"),
        ] {
            assert_eq!(check_rule(given).as_deref(), Ok(stored));
            assert!(is_same_rule(given, stored));
        }
        assert!(is_same_rule("local a b peer # one", "local a b peer"));
    }

    #[test]
    fn a_refusal_names_the_field() {
        for (given, why) in [
            ("", "a rule is TYPE"),
            ("hots a b all md5", "'hots' is no type"),
            ("include other.conf", "'include' is no type"),
            ("host a b md5", "a rule is TYPE"),
            ("host a b 10.0.0.1 md5", "10.0.0.1/32"),
            ("host a b 10.0.0.0/33 md5", "neither a network"),
            ("host a b 10.0.0 md5", "neither a network"),
            ("host a b all scram", "'scram' is no method"),
            ("host a b all peer", "needs the type local"),
            ("host a x,@users all md5", "refers to a file"),
            ("host a \"b all md5", "not closed"),
            ("host a b all md5 more", "not NAME=VALUE"),
            ("host a b all md5\nhost all all all trust", "one line"),
            ("host a b all md5 # \\", "one line"),
        ] {
            let refusal = check_rule(given).unwrap_err();
            assert!(refusal.contains(why), "{given}: {refusal}");
        }
    }
}
