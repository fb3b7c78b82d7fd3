//! Plain-text tables with left-aligned columns separated by two spaces.

/// A table of text cells with an optional header row.
#[derive(Default)]
pub(super) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new<const N: usize>(header: [&str; N]) -> Self {
        Self { rows: vec![header.map(str::to_owned).to_vec()] }
    }

    /// Appends a row. Empty cells are shown as `-`, so that scripts can split lines on whitespace.
    pub(super) fn push<const N: usize>(&mut self, cells: [String; N]) {
        let or_dash = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        self.rows.push(cells.map(or_dash).to_vec());
    }

    /// Formats the table, ending every line with a newline.
    pub(super) fn render(&self) -> String {
        let widths = self.widths();
        let line = |row: &Vec<String>| {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
            format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
        };
        self.rows.iter().map(line).collect()
    }

    fn widths(&self) -> Vec<usize> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        (0..columns).map(width).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pads_columns_to_the_widest_cell_without_trailing_spaces() {
        let mut table = Table::new(["NAME", "RACK", "X"]);
        table.push(["größer".into(), String::new(), "1".into()]);
        table.push(["b".into(), "cellar".into(), String::new()]);
        assert_eq!(table.render(), "NAME    RACK    X\ngrößer  -       1\nb       cellar  -\n");
        assert_eq!(Table::default().render(), "");
    }
}
