//! Splits a zone file into entries and words, so that each error can name its line (RFC 1035
//! section 5.1).

use std::mem::take;

/// A record or a directive. Within parentheses, it may span several lines.
#[derive(Default)]
pub(super) struct ZoneEntry {
    /// The number of its first line, from 1.
    pub(super) line: usize,
    /// Whether it begins with a space, and so has the name of the record before it.
    pub(super) is_indented: bool,
    pub(super) has_comment: bool,
    /// Its words with their quotes and escapes, in printable ASCII. There is at least one.
    pub(super) words: Vec<String>,
}

/// Returns the entries of a zone file. The error has a line, and says what is wrong there.
pub(super) fn split(text: &str) -> Result<Vec<ZoneEntry>, (usize, &'static str)> {
    let mut entries = Vec::new();
    let mut entry = ZoneEntry::default();
    // The number of open parentheses. While there are any, the entry goes on in the next line.
    let mut depth = 0;
    let byte_order_mark = '\u{feff}';
    for (number, line) in (1..).zip(text.trim_start_matches(byte_order_mark).lines()) {
        if depth == 0 {
            entry = ZoneEntry {
                line: number,
                is_indented: line.starts_with([' ', '\t']),
                ..ZoneEntry::default()
            };
        }
        entry
            .add_line(line, &mut depth)
            .map_err(|why| (number, why))?;
        if depth == 0 && !entry.words.is_empty() {
            entries.push(take(&mut entry));
        }
    }
    if depth > 0 {
        return Err((entry.line, "a parenthesis is not closed"));
    }
    Ok(entries)
}

impl ZoneEntry {
    /// Adds the words of a line. `depth` is the number of open parentheses.
    fn add_line(&mut self, line: &str, depth: &mut usize) -> Result<(), &'static str> {
        let mut word = String::new();
        let mut is_quoted = false;
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            match character {
                '\\' => {
                    let escaped = characters.next().ok_or("it ends with a backslash")?;
                    // The backslash is kept only before a printable character. Any other one
                    // becomes an escape like `\228` in `push_character`, which brings its own
                    // backslash.
                    if is_printable(escaped) {
                        word.push('\\');
                    }
                    push_character(&mut word, escaped)?;
                }
                '"' => {
                    is_quoted = !is_quoted;
                    word.push('"');
                }
                _ if is_quoted => push_character(&mut word, character)?,
                ';' => {
                    self.has_comment = true;
                    break;
                }
                ' ' | '\t' | '\r' => self.end_word(&mut word),
                '(' => {
                    self.end_word(&mut word);
                    *depth += 1;
                }
                ')' => {
                    self.end_word(&mut word);
                    *depth = depth.checked_sub(1).ok_or("a parenthesis is not opened")?;
                }
                _ if is_printable(character) => word.push(character),
                _ => return Err("outside quotes, use only ASCII, and write names with xn--"),
            }
        }
        if is_quoted {
            return Err("a quote is not closed");
        }
        self.end_word(&mut word);
        Ok(())
    }

    fn end_word(&mut self, word: &mut String) {
        if !word.is_empty() {
            self.words.push(take(word));
        }
    }
}

fn is_printable(character: char) -> bool {
    matches!(character, ' '..='~')
}

/// Appends a character, or the escapes of its bytes if it is not printable ASCII.
fn push_character(word: &mut String, character: char) -> Result<(), &'static str> {
    // This character stands for bytes that were lost when the file was converted to UTF-8.
    if character == char::REPLACEMENT_CHARACTER {
        return Err("it is not UTF-8; write other bytes like \\228");
    }
    if is_printable(character) {
        word.push(character);
        return Ok(());
    }
    for byte in character.to_string().bytes() {
        word.push_str(&format!("\\{byte:03}"));
    }
    Ok(())
}
