//! Reads a `synchronous_standby_names` that an operator or another tool has written.

/// For how many standbys commits wait under a value of `synchronous_standby_names` that is not empty.
pub fn required_by(setting: &str) -> usize {
    let before_list = setting.split_once('(').map_or("", |it| it.0);
    before_list.split_whitespace().last().and_then(|it| it.parse().ok()).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_the_parameter_has_its_number() {
        let forms = ["pg2", "\"a (b)\", c", "*", "2 (a,b)", "first 3(a, b, c)", "ANY 2 (\"1\", *)"];
        assert_eq!(forms.map(required_by), [1, 1, 1, 2, 3, 2]);
    }
}
