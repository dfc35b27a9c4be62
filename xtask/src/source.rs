//! Separates Rust code from comments and literals, without parsing it.
//!
//! A raw search would find `unsafe` in a comment or a brace in a string. These spans are therefore replaced
//! with spaces, which preserves offsets and line numbers. An unclosed literal extends to the end of the file.

pub struct RustSource {
    /// The text with comments and literals replaced by spaces.
    pub code: String,
    /// The text with only comments replaced by spaces.
    pub with_literals: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SpanKind {
    Comment,
    Literal,
}

impl RustSource {
    pub fn read(text: &str) -> RustSource {
        let mut code = text.as_bytes().to_vec();
        let mut with_literals = code.clone();
        for (kind, from, to) in spans(text.as_bytes()) {
            blank(&mut code[from..to]);
            if kind == SpanKind::Comment {
                blank(&mut with_literals[from..to]);
            }
        }
        RustSource { code: text_of(code), with_literals: text_of(with_literals) }
    }

    /// The offsets at which `word` occurs as a whole word in the code.
    pub fn words<'a>(&'a self, word: &'a str) -> impl Iterator<Item = usize> + 'a {
        words(&self.code, word)
    }

    /// The line, from 1, of the byte at `offset`.
    pub fn line_of(&self, offset: usize) -> usize {
        line_of(&self.code, offset)
    }

    /// The byte ranges of `#[cfg(test)] mod … { … }`.
    pub fn test_modules(&self) -> Vec<(usize, usize)> {
        let mut found: Vec<(usize, usize)> = Vec::new();
        for (at, _) in self.code.match_indices("#[cfg(") {
            let attribute_end = self.code[at..].find(']').map_or(self.code.len(), |n| at + n + 1);
            let inside_another = found.last().is_some_and(|&(_, end)| at < end);
            if !inside_another && words(&self.code[at..attribute_end], "test").next().is_some() {
                found.extend(module_after(&self.code, attribute_end).map(|end| (at, end)));
            }
        }
        found
    }
}

/// Where the module that starts right after `from` ends; `None` if something else starts there.
fn module_after(code: &str, from: usize) -> Option<usize> {
    let rest = code[from..].trim_start();
    let start = code.len() - rest.len();
    let is_module =
        rest.starts_with("mod ") || rest.starts_with("pub mod ") || rest.starts_with("pub(crate) mod ");
    let open = rest.find(['{', ';'])?;
    (is_module && rest.as_bytes()[open] == b'{').then(|| closing_brace(code, start + open))
}

/// The offset just past the brace that closes the one at `open`.
pub fn closing_brace(code: &str, open: usize) -> usize {
    let mut depth = 0usize;
    for (i, byte) in code.bytes().enumerate().skip(open) {
        match byte {
            b'{' => depth += 1,
            b'}' if depth == 1 => return i + 1,
            b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    code.len()
}

/// The offsets at which `word` occurs as a whole word in `text`.
pub fn words<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let bytes = text.as_bytes();
    text.match_indices(word).map(|(at, _)| at).filter(move |&at| {
        let before = at.checked_sub(1).map(|i| bytes[i]);
        let after = bytes.get(at + word.len()).copied();
        !before.is_some_and(in_word) && !after.is_some_and(in_word)
    })
}

/// The segments of each path at the start of `code`, with `{…}` groups expanded, and the code that follows.
pub fn paths_at(code: &str) -> (Vec<Vec<&str>>, &str) {
    let mut rest = code.trim_start();
    if rest.starts_with('{') {
        let mut paths = Vec::new();
        while let Some(item) = rest.strip_prefix(['{', ',']) {
            let (more, after) = paths_at(item);
            paths.extend(more);
            // Skips `*` and `as name`.
            rest = after.trim_start_matches(|c| !matches!(c, ',' | '}'));
        }
        return (paths, rest.strip_prefix('}').unwrap_or(rest));
    }
    let (name, rest) = rest.split_at(rest.bytes().take_while(|byte| in_word(*byte)).count());
    let (tails, rest) = rest.strip_prefix("::").map_or((vec![Vec::new()], rest), paths_at);
    (tails.into_iter().map(|tail| [vec![name], tail].concat()).collect(), rest)
}

/// The byte ranges of the literals in `text`, including their quotes.
pub fn literals(text: &str) -> impl Iterator<Item = (usize, usize)> {
    let all = spans(text.as_bytes()).into_iter();
    all.filter(|(kind, ..)| *kind == SpanKind::Literal).map(|(_, from, to)| (from, to))
}

/// The line, from 1, of the byte at `offset` of `text`.
pub fn line_of(text: &str, offset: usize) -> usize {
    1 + text.as_bytes()[..offset].iter().filter(|&&b| b == b'\n').count()
}

/// Whether `byte` can be part of an identifier.
pub fn in_word(byte: u8) -> bool {
    byte == b'_' || byte.is_ascii_alphanumeric() || !byte.is_ascii()
}

fn blank(bytes: &mut [u8]) {
    bytes.iter_mut().filter(|b| **b != b'\n').for_each(|b| *b = b' ');
}

fn text_of(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("stretches begin and end at ASCII characters, so no character was cut")
}

/// Every comment and literal: its kind, its first byte, the byte after its last.
fn spans(text: &[u8]) -> Vec<(SpanKind, usize, usize)> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < text.len() {
        if let Some((kind, end)) = span_at(text, at) {
            found.push((kind, at, end));
            at = end;
        } else if in_word(text[at]) {
            // Skip the whole identifier, so that the `r` in `for"` is not read as a raw string prefix.
            at += text[at..].iter().take_while(|b| in_word(**b)).count();
        } else {
            at += 1;
        }
    }
    found
}

/// The comment or literal that begins at `at`, and where it ends.
fn span_at(text: &[u8], at: usize) -> Option<(SpanKind, usize)> {
    let rest = &text[at..];
    match rest {
        [b'/', b'/', ..] => Some((SpanKind::Comment, at + line_length(rest))),
        [b'/', b'*', ..] => Some((SpanKind::Comment, at + block_length(rest))),
        [b'\'', ..] => character_length(rest).map(|n| (SpanKind::Literal, at + n)),
        _ => string_length(rest).map(|n| (SpanKind::Literal, at + n)),
    }
}

fn line_length(rest: &[u8]) -> usize {
    rest.iter().position(|&b| b == b'\n').unwrap_or(rest.len())
}

/// The byte length of the block comment at the start of `rest`, including nested comments.
fn block_length(rest: &[u8]) -> usize {
    let (mut depth, mut i) = (0, 0);
    while i < rest.len() {
        match &rest[i..] {
            [b'/', b'*', ..] => (depth, i) = (depth + 1, i + 2),
            [b'*', b'/', ..] if depth == 1 => return i + 2,
            [b'*', b'/', ..] => (depth, i) = (depth - 1, i + 2),
            _ => i += 1,
        }
    }
    rest.len()
}

/// The byte length of the character literal at the start of `rest`, or `None` for a lifetime such as `'a`.
fn character_length(rest: &[u8]) -> Option<usize> {
    if rest.get(1) == Some(&b'\\') {
        let end = rest.iter().skip(3).position(|&b| b == b'\'')?;
        return Some(3 + end + 1);
    }
    let width = match rest.get(1)? {
        b if b.is_ascii() => 1,
        b => b.leading_ones() as usize,
    };
    (rest.get(1 + width) == Some(&b'\'')).then_some(1 + width + 1)
}

/// The byte length of the string or byte literal at the start of `rest`, including any `b`, `c`, `r`, `br` or
/// `cr` prefix.
fn string_length(rest: &[u8]) -> Option<usize> {
    let prefix = rest.iter().take(2).take_while(|b| matches!(b, b'b' | b'c' | b'r')).count();
    if rest.get(prefix) == Some(&b'\'') && rest.first() == Some(&b'b') {
        return character_length(&rest[prefix..]).map(|n| prefix + n);
    }
    let raw = prefix > 0 && rest[prefix - 1] == b'r';
    let hashes = if raw { rest[prefix..].iter().take_while(|b| **b == b'#').count() } else { 0 };
    let open = prefix + hashes;
    (rest.get(open) == Some(&b'"')).then(|| {
        let body = &rest[open + 1..];
        open + 1 + if raw { raw_body_length(body, hashes) } else { body_length(body) }
    })
}

fn body_length(body: &[u8]) -> usize {
    let mut i = 0;
    while i < body.len() {
        match body[i] {
            b'\\' => i += 2,
            b'"' => return i + 1,
            _ => i += 1,
        }
    }
    body.len()
}

fn raw_body_length(body: &[u8], hashes: usize) -> usize {
    let closes = |i: usize| {
        body[i] == b'"' && body[i + 1..].iter().take(hashes).filter(|b| **b == b'#').count() == hashes
    };
    (0..body.len()).find(|&i| closes(i)).map_or(body.len(), |i| i + 1 + hashes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that removing comments and literals from `text` leaves `code`, ignoring whitespace.
    fn check(text: &str, code: &str) {
        let rust = RustSource::read(text);
        assert_eq!(rust.code.len(), text.len(), "{text}");
        assert_eq!(rust.code.split_whitespace().collect::<String>(), code, "{text}");
    }

    #[test]
    fn comments_and_literals_are_blanked_out() {
        check("a // b {\nc", "ac");
        check("a /* b /* c */ d */ e", "ae");
        check(r#"a "b\"{" c"#, "ac");
        check(r##"a r#"b"{"# c"##, "ac");
        check(r#"a r"\" c"#, "ac");
        check(r#"a br"b" c"d" b"e" f"#, "af");
        check("a '{' '\\'' '\\u{7b}' b'}' 'ä' b", "ab");
        check("a 'b' //'", "a");
        check("\"ä{\" a", "a");
    }

    #[test]
    fn lifetimes_and_raw_identifiers_are_not_treated_as_literals() {
        check("fn f<'a>(x: &'a str) {}", "fnf<'a>(x:&'astr){}");
        check("r#fn r#type brr", "r#fnr#typebrr");
        check("'outer: loop { break 'outer; }", "'outer:loop{break'outer;}");
    }

    #[test]
    fn unclosed_literal_is_blanked_out_to_the_end_of_the_source() {
        check("a \"b", "a");
        check("a /* b", "a");
        check("a r#\"b\"", "a");
        check("a \"b\\", "a");
        check("a '\\", "a'\\");
    }

    #[test]
    fn comment_removal_keeps_string_literals() {
        let rust = RustSource::read("a(\"TAN\"); // TAN");
        assert_eq!(rust.with_literals.trim_end(), "a(\"TAN\");");
        assert_eq!(words(&rust.with_literals, "TAN").count(), 1);
    }

    #[test]
    fn only_whole_words_match() {
        assert_eq!(words("sleep asleep sleep_ sleep(", "sleep").collect::<Vec<_>>(), [0, 20]);
    }

    #[test]
    fn test_module_range_ends_at_its_closing_brace() {
        let rust = RustSource::read(
            "fn f() {}\n#[cfg(test)]\nmod tests { fn g() { h(\"}\") } }\nfn i() {}\n#[cfg(test)]\nfn j() {}",
        );
        let found = rust.test_modules();
        assert_eq!(found.len(), 1);
        assert!(rust.code[found[0].0..found[0].1].ends_with("} }"));
        assert!(RustSource::read("#[cfg(test)]\nmod tests;\nmod a {}").test_modules().is_empty());
    }
}
