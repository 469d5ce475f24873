//! Parses SQL filters by recursive descent.
//!
//! ```text
//! disjunction  conjunction { OR conjunction }
//! conjunction  negation { AND negation }
//! negation     NOT negation | predicate
//! predicate    sum [ COMPARISON sum | [NOT] LIKE STRING [ESCAPE STRING] | [NOT] IN ( sum { , sum } ) ]
//!              | FIELD IS [NOT] NULL
//! sum          product { (+ | -) product }
//! product      signed { (* | / | %) signed }
//! signed       [+ | -] primary
//! primary      ( disjunction ) | LITERAL | FIELD | UTC ( )
//! ```

use super::expression::{Expression, Operator};
use super::lexer::{TOKENS_MAX, Token, tokenize};
use super::pattern::Pattern;
use super::scalar::{Arithmetic, Comparison, Scalar};
use std::iter::Peekable;

type Operators = &'static [(&'static str, Operator)];

const COMPARISONS: Operators = &[
    ("=", Operator::Comparison(Comparison::Equal)),
    ("<>", Operator::Comparison(Comparison::NotEqual)),
    ("!=", Operator::Comparison(Comparison::NotEqual)),
    ("<", Operator::Comparison(Comparison::Less)),
    ("<=", Operator::Comparison(Comparison::LessOrEqual)),
    (">", Operator::Comparison(Comparison::Greater)),
    (">=", Operator::Comparison(Comparison::GreaterOrEqual)),
];
const ADDITIVE: Operators = &[
    ("+", Operator::Arithmetic(Arithmetic::Add)),
    ("-", Operator::Arithmetic(Arithmetic::Subtract)),
];
const MULTIPLICATIVE: Operators = &[
    ("*", Operator::Arithmetic(Arithmetic::Multiply)),
    ("/", Operator::Arithmetic(Arithmetic::Divide)),
    ("%", Operator::Arithmetic(Arithmetic::Remainder)),
];

struct Parser(Peekable<std::vec::IntoIter<Token>>);

/// Returns `None` if the filter is invalid or exceeds a limit.
pub(super) fn parse(text: &str) -> Option<Expression> {
    let tokens = tokenize(text)?;
    // More parentheses than this cannot all be closed, and would only deepen the recursion.
    if tokens.iter().filter(|t| **t == Token::Fixed("(")).count() >= TOKENS_MAX / 2 {
        return None;
    }
    let mut parser = Parser(tokens.into_iter().peekable());
    parser.disjunction().filter(|_| parser.0.next().is_none())
}

impl Parser {
    fn disjunction(&mut self) -> Option<Expression> {
        self.chain(&[("OR", Operator::Or)], Self::conjunction)
    }

    fn conjunction(&mut self) -> Option<Expression> {
        self.chain(&[("AND", Operator::And)], Self::negation)
    }

    fn negation(&mut self) -> Option<Expression> {
        if self.eat("NOT") {
            return Some(Expression::Not(Box::new(self.negation()?)));
        }
        let subject = self.sum()?;
        self.predicate(subject)
    }

    fn predicate(&mut self, subject: Expression) -> Option<Expression> {
        if let Some(comparison) = self.operator(COMPARISONS) {
            return Some(subject.binary(comparison, self.sum()?));
        }
        let (is_null_test, is_negated) = (self.eat("IS"), self.eat("NOT"));
        let predicate = if is_null_test {
            self.require("NULL")?;
            let Expression::Field(field) = subject else {
                return None;
            };
            Expression::IsNull(field)
        } else if self.eat("LIKE") {
            Expression::Like(Box::new(subject), self.pattern()?)
        } else if self.eat("IN") {
            Expression::In(Box::new(subject), self.list()?)
        } else {
            return (!is_negated).then_some(subject);
        };
        Some(match is_negated {
            true => Expression::Not(Box::new(predicate)),
            false => predicate,
        })
    }

    fn pattern(&mut self) -> Option<Pattern> {
        let text = self.string()?;
        let escape = match self.eat("ESCAPE") {
            true => Some(self.string()?.parse().ok()?),
            false => None,
        };
        Pattern::parse(&text, escape)
    }

    fn list(&mut self) -> Option<Vec<Expression>> {
        self.require("(")?;
        let mut items = vec![self.sum()?];
        while self.eat(",") {
            items.push(self.sum()?);
        }
        self.eat(")").then_some(items)
    }

    fn sum(&mut self) -> Option<Expression> {
        self.chain(ADDITIVE, Self::product)
    }

    fn product(&mut self) -> Option<Expression> {
        self.chain(MULTIPLICATIVE, Self::signed)
    }

    fn signed(&mut self) -> Option<Expression> {
        let (sign, operand) = (self.operator(ADDITIVE), self.primary()?);
        Some(match sign {
            Some(sign) => Expression::Literal(Scalar::Integer(0)).binary(sign, operand),
            None => operand,
        })
    }

    fn primary(&mut self) -> Option<Expression> {
        Some(match self.0.next()? {
            Token::Fixed("(") => self.disjunction().filter(|_| self.eat(")"))?,
            Token::Fixed("UTC") if self.eat("(") && self.eat(")") => Expression::Now,
            Token::Fixed("TRUE") => Expression::Literal(Scalar::Bool(true)),
            Token::Fixed("FALSE") => Expression::Literal(Scalar::Bool(false)),
            Token::Fixed(_) => return None,
            Token::String(text) => Expression::Literal(Scalar::Bytes(text.into_bytes().into())),
            Token::Literal(value) => Expression::Literal(value),
            Token::Field(field) => Expression::Field(field),
        })
    }

    /// Parses operands that left-associative operators join.
    fn chain(
        &mut self,
        operators: Operators,
        operand: fn(&mut Self) -> Option<Expression>,
    ) -> Option<Expression> {
        let mut left = operand(self)?;
        while let Some(operator) = self.operator(operators) {
            left = left.binary(operator, operand(self)?);
        }
        Some(left)
    }

    fn operator(&mut self, operators: Operators) -> Option<Operator> {
        let found = operators.iter().find(|(text, _)| self.eat(text));
        found.map(|(_, operator)| *operator)
    }

    fn string(&mut self) -> Option<String> {
        let Token::String(text) = self.0.next()? else {
            return None;
        };
        Some(text)
    }

    fn require(&mut self, fixed: &'static str) -> Option<()> {
        self.eat(fixed).then_some(())
    }

    fn eat(&mut self, fixed: &'static str) -> bool {
        self.0.next_if_eq(&Token::Fixed(fixed)).is_some()
    }
}
