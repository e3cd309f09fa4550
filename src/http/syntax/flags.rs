//! Query parameters that need no value.

/// Returns whether the value of a flag turns it on. `?download` and `?download=1` do, but
/// `?download=false` does not.
pub(crate) fn is_set(value: &str) -> bool {
    !matches!(value, "0" | "false" | "no")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_set_unless_it_says_no() {
        assert!(is_set("") && is_set("1") && is_set("true"));
        assert!(!is_set("0") && !is_set("false"));
    }
}
