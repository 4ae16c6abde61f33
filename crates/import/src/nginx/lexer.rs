//! nginx's words, quotes and comments.

use std::iter::Peekable;
use std::str::Chars;

use crate::directive::{Finding, Position};
use crate::source::check_encoding;

#[derive(PartialEq)]
pub(super) enum Token {
    Word(String),
    Semicolon,
    Open,
    Close,
    End,
}

pub(super) struct Lexer<'a> {
    chars: Peekable<Chars<'a>>,
    pub(super) position: Position,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(file: &str, text: &'a str) -> Lexer<'a> {
        Lexer { chars: text.chars().peekable(), position: Position { file: file.into(), line: 1 } }
    }

    fn advance(&mut self) -> Option<char> {
        let c = self.chars.next()?;
        self.position.line += usize::from(c == '\n');
        Some(c)
    }

    pub(super) fn token(&mut self) -> Result<Token, Finding> {
        let word = loop {
            match self.advance() {
                None => return Ok(Token::End),
                Some(';') => return Ok(Token::Semicolon),
                Some('{') => return Ok(Token::Open),
                Some('}') => return Ok(Token::Close),
                Some('#') => self.skip_line(),
                Some(' ' | '\t' | '\n') => {}
                Some(quote @ ('"' | '\'')) => break self.quoted(quote)?,
                Some(first) => break self.bare(first),
            }
        };
        check_encoding(&word, &self.position)?;
        Ok(Token::Word(word))
    }

    /// Reads an unquoted word. As in nginx, `#`, `}` and quotes do not end it.
    fn bare(&mut self, first: char) -> String {
        let mut word = String::new();
        self.push(&mut word, first);
        while let Some(c) =
            self.chars.next_if(|&c| !" \t\n;".contains(c) && (c != '{' || word.ends_with('$')))
        {
            self.push(&mut word, c);
        }
        word
    }

    fn quoted(&mut self, quote: char) -> Result<String, Finding> {
        let start = self.position.clone();
        let mut word = String::new();
        while let Some(c) = self.advance() {
            if c == quote {
                return Ok(word);
            }
            self.push(&mut word, c);
        }
        Err(start.finding("the closing quote is missing"))
    }

    /// Appends a character, or the escape sequence that it starts.
    fn push(&mut self, word: &mut String, c: char) {
        if c != '\\' {
            return word.push(c);
        }
        match self.advance() {
            Some('n') => word.push('\n'),
            Some('r') => word.push('\r'),
            Some('t') => word.push('\t'),
            Some(c @ ('"' | '\'' | '\\')) => word.push(c),
            Some(c) => word.extend(['\\', c]),
            None => {}
        }
    }

    fn skip_line(&mut self) {
        while self.advance().is_some_and(|c| c != '\n') {}
    }

    /// Skips a block of Lua code, so that its directive can be reported.
    pub(super) fn skip_lua(&mut self) -> Result<(), Finding> {
        let mut depth = 1;
        while depth > 0 {
            match self.advance() {
                Some('{') => depth += 1,
                Some('}') => depth -= 1,
                Some('-') if self.chars.peek() == Some(&'-') => self.skip_line(),
                Some(quote @ ('"' | '\'')) => drop(self.quoted(quote)?),
                Some(_) => {}
                None => return Err(self.position.finding("a Lua block lacks its `}`")),
            }
        }
        Ok(())
    }
}
