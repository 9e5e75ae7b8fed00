//! Formats text as a table.

/// The alignment of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Align {
    /// Left-aligned, for words.
    Left,
    /// Right-aligned, for numbers.
    Right,
}

/// Formats `rows` below the column titles. Each column is as wide as its widest cell.
pub fn table<const N: usize>(columns: [(&str, Align); N], rows: &[[String; N]]) -> String {
    let titles = columns.map(|(title, _)| title.to_owned());
    let lines = || std::iter::once(&titles).chain(rows);
    let width = |column: usize| lines().map(|line| line[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let mut text = String::new();
    for line in lines() {
        let cells =
            line.iter()
                .zip(columns)
                .zip(widths)
                .map(|((cell, (_, side)), width)| match side {
                    Align::Left => format!("{cell:<width$}"),
                    Align::Right => format!("{cell:>width$}"),
                });
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let row = |name: &str, used: &str, state: &str| [name.into(), used.into(), state.into()];
        let text = table(
            [
                ("node", Align::Left),
                ("used", Align::Right),
                ("state", Align::Left),
            ],
            &[row("n", "12 MiB", "active"), row("größer", "0 B", "")],
        );
        let expected = "node      used  state\nn       12 MiB  active\ngrößer     0 B\n";
        assert_eq!(text, expected);
    }
}
