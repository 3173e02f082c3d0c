//! Formats tables with box-drawing characters.

/// Groups columns with these widths so that each group fits into `limit` characters. Every group begins with the first
/// column, which names the row. `frame` is the width that each column needs in addition. A column that is too wide by
/// itself gets a group of its own.
pub fn column_groups(widths: &[usize], frame: usize, limit: usize) -> Vec<Vec<usize>> {
    let width = |column: usize| widths.get(column).map_or(0, |width| width + frame);
    let mut groups = vec![vec![0]];
    let mut used = width(0);
    for column in 1..widths.len() {
        let fits = used + width(column) <= limit;
        match groups.last_mut() {
            Some(group) if fits || group.len() == 1 => {
                group.push(column);
                used += width(column);
            }
            _ => {
                groups.push(vec![0, column]);
                used = width(0) + width(column);
            }
        }
    }
    groups
}

/// Formats a table that is at most `limit` characters wide. If it has more columns than fit, several tables follow each
/// other, each with the first column.
pub fn render_within(header: &[&str], rows: &[Vec<String>], limit: usize) -> String {
    /// Width of the line and the two spaces at each column.
    const FRAME: usize = 3;
    let widths = column_widths(header, rows);
    // One character for the line at the end.
    let groups = column_groups(&widths, FRAME, limit.saturating_sub(1));
    let tables = groups.iter().map(|columns| {
        let header: Vec<&str> = columns
            .iter()
            .filter_map(|&c| header.get(c).copied())
            .collect();
        let cells = |row: &Vec<String>| -> Vec<String> {
            columns
                .iter()
                .filter_map(|&c| row.get(c).cloned())
                .collect()
        };
        let rows: Vec<Vec<String>> = rows.iter().map(cells).collect();
        render(&header, &rows)
    });
    tables.collect()
}

/// Formats rows as columns without borders. The columns for which `is_number` holds are aligned to the right.
pub fn plain(rows: &[Vec<String>], is_number: impl Fn(usize) -> bool) -> String {
    let widest = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(widest).collect();
    let mut out = String::new();
    for row in rows {
        for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
            let padding = " ".repeat(width - cell.chars().count());
            let is_last = column + 1 == row.len();
            out.extend(match (is_number(column), is_last) {
                (true, _) => [&padding[..], cell],
                (false, false) => [&cell[..], &padding],
                (false, true) => [&cell[..], ""],
            });
            out.push_str(if is_last { "\n" } else { "  " });
        }
    }
    out
}

/// Formats a table. The header is centred and in capitals, the cells are aligned to the right.
pub fn render(header: &[&str], rows: &[Vec<String>]) -> String {
    let header: Vec<String> = header
        .iter()
        .map(|h| h.to_uppercase().replace(['_', '.'], " "))
        .collect();
    let widths = column_widths(&header, rows);
    let rule = |left: char, middle: &str, right: char| {
        let parts: Vec<String> = widths.iter().map(|w| "─".repeat(w + 2)).collect();
        format!("{left}{}{right}\n", parts.join(middle))
    };
    let row = |cells: Vec<String>| format!("│{}│\n", cells.join("│"));
    let mut out = rule('┌', "┬", '┐');
    out.push_str(&row(header
        .iter()
        .zip(&widths)
        .map(|(name, &w)| {
            let gap = w - width(name);
            let left = gap / 2;
            format!(" {}{name}{} ", " ".repeat(left), " ".repeat(gap - left))
        })
        .collect()));
    if !rows.is_empty() {
        out.push_str(&rule('├', "┼", '┤'));
    }
    for cells in rows {
        out.push_str(&row(cells
            .iter()
            .zip(&widths)
            .map(|(cell, &w)| format!(" {}{cell} ", " ".repeat(w.saturating_sub(width(cell)))))
            .collect()));
    }
    out.push_str(&rule('└', "┴", '┘'));
    out
}

fn width(text: &str) -> usize {
    text.chars().count()
}

fn column_widths(header: &[impl AsRef<str>], rows: &[Vec<String>]) -> Vec<usize> {
    let widths = header.iter().enumerate().map(|(column, name)| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.fold(width(name.as_ref()), |most, cell| most.max(width(cell)))
    });
    widths.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_headers_are_centred_and_cells_right_aligned() {
        let rows = [
            vec!["127.0.0.1:2379".into(), "1084519789".into(), "3".into()],
            vec!["é:1".into(), "7".into(), String::new()],
        ];
        assert_eq!(
            render(&["endpoint", "hash", "hash_revision"], &rows),
            "\
┌────────────────┬────────────┬───────────────┐
│    ENDPOINT    │    HASH    │ HASH REVISION │
├────────────────┼────────────┼───────────────┤
│ 127.0.0.1:2379 │ 1084519789 │             3 │
│            é:1 │          7 │               │
└────────────────┴────────────┴───────────────┘
"
        );
    }

    #[test]
    fn a_narrow_terminal_gets_several_tables() {
        let rows = [vec!["a".into(), "12345".into(), "6789".into()]];
        assert_eq!(
            render_within(&["e", "one", "two"], &rows, 20),
            render(&["e", "one", "two"], &rows)
        );
        let first = [vec!["a".into(), "12345".into()]];
        let second = [vec!["a".into(), "6789".into()]];
        assert_eq!(
            render_within(&["e", "one", "two"], &rows, 19),
            render(&["e", "one"], &first) + &render(&["e", "two"], &second)
        );
        assert_eq!(column_groups(&[5], 3, 1), [[0]]);
        assert_eq!(column_groups(&[5, 90, 5], 3, 20), [[0, 1], [0, 2]]);
    }

    #[test]
    fn an_odd_gap_leaves_its_extra_space_on_the_right() {
        assert_eq!(
            render(&["id"], &[vec!["12345".into()]]),
            "┌───────┐\n│  ID   │\n├───────┤\n│ 12345 │\n└───────┘\n"
        );
    }
}
