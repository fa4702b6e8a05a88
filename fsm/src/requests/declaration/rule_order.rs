//! The order of access rules from a declaration and from commands. The first matching rule applies, so each stays in its
//! place as far as possible.

/// `present`, with `wanted` in the places of `former`. A new rule precedes the next declared one, or else comes last.
pub(super) fn merge(present: &[String], former: &[String], wanted: &[String]) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    let mut rest = wanted;
    for rule in present {
        if !former.contains(rule) && !wanted.contains(rule) {
            all.push(rule.clone());
            continue;
        }
        let count = match rest.iter().position(|next| next == rule) {
            Some(position) => position + 1,
            None => rest.iter().take_while(|next| !present.contains(next)).count(),
        };
        all.extend_from_slice(rest.split_off(..count).unwrap_or_default());
    }
    all.extend_from_slice(rest);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_from_commands_keep_their_place() {
        let rules = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        for (present, former, wanted, merged) in [
            ("X", "", "ab", "Xab"),
            ("aXz", "az", "z", "Xz"),
            ("aXz", "az", "abz", "aXbz"),
            ("aX", "a", "b", "bX"),
            ("aX", "a", "az", "aXz"),
            ("abX", "ab", "ba", "baX"),
            ("X", "", "aa", "Xaa"),
        ] {
            let wanted = rules(wanted);
            assert_eq!(merge(&rules(present), &rules(former), &wanted).concat(), merged);
            assert_eq!(merge(&rules(merged), &wanted, &wanted).concat(), merged);
        }
    }
}
