//! Parses the Erlang terms of configuration files and arguments.

const DEPTH_MAX: usize = 32;
/// Maximum number of terms in one text, including the nested ones.
const TERMS_MAX: usize = 10_000;

/// A term, without the distinctions that `rabbitmq.conf` does not make.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Term {
    /// An atom, number, string or binary.
    Text(String),
    /// A list, or a map as a list of pairs.
    List(Vec<Term>),
    Tuple(Vec<Term>),
    /// A function, arithmetic, or a binary that is not text.
    Opaque,
}

/// Why a text is not a term. It quotes nothing, because the text may hold passwords.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    pub(crate) line: usize,
    pub(crate) problem: String,
}

impl Term {
    /// Parses one term, with an optional full stop. A text without a term is an empty list.
    pub(crate) fn parse(text: &str) -> Result<Self, SyntaxError> {
        let mut parser = Parser {
            rest: text,
            terms: 0,
        };
        parser.document().map_err(|problem| {
            let parsed = text.strip_suffix(parser.rest).unwrap_or_default();
            SyntaxError {
                line: 1 + parsed.matches('\n').count(),
                problem,
            }
        })
    }

    pub(crate) fn text(&self) -> Option<&str> {
        let Self::Text(text) = self else { return None };
        Some(text)
    }

    pub(crate) fn list(&self) -> Option<&[Self]> {
        let Self::List(items) = self else { return None };
        Some(items)
    }

    pub(crate) fn tuple(&self) -> Option<&[Self]> {
        let Self::Tuple(items) = self else {
            return None;
        };
        Some(items)
    }

    /// Returns the parts of `{name, Value}`.
    pub(crate) fn pair(&self) -> Option<(&str, &Self)> {
        let [name, value] = self.tuple()? else {
            return None;
        };
        Some((name.text()?, value))
    }

    /// Returns the items of a list that has only texts.
    pub(crate) fn texts(&self) -> Option<Vec<&str>> {
        self.list()?.iter().map(Self::text).collect()
    }
}

struct Parser<'a> {
    rest: &'a str,
    terms: usize,
}

impl Parser<'_> {
    fn document(&mut self) -> Result<Term, String> {
        self.skip_space();
        if self.rest.is_empty() {
            return Ok(Term::List(Vec::new()));
        }
        let term = self.term(0)?;
        self.accept(".");
        self.skip_space();
        self.rest
            .is_empty()
            .then_some(term)
            .ok_or_else(|| "expected only one Erlang term".into())
    }

    fn term(&mut self, depth: usize) -> Result<Term, String> {
        self.terms += 1;
        if depth > DEPTH_MAX || self.terms > TERMS_MAX {
            return Err(format!(
                "more than {TERMS_MAX} Erlang terms, or more than {DEPTH_MAX} levels"
            ));
        }
        if self.accept("[") {
            self.items("]", depth).map(Term::List)
        } else if self.accept("#{") {
            self.items("}", depth).map(Term::List)
        } else if self.accept("{") {
            self.items("}", depth).map(Term::Tuple)
        } else if self.accept("<<") {
            self.skip_space();
            let is_text = self.rest.starts_with(['"', '>']);
            let parts = self.items(">>", depth)?;
            let text: Option<String> = parts.iter().map(Term::text).collect();
            Ok(text.filter(|_| is_text).map_or(Term::Opaque, Term::Text))
        } else if self.accept("'") {
            self.quoted('\'').map(Term::Text)
        } else if self.accept("fun ") {
            self.term(depth + 1).map(|_| Term::Opaque)
        } else if self.accept("~") || self.rest.starts_with('"') {
            let mut text = String::new();
            while self.accept("\"") {
                text += &self.quoted('"')?;
            }
            self.accept("/utf8");
            Ok(Term::Text(text))
        } else if self.accept_arithmetic() {
            Ok(Term::Opaque)
        } else {
            self.word().map(Term::Text)
        }
    }

    fn items(&mut self, close: &str, depth: usize) -> Result<Vec<Term>, String> {
        let mut items = Vec::new();
        while !self.accept(close) {
            if !items.is_empty() && !self.accept(",") {
                return Err(format!("expected a comma or {close}"));
            }
            let mut item = self.term(depth + 1)?;
            if self.accept("=>") {
                item = Term::Tuple(vec![item, self.term(depth + 1)?]);
            }
            items.push(item);
        }
        Ok(items)
    }

    /// Consumes an expression with spaces, such as `128 * 1024`. One without spaces is a word.
    fn accept_arithmetic(&mut self) -> bool {
        let rest = self
            .rest
            .trim_start_matches(|c: char| c.is_ascii_digit() || "_*+-/() ".contains(c));
        let text = self.rest.strip_suffix(rest).unwrap_or_default().trim_end();
        let is_arithmetic = text.contains(' ') && text.contains(['*', '+', '-', '/']);
        if is_arithmetic {
            self.rest = rest;
        }
        is_arithmetic
    }

    /// Reads an atom or a number.
    fn word(&mut self) -> Result<String, String> {
        let end = self
            .rest
            .find(|c: char| c.is_whitespace() || "[]{}<>,=%\"'".contains(c));
        let (word, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        if word.is_empty() {
            return Err("expected an Erlang term".into());
        }
        let is_integer = word.chars().all(|c| c.is_ascii_digit() || c == '_');
        Ok(if is_integer {
            word.replace('_', "")
        } else {
            word.to_owned()
        })
    }

    /// Reads up to the closing quote.
    fn quoted(&mut self, quote: char) -> Result<String, String> {
        let (mut text, mut characters) = (String::new(), self.rest.chars());
        while let Some(character) = characters.next() {
            if character == quote {
                self.rest = characters.as_str();
                return Ok(text);
            }
            text.push(
                match (character == '\\').then(|| characters.next()).flatten() {
                    None => character,
                    Some('b') => '\x08',
                    Some('d') => '\x7f',
                    Some('e') => '\x1b',
                    Some('f') => '\x0c',
                    Some('n') => '\n',
                    Some('r') => '\r',
                    Some('s') => ' ',
                    Some('t') => '\t',
                    Some('v') => '\x0b',
                    Some('0'..='7' | 'x' | '^') => {
                        return Err(
                            "character codes are not supported; write the character itself".into(),
                        );
                    }
                    Some(escaped) => escaped,
                },
            );
        }
        Err(format!("expected a closing {quote}"))
    }

    /// Consumes `token` if it comes next.
    fn accept(&mut self, token: &str) -> bool {
        self.skip_space();
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
        while self.rest.starts_with('%') {
            self.rest = self
                .rest
                .split_once(['\n', '\r'])
                .unwrap_or_default()
                .1
                .trim_start();
        }
    }
}
