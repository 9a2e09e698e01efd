//! Reads PEM files as people save them: with any line ends, text between the blocks, byte order
//! marks, or in UTF-16.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(base64::engine::DecodePaddingMode::Indifferent),
);

/// The text between a `BEGIN` line and its `END` line.
pub struct Block {
    pub label: String,
    /// The number of the `BEGIN` line, from 1.
    pub line: usize,
    base64: String,
    is_complete: bool,
    is_encrypted: bool,
}

impl Block {
    /// # Errors
    /// The block is encrypted, cut short or not base64.
    pub fn decode(&self) -> Result<Vec<u8>, String> {
        let why = match BASE64.decode(&self.base64) {
            _ if self.is_encrypted => "is encrypted; decrypt it with `openssl pkey`",
            _ if !self.is_complete => "has no END line; copy it again or remove it",
            Err(_) => "is not base64; copy it again or remove it",
            Ok(der) => return Ok(der),
        };
        Err(format!("the {} at line {} {why}", self.label, self.line))
    }

    fn add(&mut self, line: &str) {
        if let Some(label) = boundary(line, "-----END ") {
            self.is_complete = label == self.label;
        } else if line.contains(':') {
            self.is_encrypted |= line.starts_with("Proc-Type") && line.contains("ENCRYPTED");
        } else {
            self.base64.extend(line.split_ascii_whitespace());
        }
    }
}

/// The label of a `BEGIN` or `END` line. As in Go, an indented or commented line is neither.
fn boundary<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.trim_end().strip_prefix(prefix)?.strip_suffix("-----")
}

fn text(file: &[u8]) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(file);
    // Concatenated files have byte order marks in the middle, and may lack the newline between.
    let text = text.replace('\u{feff}', "").replace("\r\n", "\n");
    text.replace("----------BEGIN ", "-----\n-----BEGIN ")
}

/// All blocks of a file, damaged ones included.
pub fn blocks(file: &[u8]) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    for (index, line) in text(file).split(['\n', '\r']).enumerate() {
        if let Some(label) = boundary(line, "-----BEGIN ") {
            blocks.push(Block {
                label: label.to_owned(),
                line: index + 1,
                base64: String::new(),
                is_complete: false,
                is_encrypted: label.starts_with("ENCRYPTED "),
            });
        } else if let Some(block) = blocks.last_mut().filter(|block| !block.is_complete) {
            block.add(line);
        }
    }
    blocks
}

/// The first private key of a file, in PKCS #8.
///
/// # Errors
/// There is none, or it is damaged, encrypted or not supported.
pub fn private_key(file: &[u8]) -> Result<Vec<u8>, String> {
    let mut blocks = blocks(file).into_iter();
    let block = blocks.find(|block| block.label.ends_with("PRIVATE KEY"));
    let der = block.ok_or("no PEM private key found")?.decode()?;
    crate::to_pkcs8(&der).ok_or_else(unsupported_key)
}

/// The message for a private key that cannot be loaded.
pub fn unsupported_key() -> String {
    let keys = crate::SUPPORTED_KEYS;
    format!("the private key is damaged or not supported; give {keys}")
}
