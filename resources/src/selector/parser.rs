//! Parses the tokens of a selector into an expression, by recursive descent. The grammar is in `mod.rs`.
//!
//! Only parentheses cause recursion, and their depth is limited, so that no input can exhaust the stack.

use super::{
    SelectorError,
    expr::{Condition, Expr},
    lexer::{Token, tokens},
};

/// Maximum depth of parentheses. The API limits a selector to 1,024 characters, which would allow a depth of 512.
const DEPTH_MAX: usize = 200;

/// Parses a whole selector. An empty text is `all()`.
pub(super) fn parse(text: &str) -> Result<Expr, SelectorError> {
    let mut parser = Parser { tokens: tokens(text)?, next: 0, depth: 0 };
    if *parser.peek() == Token::End {
        return Ok(Expr::All);
    }
    let expr = parser.or()?;
    parser.expect(Token::End, "\"&&\", \"||\" or the end")?;
    Ok(expr)
}

/// The state of the parser. `End` is the last token, and is never consumed.
struct Parser {
    /// Each token with its byte offset in the text.
    tokens: Vec<(usize, Token)>,
    /// The index of the next token.
    next: usize,
    /// The number of open parentheses.
    depth: usize,
}

impl Parser {
    fn or(&mut self) -> Result<Expr, SelectorError> {
        let mut operands = vec![self.and()?];
        while self.take(&Token::Or) {
            operands.push(self.and()?);
        }
        Ok(group(operands, Expr::Or))
    }

    fn and(&mut self) -> Result<Expr, SelectorError> {
        let mut operands = vec![self.operation()?];
        while self.take(&Token::And) {
            operands.push(self.operation()?);
        }
        Ok(group(operands, Expr::And))
    }

    fn operation(&mut self) -> Result<Expr, SelectorError> {
        let mut negated = false;
        while self.take(&Token::Not) {
            negated = !negated;
        }
        let operand = self.primary()?;
        Ok(if negated { operand.negated() } else { operand })
    }

    fn primary(&mut self) -> Result<Expr, SelectorError> {
        match self.step() {
            (_, Token::Has(label)) => Ok(Expr::Label(label, Condition::Exists)),
            (_, Token::All) => Ok(Expr::All),
            (_, Token::Global) => Ok(Expr::Global),
            (_, Token::Label(label)) => Ok(Expr::Label(label, self.condition()?)),
            (at, Token::OpenParenthesis) => self.parenthesis(at),
            (at, found) => Err(unexpected(at, &found, "a label, has(), all(), global() or \"(\"")),
        }
    }

    fn parenthesis(&mut self, at: usize) -> Result<Expr, SelectorError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(SelectorError { at, reason: format!("parentheses nest deeper than {DEPTH_MAX}") });
        }
        let inside = self.or()?;
        self.expect(Token::CloseParenthesis, "\")\"")?;
        self.depth -= 1;
        Ok(inside)
    }

    fn condition(&mut self) -> Result<Condition, SelectorError> {
        match self.step() {
            (_, Token::Equal) => self.string().map(Condition::Equal),
            (_, Token::NotEqual) => self.string().map(Condition::NotEqual),
            (_, Token::Contains) => self.string().map(Condition::Contains),
            (_, Token::StartsWith) => self.string().map(Condition::StartsWith),
            (_, Token::EndsWith) => self.string().map(Condition::EndsWith),
            (_, Token::In) => self.set().map(Condition::In),
            (_, Token::NotIn) => self.set().map(Condition::NotIn),
            (at, found) => Err(unexpected(at, &found, "an operator after the label")),
        }
    }

    fn string(&mut self) -> Result<String, SelectorError> {
        match self.step() {
            (_, Token::String(value)) => Ok(value),
            (at, found) => Err(unexpected(at, &found, "a string in quotes")),
        }
    }

    /// Parses values in braces. A comma may follow the last value.
    fn set(&mut self) -> Result<Vec<String>, SelectorError> {
        self.expect(Token::OpenBrace, "\"{\"")?;
        let mut values = Vec::new();
        while !self.take(&Token::CloseBrace) {
            values.push(self.string()?);
            if !self.take(&Token::Comma) {
                self.expect(Token::CloseBrace, "\",\" or \"}\"")?;
                break;
            }
        }
        values.sort();
        values.dedup();
        Ok(values)
    }

    fn peek(&self) -> &Token {
        &self.tokens[self.next].1
    }

    /// Consumes the next token, and returns it with its byte offset.
    fn step(&mut self) -> (usize, Token) {
        let found = self.tokens[self.next].clone();
        if found.1 != Token::End {
            self.next += 1;
        }
        found
    }

    /// Consumes the next token if it is `wanted`, and returns whether it was.
    fn take(&mut self, wanted: &Token) -> bool {
        let found = self.peek() == wanted;
        if found {
            self.next += 1;
        }
        found
    }

    fn expect(&mut self, wanted: Token, description: &str) -> Result<(), SelectorError> {
        match self.step() {
            (_, found) if found == wanted => Ok(()),
            (at, found) => Err(unexpected(at, &found, description)),
        }
    }
}

/// Combines the operands with `many`, which is `Expr::And` or `Expr::Or`. A single operand is returned as it is.
fn group(mut operands: Vec<Expr>, many: fn(Vec<Expr>) -> Expr) -> Expr {
    match operands.len() {
        1 => operands.remove(0),
        _ => many(operands),
    }
}

fn unexpected(at: usize, found: &Token, expected: &str) -> SelectorError {
    let found = match found {
        Token::End => "the end".to_owned(),
        Token::Label(name) => format!("the word {name:?}"),
        Token::String(value) => format!("the string {value:?}"),
        other => format!("{other:?}"),
    };
    SelectorError { at, reason: format!("expected {expected}, found {found}") }
}
