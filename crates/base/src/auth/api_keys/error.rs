//! Errors in a keys file. They quote nothing, because any cell may contain a key by mistake.

use crate::common::text::table::RowError;

/// An invalid line of a keys file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct InvalidLine {
    /// The line number, counted from 1.
    pub line: usize,
    /// The cause.
    pub cause: LineError,
}

/// Why a line is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// The row cannot be split into cells.
    #[error(transparent)]
    Syntax(#[from] RowError),
    /// The header lacks this column.
    #[error("the header row has no `{0}` column")]
    MissingColumn(&'static str),
    /// The column with this number is a duplicate.
    #[error("column {0} has the same name as an earlier column")]
    RepeatedColumn(usize),
    /// The name of a column suggests that it contains secrets.
    #[error("the column `{0}` appears to contain keys in plaintext")]
    PlaintextColumn(&'static str),
    /// A cell has no column.
    #[error("the row has more cells than the header row")]
    ExtraCells,
    /// The text is probably UTF-16 without a byte order mark.
    #[error("the row contains a NUL character")]
    Nul,
    /// The file has a legacy encoding.
    #[error("the line is not UTF-8 text")]
    Encoding,
    /// The user name is unusable.
    #[error("`user` is empty or contains an invisible character")]
    User,
    /// The hash is malformed.
    #[error("`sha256` is not 64 hexadecimal digits")]
    Hash,
    /// The expiry time is malformed.
    #[error("`expires` is not a date or time")]
    Expiry,
    /// The line with this number has the same hash.
    #[error("the key already appears on line {0}")]
    RepeatedKey(u32),
}

impl LineError {
    /// How to fix the line.
    pub fn hint(self) -> &'static str {
        match self {
            Self::Syntax(_) | Self::ExtraCells => {
                "quote each cell that contains a separator, and double the quotation marks inside it"
            }
            Self::MissingColumn(_) => "start the file with a row such as `user,sha256,plan`",
            Self::RepeatedColumn(_) | Self::RepeatedKey(_) => "keep one of them",
            Self::PlaintextColumn(_) => "remove the column, or rename it if it is not secret",
            Self::Nul | Self::Encoding => "save the file as UTF-8",
            Self::User => "write the name of the key's owner",
            Self::Hash => "write the key's hash, or create a key with `tidegate api-keys add`",
            Self::Expiry => "write `2030-01-31` or `2030-01-31T12:00:00Z`, or leave it empty",
        }
    }
}
