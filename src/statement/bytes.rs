//! Binds bytes as hexadecimal digits, so that the session's character set can't change them.
//!
//! mysql_async sends all bytes as text, and the server converts that text before any cast in the statement applies.
//! Hexadecimal digits survive this conversion.

use std::io::Write;

use diesel::{
    mysql::{Mysql, MysqlType},
    query_builder::AstPass,
    result::QueryResult,
    serialize::{self, IsNull, Output, ToSql},
    sql_types::HasSqlType,
};

use super::backend::NamedLockBackend;

pub(crate) fn push_bytes<'b, DB: NamedLockBackend>(out: &mut AstPass<'_, 'b, DB>, bytes: &'b [u8]) -> QueryResult<()> {
    out.push_sql("UNHEX(CONVERT(");
    DB::bind::<Hex, _>(out, bytes)?;
    // Convert to ASCII first, because a digit takes several bytes in a character set such as `ucs2`.
    out.push_sql(" USING ascii))");
    Ok(())
}

/// The two hexadecimal digits of each byte. A section binds its name five times, so a look-up is worth its table.
const DIGITS_OF_BYTE: [[u8; 2]; 256] = {
    let (digits, mut table, mut byte) = (b"0123456789ABCDEF", [[0; 2]; 256], 0);
    while byte < table.len() {
        table[byte] = [digits[byte / 16], digits[byte % 16]];
        byte += 1;
    }
    table
};

struct Hex;

impl HasSqlType<Hex> for Mysql {
    fn metadata((): &mut ()) -> MysqlType {
        MysqlType::Blob
    }
}

#[cfg(feature = "mariadb")]
impl HasSqlType<Hex> for super::backend::Mariadb {
    fn metadata((): &mut ()) -> MysqlType {
        MysqlType::Blob
    }
}

impl<DB: NamedLockBackend> ToSql<Hex, DB> for [u8] {
    fn to_sql<'b>(&'b self, out: &mut Output<'b, '_, DB>) -> serialize::Result {
        // The longest lock name fits into one chunk, so that Diesel's buffer is allocated only once.
        let mut digits = [[0; 2]; 192];
        for chunk in self.chunks(digits.len()) {
            for (pair, byte) in digits.iter_mut().zip(chunk) {
                *pair = DIGITS_OF_BYTE[usize::from(*byte)];
            }
            out.write_all(digits[..chunk.len()].as_flattened())?;
        }
        Ok(IsNull::No)
    }
}
