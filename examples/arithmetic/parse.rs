//! Parses statements: `x+=5`, `x-=2`, `y*=2`, `y/=3`, and `x?`.
//!
//! ```text
//! body      = statement { ( ";" | line break ) [ statement ] }
//! statement = name ( "?" | operator integer )
//! operator  = "+=" | "-=" | "*=" | "/="
//! name      = ( letter | "_" ) { letter | digit | "_" }         ASCII
//! integer   = [ "-" ] digit { digit }                           64 bits, signed
//! ```
//!
//! ASCII white space and `// comments` are allowed before and after a statement and between its parts, but not inside a part.

use std::fmt;

use crate::service::{Command, Operator};

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// Changes a variable.
    Command(Command),
    /// Reads the variable with this name.
    Query(String),
}

/// The first place where the text is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// Offset of the error in bytes, from 0. If the text ends too early, the offset is the length of the text.
    pub position: usize,
    /// The input that would be valid at this place.
    pub expected: &'static str,
    /// The text that the parser found instead.
    pub found: String,
}

/// Text for [`ParseError::expected`] if a name is missing.
pub const NAME: &str = "a name (a letter or `_`, then letters, digits or `_`)";
const OPERATOR: &str = "`?` or an operator (`+=`, `-=`, `*=`, `/=`)";
const INTEGER: &str = "an integer";
const INTEGER_IN_RANGE: &str = "an integer from -9223372036854775808 to 9223372036854775807";
const END: &str = "the end of the text";
const UTF8: &str = "UTF-8 text";

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected {} at byte {}, found {}", self.expected, self.position, self.found)
    }
}

/// Formats a command of the log: the client's statement, or the result that the primary has computed.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = match self.operator {
            Operator::Add => "+=",
            Operator::Subtract => "-=",
            Operator::Multiply => "*=",
            Operator::Divide => "/=",
            Operator::Set => "=",
        };
        write!(f, "{}{operator}{}", self.name, self.operand)
    }
}

/// Parses the body of a request.
pub fn statements(body: &[u8]) -> Result<Vec<Statement>, ParseError> {
    let text = std::str::from_utf8(body).map_err(|e| {
        let position = e.valid_up_to();
        ParseError { position, expected: UTF8, found: format!("the byte {:#04x}", body[position]) }
    })?;
    let mut cursor = Cursor { text, position: text.len() - text.trim_start_matches('\u{feff}').len() };
    let mut statements = Vec::new();
    cursor.white_space();
    loop {
        statements.push(cursor.statement()?);
        let mut is_separated = cursor.white_space().contains(['\n', '\r']);
        while !cursor.take_while(|byte| byte == b';').is_empty() {
            is_separated = true;
            cursor.white_space();
        }
        if !is_separated || cursor.rest().is_empty() {
            return cursor.end().map(|()| statements);
        }
    }
}

/// Parses a text that contains only a name, such as a part of a path.
pub fn name(text: &str) -> Result<String, ParseError> {
    let mut cursor = Cursor { text, position: 0 };
    let name = cursor.name()?;
    cursor.end()?;
    Ok(name)
}

/// The text, and the parser's position in the text.
struct Cursor<'a> {
    text: &'a str,
    position: usize,
}

impl<'a> Cursor<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.position..]
    }

    /// Reads bytes as long as `accept` returns true.
    fn take_while(&mut self, accept: impl Fn(u8) -> bool) -> &'a str {
        let rest = self.rest();
        let length = rest.bytes().position(|byte| !accept(byte)).unwrap_or(rest.len());
        self.position += length;
        &rest[..length]
    }

    /// Also skips comments. Returns all that it has skipped.
    fn white_space(&mut self) -> &'a str {
        let start = self.position;
        loop {
            self.take_while(|byte| byte.is_ascii_whitespace());
            if !self.rest().starts_with("//") {
                return &self.text[start..self.position];
            }
            self.take_while(|byte| !b"\n\r".contains(&byte));
        }
    }

    fn statement(&mut self) -> Result<Statement, ParseError> {
        let name = self.name()?;
        self.white_space();
        let Some(operator) = self.operator()? else { return Ok(Statement::Query(name)) };
        self.white_space();
        Ok(Statement::Command(Command { name, operator, operand: self.integer()? }))
    }

    fn name(&mut self) -> Result<String, ParseError> {
        if !self.rest().starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
            return Err(self.error(NAME));
        }
        Ok(self.take_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_').to_owned())
    }

    /// Reads an operator. Returns `None` for a question mark, which stands for a read.
    fn operator(&mut self) -> Result<Option<Operator>, ParseError> {
        let tokens = [
            ("?", None),
            ("+=", Some(Operator::Add)),
            ("-=", Some(Operator::Subtract)),
            ("*=", Some(Operator::Multiply)),
            ("/=", Some(Operator::Divide)),
        ];
        let (token, operator) = tokens
            .into_iter()
            .find(|(token, _)| self.rest().starts_with(token))
            .ok_or_else(|| self.error(OPERATOR))?;
        self.position += token.len();
        Ok(operator)
    }

    fn integer(&mut self) -> Result<i64, ParseError> {
        let start = self.position;
        if self.rest().starts_with('-') {
            self.position += 1;
        }
        if self.take_while(|byte| byte.is_ascii_digit()).is_empty() {
            return Err(self.error(INTEGER));
        }
        let literal = &self.text[start..self.position];
        // The literal has only a sign and digits, so parsing fails only if the number is too large or too small.
        literal.parse().map_err(|_| ParseError {
            position: start,
            expected: INTEGER_IN_RANGE,
            found: format!("an integer of {} digits", literal.trim_start_matches('-').len()),
        })
    }

    fn end(&mut self) -> Result<(), ParseError> {
        if self.rest().is_empty() { Ok(()) } else { Err(self.error(END)) }
    }

    fn error(&self, expected: &'static str) -> ParseError {
        let found = match self.rest().chars().next() {
            None => END.to_owned(),
            Some(c) if c.is_control() => format!("the character U+{:04X}", u32::from(c)),
            Some(c) => format!("`{c}`"),
        };
        ParseError { position: self.position, expected, found }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(name: &str, operator: Operator, operand: i64) -> Statement {
        Statement::Command(Command { name: name.to_owned(), operator, operand })
    }

    fn statement(body: &[u8]) -> Result<Statement, ParseError> {
        statements(body).map(|all| <[_; 1]>::try_from(all).unwrap()).map(|[only]| only)
    }

    #[test]
    fn statements_may_have_comments_and_neighbours() {
        let both = vec![command("x", Operator::Divide, 5), Statement::Query("y".to_owned())];
        for body in ["x/=5;y?", "x/=5\ry?;", "\u{feff}// é\r\nx/=5 // a; z?\r\n\r\ny? //", "x/=5 ; ;\n y?\n"]
        {
            assert_eq!(statements(body.as_bytes()).as_ref(), Ok(&both), "{body:?}");
        }
        assert_eq!(
            [failure("// x?"), failure("x? y?"), failure("x?\ny")],
            [(5, NAME), (3, END), (4, OPERATOR)]
        );
    }

    /// The position of the error, and the expected input.
    fn failure(body: impl AsRef<[u8]>) -> (usize, &'static str) {
        let body = body.as_ref();
        match statement(body) {
            Ok(statement) => panic!("{:?} must not parse as {statement:?}", String::from_utf8_lossy(body)),
            Err(error) => (error.position, error.expected),
        }
    }

    #[test]
    fn the_four_commands_and_the_query() {
        assert_eq!(statement(b"x+=5"), Ok(command("x", Operator::Add, 5)));
        assert_eq!(statement(b"x-=2"), Ok(command("x", Operator::Subtract, 2)));
        assert_eq!(statement(b"y*=2"), Ok(command("y", Operator::Multiply, 2)));
        assert_eq!(statement(b"y/=3"), Ok(command("y", Operator::Divide, 3)));
        assert_eq!(statement(b"x?"), Ok(Statement::Query("x".to_owned())));
    }

    #[test]
    fn a_command_is_formatted_like_its_statement() {
        for text in ["x+=5", "x-=2", "y*=-2", "y/=3"] {
            let Ok(Statement::Command(command)) = statement(text.as_bytes()) else {
                panic!("{text} must parse as a command")
            };
            assert_eq!(command.to_string(), text);
        }
        let outcome = Command { name: "x".to_owned(), operator: Operator::Set, operand: 6 };
        assert_eq!(outcome.to_string(), "x=6");
    }

    #[test]
    fn white_space_is_allowed_between_parts() {
        assert_eq!(statement(b" \tx\r\n += \t 5 \n"), Ok(command("x", Operator::Add, 5)));
        assert_eq!(statement(b" x ? "), Ok(Statement::Query("x".to_owned())));
    }

    #[test]
    fn white_space_is_not_allowed_inside_a_part() {
        assert_eq!(failure("x + = 5"), (2, OPERATOR));
        assert_eq!(failure("x+=- 5"), (4, INTEGER));
        assert_eq!(failure("x+=5 5"), (5, END));
        assert_eq!(failure("x y+=5"), (2, OPERATOR));
        // Only ASCII white space is allowed.
        assert_eq!(failure("x\u{a0}+=5"), (1, OPERATOR));
    }

    #[test]
    fn names_are_letters_digits_and_underscores() {
        for text in ["_", "__", "x1", "_9", "Aa_0zZ", "a_long_name_of_many_words"] {
            assert_eq!(statement(format!("{text}?").as_bytes()), Ok(Statement::Query(text.to_owned())));
            assert_eq!(name(text), Ok(text.to_owned()));
        }
        assert_eq!(failure("1x+=5"), (0, NAME));
        assert_eq!(failure("é+=5"), (0, NAME));
        assert_eq!(failure("é?"), (0, NAME));
        // A name ends before the first character that a name cannot contain.
        assert_eq!(failure("xé+=5"), (1, OPERATOR));
        assert_eq!(failure("x-y+=5"), (1, OPERATOR));
    }

    #[test]
    fn a_name_in_a_path_allows_nothing_around_it() {
        let failure = |text| name(text).map_err(|error| (error.position, error.expected)).unwrap_err();
        assert_eq!(failure(""), (0, NAME));
        assert_eq!(failure(" x"), (0, NAME));
        assert_eq!(failure("x "), (1, END));
        assert_eq!(failure("x?"), (1, END));
    }

    #[test]
    fn a_text_that_ends_too_early_fails_at_its_end() {
        assert_eq!(failure(""), (0, NAME));
        assert_eq!(failure("  "), (2, NAME));
        assert_eq!(failure("x"), (1, OPERATOR));
        assert_eq!(failure("x+"), (1, OPERATOR));
        assert_eq!(failure("x+="), (3, INTEGER));
        assert_eq!(failure("x+= "), (4, INTEGER));
        assert_eq!(failure("x+=-"), (4, INTEGER));
    }

    #[test]
    fn an_invalid_statement_fails_at_its_first_invalid_byte() {
        assert_eq!(failure("x=5"), (1, OPERATOR));
        assert_eq!(failure("x%=5"), (1, OPERATOR));
        assert_eq!(failure("x+=y"), (3, INTEGER));
        assert_eq!(failure("x+=+5"), (3, INTEGER));
        assert_eq!(failure("x+=--5"), (4, INTEGER));
        assert_eq!(failure("x+=5.5"), (4, END));
        assert_eq!(failure("x??"), (2, END));
        assert_eq!(failure("x?+=5"), (2, END));
    }

    #[test]
    fn positions_count_bytes_not_characters() {
        assert_eq!(failure("x+=5 é"), (5, END));
        assert_eq!(failure("x+=5\u{2003}"), (4, END));
        assert_eq!(failure(b"x+=\xff"), (3, UTF8));
        assert_eq!(failure(b"\xc3"), (0, UTF8));
        // Invalid UTF-8 is reported first, even if the text has another error before the invalid byte.
        assert_eq!(failure(b"1x\xff"), (2, UTF8));
    }

    #[test]
    fn integers_have_64_bits_and_a_sign() {
        assert_eq!(statement(b"x+=9223372036854775807"), Ok(command("x", Operator::Add, i64::MAX)));
        assert_eq!(statement(b"x+=-9223372036854775808"), Ok(command("x", Operator::Add, i64::MIN)));
        assert_eq!(statement(b"x+=-0"), Ok(command("x", Operator::Add, 0)));
        assert_eq!(statement(b"x+=0000000000000000000000007"), Ok(command("x", Operator::Add, 7)));
        assert_eq!(failure("x+=9223372036854775808"), (3, INTEGER_IN_RANGE));
        assert_eq!(failure("x += -9223372036854775809"), (5, INTEGER_IN_RANGE));
        assert_eq!(failure("x+=99999999999999999999999999999999999999999"), (3, INTEGER_IN_RANGE));
    }

    #[test]
    fn an_error_says_what_was_expected_and_what_was_found() {
        let text = |body: &[u8]| statement(body).unwrap_err().to_string();
        assert_eq!(text(b"x+=y"), "expected an integer at byte 3, found `y`");
        assert_eq!(text(b"x+="), "expected an integer at byte 3, found the end of the text");
        assert_eq!(text(b"x+=5\0"), "expected the end of the text at byte 4, found the character U+0000");
        assert_eq!(
            text(b"x+=9223372036854775808"),
            "expected an integer from -9223372036854775808 to 9223372036854775807 at byte 3, \
             found an integer of 19 digits"
        );
    }
}
