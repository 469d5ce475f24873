//! Splits an SQL filter into tokens.

use super::expression::Field;
use super::properties;
use super::scalar::Scalar;

const CHARACTERS_MAX: usize = 4096;
pub(super) const TOKENS_MAX: usize = 200;

/// Longer operators precede their prefixes.
const PUNCTUATION: [&str; 15] = [
    "<>", "!=", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "(", ")", ",",
];
/// These words are valid only in upper case, and are no identifiers in any case. The grammar does not
/// use those from `EXISTS` on.
const KEYWORDS: [&str; 20] = [
    "AND",
    "OR",
    "NOT",
    "LIKE",
    "ESCAPE",
    "IN",
    "IS",
    "NULL",
    "TRUE",
    "FALSE",
    "UTC",
    "EXISTS",
    "NAN",
    "INF",
    "LOWER",
    "UPPER",
    "LEFT",
    "RIGHT",
    "SUBSTRING",
    "DATE",
];

#[derive(PartialEq, Debug)]
pub(super) enum Token {
    /// A keyword or punctuation.
    Fixed(&'static str),
    String(String),
    /// A number or a binary.
    Literal(Scalar<'static>),
    Field(Field),
}

/// The remaining input.
struct Lexer<'a>(&'a str);

/// Returns `None` if the text is invalid or exceeds a limit.
pub(super) fn tokenize(text: &str) -> Option<Vec<Token>> {
    if text.chars().nth(CHARACTERS_MAX).is_some() {
        return None;
    }
    let (mut lexer, mut tokens) = (Lexer(text), Vec::new());
    while tokens.len() <= TOKENS_MAX {
        lexer.take_while(u8::is_ascii_whitespace);
        if lexer.0.is_empty() {
            return Some(tokens);
        }
        tokens.push(lexer.token()?);
    }
    None
}

impl<'a> Lexer<'a> {
    fn token(&mut self) -> Option<Token> {
        if let Some(fixed) = PUNCTUATION.into_iter().find(|fixed| self.eat(fixed)) {
            return Some(Token::Fixed(fixed));
        }
        if self.eat("0x") {
            return self.binary().map(Token::Literal);
        }
        match self.0.chars().next()? {
            '0'..='9' => self.number().map(Token::Literal),
            quote @ ('\'' | '"') => self.delimited(quote, quote).map(Token::String),
            '[' => {
                let name = self.delimited('[', ']')?;
                let is_valid = !name.bytes().any(|byte| byte.is_ascii_control());
                is_valid.then_some(Token::Field(Field::Application(name)))
            }
            _ => self.word(),
        }
    }

    fn binary(&mut self) -> Option<Scalar<'static>> {
        let digits = self.take_while(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'))?;
        let byte_at = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte_at).collect();
        Some(Scalar::Bytes(bytes?.into()))
    }

    fn number(&mut self) -> Option<Scalar<'static>> {
        let start = self.0;
        self.take_while(u8::is_ascii_digit)?;
        if self.eat(".") {
            self.take_while(u8::is_ascii_digit)?;
            if self.eat("E+") || self.eat("E-") || self.eat("E") {
                self.take_while(u8::is_ascii_digit)?;
            }
        }
        let text = &start[..start.len() - self.0.len()];
        if let Ok(integer) = text.parse() {
            return Some(Scalar::Integer(integer));
        }
        let float: f64 = text.parse().ok()?;
        float.is_finite().then_some(Scalar::Float(float))
    }

    /// Reads text between two delimiters, which are doubled inside it.
    fn delimited(&mut self, open: char, close: char) -> Option<String> {
        let (mut text, mut characters) = (String::new(), self.0.strip_prefix(open)?.chars());
        loop {
            let character = characters.next()?;
            if character == open || character == close {
                self.0 = characters.as_str();
                if characters.next() != Some(character) {
                    return (character == close).then_some(text);
                }
            }
            text.push(character);
        }
    }

    /// Reads a keyword, or the name of a field with its optional section.
    fn word(&mut self) -> Option<Token> {
        let word = self.identifier()?;
        if !self.eat(".") {
            return match KEYWORDS.into_iter().find(|k| k.eq_ignore_ascii_case(word)) {
                Some(keyword) => (keyword == word).then_some(Token::Fixed(keyword)),
                None => Some(Token::Field(Field::Application(word.to_owned()))),
            };
        }
        Some(Token::Field(match (word, self.identifier()?) {
            ("h" | "header", "priority") => Field::Priority,
            ("p" | "properties", name) => {
                Field::Property(properties::position(&name.replace('_', "-"))?)
            }
            ("a" | "application_properties", name) => Field::Application(name.to_owned()),
            _ => return None,
        }))
    }

    fn identifier(&mut self) -> Option<&'a str> {
        let name = self.take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
        name.filter(|name| name.starts_with(char::is_alphabetic))
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.0.strip_prefix(prefix);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    /// Removes a run of ASCII characters. Returns `None` if it is empty.
    fn take_while(&mut self, accepts: impl Fn(&u8) -> bool) -> Option<&'a str> {
        let len = self.0.bytes().take_while(accepts).count();
        let (run, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        (len > 0).then_some(run)
    }
}
