//! Parses Alloy's configuration syntax into blocks with unevaluated attributes.
//!
//! Source: <https://grafana.com/docs/alloy/latest/get-started/syntax/>.

use std::rc::Rc;

/// How deep blocks and expressions may nest, which bounds the recursion.
const DEPTH_MAX: usize = 100;
/// Longer operators come before their prefixes.
const OPERATORS: [&str; 14] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%", "^",
];

/// A block of the form `name "label" { ... }`.
#[derive(Default)]
pub(super) struct Block {
    pub(super) name: String,
    pub(super) label: String,
    /// `name.label`, by which expressions refer to a component.
    pub(super) id: String,
    /// File, line and id, for messages.
    pub(super) place: String,
    pub(super) attributes: Vec<(String, Expression)>,
    pub(super) blocks: Vec<Rc<Block>>,
}

pub(super) enum Expression {
    String(String),
    /// A number, `true`, `false` or `null`.
    Literal(String),
    /// A dotted name, such as `discovery.dns.all.targets`.
    Reference(String),
    List(Vec<Expression>),
    Object(Vec<(String, Expression)>),
    Call(String, Vec<Expression>),
    /// Operands with an operator between each two, without regard to precedence.
    Operation(Vec<Expression>, Vec<&'static str>),
    /// `-` or `!`, and its operand.
    Negation(&'static str, Box<Expression>),
    /// A value followed by indexes and names of fields.
    Access(Box<Expression>, Vec<Expression>),
}

impl Block {
    pub(super) fn attribute(&self, name: &str) -> Option<&Expression> {
        Some(&self.attributes.iter().find(|(key, _)| key == name)?.1)
    }
}

/// Parses the top-level blocks. Error messages begin with `file` and the line number.
pub(super) fn parse(file: &str, text: &str) -> Result<Vec<Rc<Block>>, String> {
    let mut parser = Parser {
        file,
        rest: text,
        line: 1,
    };
    let mut blocks = Vec::new();
    while parser.peek().is_some() {
        let name = parser.name("a block such as prometheus.scrape \"name\" { ... }")?;
        blocks.push(Rc::new(parser.block(name, 0)?));
    }
    Ok(blocks)
}

struct Parser<'a> {
    file: &'a str,
    rest: &'a str,
    line: usize,
}

impl<'a> Parser<'a> {
    fn advance(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, belongs: fn(char) -> bool) -> &'a str {
        self.advance(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()))
    }

    /// Skips white space and comments, and returns the next character.
    fn peek(&mut self) -> Option<char> {
        loop {
            self.take_while(char::is_whitespace);
            if self.rest.starts_with("//") {
                self.take_while(|c| c != '\n' && c != '\r');
            } else if let Some(end) = self
                .rest
                .strip_prefix("/*")
                .and_then(|rest| rest.find("*/"))
            {
                self.advance(end + "/**/".len());
            } else {
                return self.rest.chars().next();
            }
        }
    }

    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        let is_next = self.rest.starts_with(token);
        if is_next {
            self.advance(token.len());
        }
        is_next
    }

    fn expected(&self, what: &str) -> String {
        let found = self
            .rest
            .chars()
            .next()
            .map_or("the end of the file".to_owned(), |c| format!("{c:?}"));
        format!(
            "{}:{}: expected {what}, found {found}",
            self.file, self.line
        )
    }

    fn expect(&mut self, token: &str) -> Result<(), String> {
        self.eat(token)
            .then_some(())
            .ok_or_else(|| self.expected(&format!("`{token}`")))
    }

    fn deeper(&self, depth: usize) -> Result<usize, String> {
        (depth < DEPTH_MAX)
            .then_some(depth + 1)
            .ok_or_else(|| self.expected("less nesting"))
    }

    fn name(&mut self, what: &str) -> Result<String, String> {
        self.peek();
        match self.take_while(|c| c.is_alphanumeric() || c == '_' || c == '.') {
            "" => Err(self.expected(what)),
            name => Ok(name.to_owned()),
        }
    }

    fn block(&mut self, name: String, depth: usize) -> Result<Block, String> {
        let depth = self.deeper(depth)?;
        let label = match self.peek() {
            Some('"') => self.string()?,
            _ => String::new(),
        };
        let id = match label.is_empty() {
            true => name.clone(),
            false => format!("{name}.{label}"),
        };
        let place = format!("{}:{}: {id}", self.file, self.line);
        let mut block = Block {
            name,
            label,
            id,
            place,
            ..Block::default()
        };
        self.expect("{")?;
        while !self.eat("}") {
            let name = self.name("an attribute, a block or `}`")?;
            if !self.eat("=") {
                block.blocks.push(Rc::new(self.block(name, depth)?));
            } else if block.attribute(&name).is_some() {
                return Err(format!("{}: `{name}` is given twice", block.place));
            } else {
                block.attributes.push((name, self.expression(depth)?));
            }
        }
        Ok(block)
    }

    fn expression(&mut self, depth: usize) -> Result<Expression, String> {
        let mut operands = vec![self.operand(depth)?];
        let mut operators = Vec::new();
        while let Some(operator) = OPERATORS.into_iter().find(|operator| self.eat(operator)) {
            operators.push(operator);
            operands.push(self.operand(depth)?);
        }
        Ok(match operators.is_empty() {
            true => operands.remove(0),
            false => Expression::Operation(operands, operators),
        })
    }

    fn operand(&mut self, depth: usize) -> Result<Expression, String> {
        let depth = self.deeper(depth)?;
        let operand = self.primary(depth)?;
        let mut keys = Vec::new();
        loop {
            if self.eat("[") {
                keys.push(self.expression(depth)?);
                self.expect("]")?;
            } else if self.eat(".") {
                let fields = self.name("a field")?;
                keys.extend(fields.split('.').map(|key| Expression::String(key.into())));
            } else if keys.is_empty() {
                return Ok(operand);
            } else {
                return Ok(Expression::Access(Box::new(operand), keys));
            }
        }
    }

    fn primary(&mut self, depth: usize) -> Result<Expression, String> {
        if self.peek() == Some('"') {
            self.string().map(Expression::String)
        } else if self.eat("`") {
            let raw = self.take_while(|c| c != '`').replace('\r', "");
            self.expect("`").map(|()| Expression::String(raw))
        } else if self.eat("[") {
            self.sequence("]", depth).map(Expression::List)
        } else if self.eat("{") {
            self.object(depth)
        } else if self.eat("(") {
            let inner = self.expression(depth)?;
            self.expect(")").map(|()| inner)
        } else if let Some(sign) = ["-", "!"].into_iter().find(|sign| self.eat(sign)) {
            Ok(Expression::Negation(sign, Box::new(self.operand(depth)?)))
        } else {
            let name = self.name("a value")?;
            let is_word = matches!(name.as_str(), "true" | "false" | "null");
            if is_word || name.starts_with(|c: char| c.is_ascii_digit()) {
                Ok(Expression::Literal(name))
            } else if self.eat("(") {
                Ok(Expression::Call(name, self.sequence(")", depth)?))
            } else {
                Ok(Expression::Reference(name))
            }
        }
    }

    fn sequence(&mut self, end: &str, depth: usize) -> Result<Vec<Expression>, String> {
        let mut items = Vec::new();
        while !self.eat(end) {
            items.push(self.expression(depth)?);
            self.comma_unless(end)?;
        }
        Ok(items)
    }

    fn object(&mut self, depth: usize) -> Result<Expression, String> {
        let mut fields = Vec::new();
        while !self.eat("}") {
            let key = match self.peek() {
                Some('"') => self.string()?,
                _ => self.name("a key or `}`")?,
            };
            self.expect("=")?;
            fields.push((key, self.expression(depth)?));
            self.comma_unless("}")?;
        }
        Ok(Expression::Object(fields))
    }

    fn comma_unless(&mut self, end: &str) -> Result<(), String> {
        let is_good = self.eat(",") || self.rest.starts_with(end);
        is_good
            .then_some(())
            .ok_or_else(|| self.expected(&format!("`,` or `{end}`")))
    }

    /// Reads a string in double quotes, which has the escapes of Go.
    fn string(&mut self) -> Result<String, String> {
        self.expect("\"")?;
        let mut bytes = Vec::new();
        loop {
            bytes.extend(self.take_while(|c| !matches!(c, '"' | '\\' | '\n')).bytes());
            if !self.rest.starts_with(['"', '\\']) {
                return Err(self.expected("a closing quote"));
            }
            if self.advance(1) == "\"" {
                return String::from_utf8(bytes).map_err(|_| self.expected("a string in UTF-8"));
            }
            let length = unescape(self.rest, &mut bytes);
            self.advance(length.ok_or_else(|| self.expected(r"an escape such as \\ or \n"))?);
        }
    }
}

/// Decodes the escape sequence after a backslash into `bytes`, and returns its length.
fn unescape(text: &str, bytes: &mut Vec<u8>) -> Option<usize> {
    let kind = text.chars().next()?;
    let (digits, radix) = match kind {
        '0'..='7' => (0..3, 8),
        'x' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        _ => {
            bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\'\""["abfnrtv\\'\"".find(kind)?]);
            return Some(1);
        }
    };
    let code = u32::from_str_radix(text.get(digits.clone())?, radix).ok()?;
    match kind {
        'u' | 'U' => bytes.extend(char::from_u32(code)?.to_string().bytes()),
        _ => bytes.push(u8::try_from(code).ok()?),
    }
    Some(digits.end)
}
