//! Removes what files and shells leave around a value.

/// The byte order mark.
pub(super) const BOM: char = '\u{FEFF}';

/// Removes byte order marks, whitespace and pairs of quotes from both ends.
pub fn unquote(text: &str) -> &str {
    let text = text.trim_matches(|it: char| it.is_whitespace() || it == BOM);
    let inside = |quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        // `"a","b"` is not one quoted text.
        (!inner.contains(quote)).then_some(inner)
    };
    ['"', '\'']
        .into_iter()
        .find_map(inside)
        .map_or(text, unquote)
}
