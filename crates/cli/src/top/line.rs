//! Lines of a terminal's screen: characters, each with a tone.
//!
//! Every character here is one column wide: what comes from elsewhere and may
//! not be is shown as `?`.

/// How a character looks. One accent; red for writes that are away or at risk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    /// As the terminal has it.
    #[default]
    Plain,
    /// Read first.
    Strong,
    /// Read last.
    Faint,
    /// Headings and measures.
    Accent,
    /// Writes are away, or acknowledged ones at risk.
    Alarm,
}

/// One line, from the left edge on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line(pub Vec<(char, Tone)>);

impl Line {
    /// A line of one tone.
    pub fn of(text: &str, tone: Tone) -> Line {
        Line::default().add(text, tone)
    }

    /// More text behind it.
    pub fn add(mut self, text: &str, tone: Tone) -> Line {
        self.0.extend(text.chars().map(|c| (if is_narrow(c) { c } else { '?' }, tone)));
        self
    }

    /// More text in a column of its own, and a space behind it; what is too long is cut.
    pub fn cell(self, text: &str, width: usize, tone: Tone) -> Line {
        self.add(&format!("{:<width$} ", cut(text, width)), tone)
    }

    /// The same, flush right, as figures are.
    pub fn figure(self, text: &str, width: usize, tone: Tone) -> Line {
        self.add(&format!("{:>width$} ", cut(text, width)), tone)
    }

    /// More text that ends at the column `end`, if there is room for it.
    pub fn flush(self, text: &str, end: usize, tone: Tone) -> Line {
        let from = end.saturating_sub(text.chars().count());
        if self.0.len() >= from {
            return self;
        }
        let gap = " ".repeat(from - self.0.len());
        self.add(&gap, Tone::Plain).add(text, tone)
    }

    /// Not longer than `width`.
    pub fn fit(mut self, width: usize) -> Line {
        self.0.truncate(width);
        self
    }

    /// The same in another tone.
    pub fn toned(mut self, tone: Tone) -> Line {
        self.0.iter_mut().for_each(|cell| cell.1 = tone);
        self
    }

    /// Its characters, without blanks at the end.
    pub fn text(&self) -> String {
        self.0.iter().map(|(c, _)| c).collect::<String>().trim_end().to_string()
    }
}

/// Text of at most `width` characters, with a mark where it goes on.
pub fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_string();
    }
    text.chars().take(width.saturating_sub(2)).chain("..".chars()).take(width).collect()
}

/// Printable, and one column wide in every terminal: Latin, and the blocks that bars are made of.
fn is_narrow(c: char) -> bool {
    matches!(c, ' '..='~' | '\u{a1}'..='\u{2ff}' | '\u{2580}'..='\u{259f}' | '\u{2190}'..='\u{2193}')
}
